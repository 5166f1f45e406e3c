"""Under a plain `synod up` without Docker: stopped tasks do not succeed, and images are not ignored."""

import json
import os
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from synod.local import LocalCluster
from synod.local.state import free_ports
from synod.local.tasks import supervisors
from tests.support.aws import client
from tests.support.paced import until
from tests.synod.cli.conftest import ALONE, Synod

pytestmark = pytest.mark.slow

UP = "up", "--detach", "--timeout", "120"


@pytest.fixture
def local(synod: Synod, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    monkeypatch.delenv("SYNOD_IGNORE_IMAGES")
    monkeypatch.setenv("SYNOD_DIR", str(tmp_path / "c"))
    cluster = LocalCluster.create(
        tmp_path / "c", nodes=1, agents=1, schedulers=1, api_port=free_ports(1)[0], node_args=ALONE
    )
    try:
        assert synod(*UP).code == 0
        yield cluster
    finally:
        cluster.stop()


def test_a_job_that_synod_down_stopped_runs_again(local: LocalCluster, synod: Synod, tmp_path: Path) -> None:
    work = "echo begun; [ $SYNOD_ATTEMPT = 1 ] && { sleep 600 & wait; }; echo finished"
    steps = {"saves": {"command": f"trap 'exit 0' TERM; {work}"}, "plain": {"command": work}}
    api = local.running()["api"]  # this step ends by itself, with 0, as soon as what it reads from is gone
    reads = f"[ $SYNOD_ATTEMPT = 1 ] && {{ while grep -qs . /proc/{api}/cmdline; do :; done; exit 0; }}"
    steps["reads"] = {"command": f"echo begun; {reads}; echo finished"}
    (tmp_path / "work.json").write_text(json.dumps({"files": False, "tasks": steps}))
    assert synod("job", "run", str(tmp_path / "work.json")).code == 0
    until(lambda: synod("job", "logs", "work").out.count("begun") == 3)
    assert synod("down").code == 0 and synod(*UP).code == 0
    assert synod("job", "wait", "work").code == 0
    assert synod("job", "logs", "work").out.count("finished") == 3
    assert synod("job", "attempts", "work").out.count("LOST") == 3


def test_a_job_that_was_signalled_with_its_cluster_runs_again(local, synod, tmp_path) -> None:
    work = "trap 'exit 0' TERM; echo begun; [ $SYNOD_ATTEMPT = 1 ] && { sleep 600 & wait; }; echo finished"
    (tmp_path / "work.json").write_text(json.dumps({"files": False, "tasks": {"saves": {"command": work}}}))
    assert synod("job", "run", str(tmp_path / "work.json")).code == 0
    until(lambda: "begun" in synod("job", "logs", "work").out)
    local.stop(tasks=False)
    folder = local.agent_folder(1)
    [supervisor], [task] = supervisors([folder]), local.tasks()
    os.kill(supervisor.pid, signal.SIGTERM)
    until(lambda: any(folder.glob("sigterm-process.*")))
    os.killpg(task.pid, signal.SIGTERM)
    until(lambda: any(folder.glob("tasks/*/*/exit.json")))
    assert synod(*UP).code == 0 and synod("job", "wait", "work").code == 0
    assert "finished" in synod("job", "logs", "work").out


def test_an_image_is_ignored_only_if_asked_or_kept(local: LocalCluster, synod: Synod, tmp_path: Path) -> None:
    def is_refusing() -> bool:
        return "refuses-images" in synod("instance", "list", "--json").out

    def is_named() -> bool:
        done = synod("status")
        return "it ignores images" in done.out + done.err

    with closing(client(local)) as ecs:

        def refusal(name: str, **more: object) -> str:
            """Run a task that creates a file on the machine; return why it was not placed, or ""."""
            main = {"name": "main", "image": "busybox", "memory": 32, **more}
            ecs.register_task_definition(
                family=name, containerDefinitions=[{**main, "command": ["touch", str(tmp_path / name)]}]
            )
            if failures := ecs.run_task(taskDefinition=name)["failures"]:
                return failures[0]["detail"]
            until((tmp_path / name).exists)
            return ""

        assert "has no Docker, and the task has an image" in refusal("plain") and not is_named()
        assert not refusal("labelled", dockerLabels={"io.synod.runtime": "process"})
        service = {"image": "busybox", "command": ["sh", "-c", f"touch {tmp_path}/composed; exec sleep 600"]}
        (tmp_path / "compose.yaml").write_text(json.dumps({"name": "plain", "services": {"web": service}}))
        assert synod("apply", str(tmp_path / "compose.yaml"), "--processes").code == 0
        until((tmp_path / "composed").exists)

        local.stop(only=["agent-1"])
        facts = json.loads((file := local.agent_folder(1) / "agent.json").read_text())
        del facts["ignoresImages"]  # as release 1.1.0 wrote it
        file.write_text(json.dumps(facts))
        assert synod(*UP).code == 0
        until(is_named)
        until(lambda: not refusal("kept"))

        assert synod(*UP, "--no-ignore-images").code == 0
        until(is_refusing)
        assert refusal("closed") and not (tmp_path / "plain").exists()
        assert synod(*UP, "--ignore-images").code == 0
        until(lambda: not refusal("asked"))
