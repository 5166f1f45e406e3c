"""Some valid records."""

from dataclasses import replace

from cluster.keys import PRIORITY_MAX
from cluster.offers.succession import TAKEN_IN
from cluster.records import ContainerDefinition, ContainerInstance, TaskDefinition, resources, task_of

DEFINITION = TaskDefinition(
    family="web", revision=1, cpu=1, memory=1, container_definitions=(ContainerDefinition(name="c"),)
)
TASK = replace(task_of(DEFINITION, created_at=0.0, group="service:web"), started_by="ecs-svc/1")
INSTANCE = ContainerInstance(registered_resources=resources(8, 8))
TAKEN = replace(TASK, group="family:web", started_by=TAKEN_IN)


def run_name(priority: int, submitted_at: float, run_id: str) -> str:
    """Return a queued run's name as early releases stored it: the highest priority first, then the oldest."""
    return f"{PRIORITY_MAX - priority:04d}{round(submitted_at * 1e6):016d}-{run_id}"
