"""What the third release's scheduler and API would silently ignore is refused while they run."""

import json
import subprocess
import sys
from contextlib import ExitStack

import pytest

from api.compose.https import LABEL
from api.compose.translate.container import BEFORE_RELEASE
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.released.conftest import READY_S
from tests.support.waiting import until
from tests.synod.cli.conftest import synod

pytestmark = pytest.mark.slow

__all__ = ["synod"]


def test_an_older_scheduler_is_named(third, synod, tmp_path, monkeypatch):
    cluster = LocalCluster.create(tmp_path / "c", nodes=1, agents=0, schedulers=0)
    monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))

    def submit(top, *options):
        return synod("job", "run", "-", *options, stdin=f"{top}\nname: j\ntasks: {{a: {{command: 'true'}}}}")

    with ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        cluster.wait_ready(READY_S)
        command = [sys.executable, "-m", "synod", "scheduler", "--endpoints", *cluster.endpoints]
        old = subprocess.Popen(command, cwd=third.source(), stderr=subprocess.DEVNULL)
        stack.callback(stack.enter_context(old).kill)
        until(lambda: "would ignore stop_after_failures" in submit("stop_after_failures: 1").err)
        assert submit("").code == 0
        for done in (
            submit("", "--hold"),
            synod("job", "hold", "j"),
            synod("job", "cancel", "j", "--step", "a"),
        ):
            assert done.code == 2 and "is of an earlier release" in done.err, done
        assert synod("job", "cancel", "j").code == 0


def test_an_older_api_takes_a_plain_job_and_refuses_what_it_would_drop(third, synod, tmp_path, monkeypatch):
    cluster = LocalCluster.create(tmp_path / "c", nodes=1, agents=0, schedulers=0)
    address, file = f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "project/j.yaml"
    file.parent.mkdir()
    file.with_name("data").touch()
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "any")

    def submit(top):
        file.write_text(f"{top}\ntasks: {{a: {{command: 'true'}}}}")
        return synod("job", "run", str(file), "--endpoint-url", f"http://{address}")

    with ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        cluster.wait_ready(READY_S)
        command = [
            sys.executable,
            "-m",
            "synod",
            "api",
            "--listen",
            address,
            "--endpoints",
            *cluster.endpoints,
        ]
        old = subprocess.Popen(command, cwd=third.source(), stderr=subprocess.DEVNULL)
        stack.callback(stack.enter_context(old).kill)
        assert "are not sent" in until(lambda: (done := submit("")).code == 0 and done).err
        for top in ("stop_after_failures: 1", "files: true"):
            refused = submit(top)
            assert refused.code and "upgrade" in refused.err.lower(), refused
        for label in (LABEL, BEFORE_RELEASE):
            web = {"image": "-", "command": "true", "ports": ["80"], "labels": {label: "shop.example"}}
            file.write_text(json.dumps({"services": {"web": web}}))
            refused = synod("apply", str(file), "--processes", "--endpoint-url", f"http://{address}")
            assert refused.code and "would ignore" in refused.err, refused
