"""Programs that people deploy with, unmodified: they compare, wait, and read what the API tells them."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.api.world import DEADLINE_S, KEYS, Ecs, Served, define

pytestmark = pytest.mark.system


NODE = Path(__file__).parent / "node"
CLUSTER = "default"
SLEEP = {"command": ["sleep", "600"], "stopTimeout": 2}


def run(served: Served, *command: str) -> str:
    """Run a program with AWS's own environment; return what it prints."""
    environment = {
        **{name.upper(): value for name, value in KEYS.items()},
        "PATH": os.environ["PATH"],
        "HOME": str(served.cluster.folder),
        "AWS_ENDPOINT_URL": f"http://{served.endpoints[0]}",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_REGION": "us-east-1",
        "PYTHONWARNINGS": "ignore",
    }
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=3 * DEADLINE_S, check=False
    )
    assert done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def ecs_deploy(served: Served, *arguments: str) -> str:
    program = Path(sys.executable).with_name("ecs")
    return run(served, sys.executable, str(program), *arguments)


@pytest.fixture
def service(ecs: Ecs, request: pytest.FixtureRequest) -> Iterator[str]:
    """A service of two tasks, which ends with the test; its family has its name."""
    name = f"client-{request.node.name.replace('_', '-')}"
    define(ecs, name, container={**SLEEP, "environment": [{"name": "EMPTY", "value": ""}]})
    ecs.create_service(cluster=CLUSTER, serviceName=name, taskDefinition=name, desiredCount=2)
    yield name
    ecs.delete_service(cluster=CLUSTER, service=name, force=True)


@pytest.mark.client("ecs-deploy")
@pytest.mark.long
def test_ecs_deploy(served: Served, ecs: Ecs, service: str) -> None:
    """It registers what it was described with one change, updates the service, and waits for it."""
    before = ecs.describe_task_definition(taskDefinition=service)["taskDefinition"]
    said = ecs_deploy(
        served, "deploy", CLUSTER, service, "--env", "main", "COLOUR", "blue", "--timeout", "120"
    )
    assert "Deployment successful" in said
    after = ecs.describe_task_definition(taskDefinition=service)["taskDefinition"]
    [old], [new] = before["containerDefinitions"], after["containerDefinitions"]
    assert {**new, "environment": []} == {**old, "environment": []}
    assert new["environment"] == [{"name": "EMPTY", "value": ""}, {"name": "COLOUR", "value": "blue"}]
    assert "Scaling successful" in ecs_deploy(served, "scale", CLUSTER, service, "1", "--timeout", "120")
    assert "Successfully started 1 instances" in ecs_deploy(served, "run", CLUSTER, service)
    said = ecs_deploy(served, "diff", service, str(before["revision"]), str(after["revision"]))
    assert "COLOUR" in said and "mountPoints" not in said


@pytest.mark.client("@aws-sdk/client-ecs")
def test_the_sdk_for_javascript(served: Served, service: str) -> None:
    told = json.loads(run(served, "node", str(NODE / "client.js"), CLUSTER, service))
    assert (len(told["tasks"]), told["running"], told["createdAt"]) == (2, 2, True)
    refused = {"name": "ClusterNotFoundException", "message": "Cluster not found.", "status": 400}
    assert told["refused"] == refused


@pytest.mark.client("@bugcrowd/ecs-deployment-monitor")
@pytest.mark.long
def test_ecs_deployment_monitor(served: Served, ecs: Ecs, service: str) -> None:
    """It follows a deployment by the service's events, and ends when that is steady."""
    arn = define(ecs, service, container=SLEEP)
    ecs.update_service(cluster=CLUSTER, service=service, taskDefinition=arn)
    program = NODE / "node_modules" / ".bin" / "ecs-deployment-monitor"
    arguments = ("--cluster", CLUSTER, "--service-name", service, "--task-definition", arn)
    said = run(served, "node", str(program), *arguments)
    assert "Steady" in said, said
