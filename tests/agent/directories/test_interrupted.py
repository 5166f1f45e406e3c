"""Jobs of real processes that are preempted, time out, or are restored; and agents that are not root."""

import json
from pathlib import Path

import pytest

from cluster import keys
from cluster.records.shares import Quota
from journal import sync
from tests.agent.directories.driven import machines
from tests.agent.directories.test_jobs import outcomes, submit
from tests.dockerd import IMAGE
from tests.support.paced import until
from tests.support.restored_nodes import started
from tests.synod.cli.conftest import synod, synod_process

pytestmark = pytest.mark.system


__all__ = ["submit", "synod"]

RESUMES = """
    if [ -e "$SYNOD_CHECKPOINT/n" ]; then cp "$SYNOD_CHECKPOINT/n" "$SYNOD_OUTPUT"; exit; fi
    trap 'echo at SIGTERM > "$SYNOD_CHECKPOINT/n"; exit' TERM
    touch ready; sleep 600 & wait
"""
NOT_ROOT = ("unshare", "--user", "--map-user=1234", "--map-group=1234")
"""Without any capability. Another real user might not be able to read this Python."""


@pytest.fixture
def cluster():
    with machines({1: ("--cpu", "1024")}, {}, schedulers=1) as cluster:
        yield cluster


def test_a_checkpoint_is_handed_on_after_a_preemption_and_after_a_timeout(submit, synod):
    submit("low", train={"command": RESUMES, "cpu": 1024})
    until(Path("ready").exists)
    submit("high", "--priority", "5", "--wait", urgent={"command": "true", "cpu": 1024})
    # On a busy machine, the time may be up before the first command.
    submit("slow", train={"command": RESUMES, "timeout": "1s", "attempts": 20, "retry_delay": "0s"})
    for job, first in (("low", "PREEMPTED"), ("slow", "TIMED_OUT")):
        assert synod("job", "wait", job).code == 0
        assert {state for _, state in outcomes(synod, job)} == {first, "SUCCEEDED"}
        assert synod("job", "fetch", job, "--to", job).code == 0
        assert Path(job, "train/n").read_text() == "at SIGTERM\n"


def test_jobs_and_shares_go_on_in_a_restored_cluster(submit, synod, cluster, monkeypatch):
    def gated(gate):
        return f"echo $SYNOD_STEP >> began; until [ -e {gate} ]; do sleep 0.3; done"

    def began():
        return sorted(Path("began").read_text().split())

    def tasks_left():
        with sync.connect(cluster.endpoints) as journal:
            return Quota.unpack(journal.get(keys.quota("default", "data")).value).left("tasks")

    Path("began").touch()
    assert synod("quota", "set", "data", "--max", "tasks=2").code == 0
    submit(
        "graph", "--team", "data",
        done={"command": gated(".") + '; echo 42 > "$SYNOD_OUTPUT/f"'},
        ends={"command": gated("first"), "after": ["done"]},
        runs={"command": gated("last"), "after": ["done"]},
        waits={"command": gated(".") + '; grep 42 "$SYNOD_INPUTS/done/f"', "after": ["done", "runs"]},
    )  # fmt: skip
    until(lambda: began() == ["done", "ends", "runs"])
    submit("queued", "--team", "data", queued={"command": gated("last")})
    assert synod("snapshot", "save", "backup").code == 0
    # After the snapshot, one task ends, and two start: one of them of a job that the snapshot does not have.
    Path("first").touch()
    until(lambda: "queued" in began())
    assert synod("quota", "set", "data", "--max", "tasks=3").code == 0
    submit("unknown", "--team", "data", unknown={"command": gated("last")})
    until(lambda: "unknown" in began())

    cluster.kill("scheduler-1")
    cluster.kill_node(1)
    endpoint = cluster.endpoint(1)
    restored = synod("snapshot", "restore", "backup", "--dir", "new", "--members", f"1={endpoint}", "--json")
    monkeypatch.delenv("SYNOD_DIR")
    monkeypatch.setenv("SYNOD_ENDPOINTS", endpoint)
    with started(restored.json["commands"]):
        assert synod("agent", "adopt", cluster.cluster_id, "--timeout", "120").code == 0
        scheduler = synod_process("scheduler", "--endpoints", endpoint)
        try:
            until(lambda: ("ends", "SUCCEEDED") in outcomes(synod, "graph") and tasks_left() == -1)
            Path("last").touch()
            assert [synod("job", "wait", job).code for job in ("graph", "queued")] == [0, 0]
            assert began() == ["done", "ends", "queued", "runs", "unknown", "waits"], "each ran once"
            until(lambda: tasks_left() == 2)
        finally:
            scheduler.terminate()
            scheduler.communicate()


class TestNotRoot:
    @pytest.fixture
    def cluster(self, with_gvisor):
        options = dict.fromkeys((1, 2), ("--cgroup-parent", "", "--keep-stopped-hours", "0"))
        with machines(options, {2: with_gvisor.socket}, agent_prefix=NOT_ROOT, schedulers=1) as cluster:
            yield cluster

    def test_directories_work_and_a_sandbox_does_in_docker_only(self, submit, synod, cluster):
        script = """
            set -e; cd "$SYNOD_CHECKPOINT"; mkdir -p $SYNOD_ATTEMPT/d; echo 42 > $SYNOD_ATTEMPT/d/f
            [ $SYNOD_ATTEMPT = 2 ]; cp -r 1/d "$SYNOD_INPUTS"/* "$SYNOD_OUTPUT"
        """
        step = {"command": script, "attempts": 2, "retry_delay": "0s"}
        submit(
            "chain", "--wait",
            a={"command": 'cd "$SYNOD_OUTPUT"; echo 1 > f'},
            process={**step, "after": ["a"]},
            boxed={**step, "after": ["process"], "image": IMAGE, "sandbox": True},
        )  # fmt: skip
        assert synod("job", "fetch", "chain", "boxed", "--to", ".").code == 0
        files = {str(path): path.read_text() for path in Path("boxed").rglob("f")}
        assert files == {"boxed/d/f": "42\n", "boxed/process/d/f": "42\n", "boxed/process/a/f": "1\n"}
        folders = [cluster.agent_folder(agent) / name for agent in (1, 2) for name in ("tasks", "trash")]
        until(lambda: not any(any(each.iterdir()) for each in folders))

        submit("refused", boxed={"command": "true", "sandbox": True})
        until(lambda: "does not run as root" in json.dumps(synod("job", "show", "refused", "--json").json))
