"""What a definition asks of machines without a constraint: who runs it hears what is missing, and where."""

from typing import Any

import pytest

from tests.api.world import Ecs, Served

CONTAINER = {"name": "a", "image": "x", "command": ["true"], "memory": 16}


@pytest.mark.parametrize(
    ("fields", "reason", "why"),
    [
        (
            {"volumes": [{"name": "d", "efsVolumeConfiguration": {"fileSystemId": "fs-0123456789abcdef0"}}]},
            "ATTRIBUTE",
            "has no file system fs-0123456789abcdef0",
        ),
        ({"volumes": [{"name": "d", "configuredAtLaunch": True}]}, "ATTRIBUTE", "configured at launch"),
        ({"runtimePlatform": {"cpuArchitecture": "ARM64"}}, "ATTRIBUTE", "ecs.cpu-architecture=arm64"),
        (
            {
                "containerDefinitions": [
                    {**CONTAINER, "resourceRequirements": [{"type": "GPU", "value": "ALL"}]}
                ]
            },
            "RESOURCE:GPU",
            "has no GPU left",
        ),
    ],
)
def test_a_task_that_no_machine_is_made_for(
    served: Served, ecs: Ecs, fields: dict[str, Any], reason: str, why: str
) -> None:
    given: dict[str, Any] = {"family": "demands", "containerDefinitions": [CONTAINER], **fields}
    name = ecs.register_task_definition(**given)["taskDefinition"]["taskDefinitionArn"]
    instances = ecs.list_container_instances()["containerInstanceArns"]
    for answer in (
        ecs.run_task(taskDefinition=name),
        ecs.start_task(taskDefinition=name, containerInstances=instances),
    ):
        assert answer["tasks"] == []
        assert sorted(failure["arn"] for failure in answer["failures"]) == sorted(instances)
        assert {failure["reason"] for failure in answer["failures"]} == {reason}
        assert all(why in failure["detail"] for failure in answer["failures"])


def test_instances_say_what_machines_they_are(served: Served, ecs: Ecs) -> None:
    found = ecs.list_container_instances(filter="attribute:ecs.os-type == linux")["containerInstanceArns"]
    assert len(found) == len(ecs.list_container_instances()["containerInstanceArns"]) > 0
