"""ecs-deploy when a release fails, and with a scheduled task. ``tests/api/test_clients.py`` has the rest."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.api.world import define
from tests.conformance.local import Shell
from tests.support.api.batch import client_of

pytestmark = pytest.mark.client("ecs-deploy")
ECS = (sys.executable, Path(sys.executable).with_name("ecs"))


@pytest.mark.timeout(300)
def test_it_rolls_back_a_release_that_cannot_be_placed(served, ecs, tmp_path):
    good = define(ecs, "too-large", container={"command": ["sleep", "600"], "stopTimeout": 2})
    ecs.create_service(serviceName="too-large", taskDefinition=good, desiredCount=1)
    command = [*ECS, "deploy", "default", "too-large", "--memory", "main", "999999", "--rollback"]
    variables = Shell(tmp_path, "libraries", served.endpoints[0]).variables
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    service = ecs.delete_service(service="too-large", force=True)["service"]
    assert done.returncode == 1 and "unable to place a task" in done.stderr, done
    assert "Rollback successful" in done.stdout and service["taskDefinition"] == good, done


def test_it_updates_a_scheduled_task(served, ecs, tmp_path):
    cluster = ecs.describe_clusters()["clusters"][0]["clusterArn"]
    target = {"Id": "t", "Arn": cluster, "EcsParameters": {"TaskDefinitionArn": define(ecs, "nightly")}}
    with client_of("events", served.endpoints[0]) as events:
        events.put_rule(Name="nightly", ScheduleExpression="rate(1 day)")
        events.put_targets(Rule="nightly", Targets=[target])
        Shell(tmp_path, "libraries", served.endpoints[0]).run(
            *ECS, "cron", "default", "nightly", "nightly", "--tag", "2"
        )
        [updated] = events.list_targets_by_rule(Rule="nightly")["Targets"]
    assert updated["EcsParameters"]["TaskDefinitionArn"].endswith("/nightly:2")
