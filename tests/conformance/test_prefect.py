"""prefect-aws's ECS worker with its defaults: FARGATE, the default cluster, and the default VPC's subnets."""

import json
import shutil
import subprocess
from pathlib import Path

import httpx
import pytest

from tests.conformance.local import Shell
from tests.support.waiting import until

HOST = "198.51.100.42"
SERVER = f"http://{HOST}:4200/api"


@pytest.fixture(autouse=True)
def _address():
    """A FARGATE task has a loopback of its own, so the server needs another address."""
    subprocess.run(["ip", "address", "add", f"{HOST}/32", "dev", "lo"], check=True)
    yield
    subprocess.run(["ip", "address", "delete", f"{HOST}/32", "dev", "lo"], check=True)


def until_found(path):
    until(lambda: httpx.get(f"{SERVER}/{path}").is_success, path, ignoring=(httpx.TransportError,))


@pytest.mark.client("prefect-aws")
@pytest.mark.timeout(600)
def test_the_worker_runs_a_flow_as_a_task(tmp_path):
    offline = {"PREFECT_SERVER_ANALYTICS_ENABLED": "false", "DO_NOT_TRACK": "1"}
    shell = Shell(tmp_path, "prefect", PREFECT_API_URL=SERVER, **offline)
    shutil.copy(Path(__file__).with_name("prefect_flow.py"), tmp_path)
    with (
        shell.running("prefect", "server", "start", "--no-ui", "--host", HOST),
        shell.cluster("--no-detect", "--ignore-images"),
    ):
        until_found("health")
        with shell.running(
            "prefect", "worker", "start", "--pool", "ecs", "--type", "ecs", "--install-policy", "never"
        ):
            until_found("work_pools/ecs")
            said = shell.run("python", "prefect_flow.py")
        tasks = json.loads(shell.synod("ps", "--all", "--json"))["tasks"]
    assert said.endswith("Completed None\n"), (said, tasks)
    assert (tmp_path / "greeting").read_text() == "hello" and len(tasks) == 1
