"""Some valid records."""

from __future__ import annotations

from dataclasses import replace

from cluster.offers.succession import TAKEN_IN
from cluster.records import ContainerDefinition, ContainerInstance, TaskDefinition, resources, task_of

DEFINITION = TaskDefinition(
    family="web", revision=1, cpu=1, memory=1, container_definitions=(ContainerDefinition(name="c"),)
)
TASK = replace(task_of(DEFINITION, created_at=0.0, group="service:web"), started_by="ecs-svc/1")
INSTANCE = ContainerInstance(registered_resources=resources(8, 8))
TAKEN = replace(TASK, group="family:web", started_by=TAKEN_IN)
