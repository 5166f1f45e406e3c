"""Task definitions, and why instances refuse them."""

from typing import Any

from cluster.fit.feasible import Judge, Need, Refusal
from cluster.records import ContainerDefinition, TaskDefinition
from cluster.state import ClusterState


def definition(**fields: Any) -> TaskDefinition:
    container = ContainerDefinition(name="main", command=("x",), memory=1)
    given = TaskDefinition(family="f", revision=1, container_definitions=(container,)).to_map()
    return TaskDefinition.from_map({**given, **fields})


def refusals(state: ClusterState, need: Need) -> dict[str, Refusal | None]:
    """Return why each instance cannot take a task; None: it can."""
    judge = Judge(state, need)
    return {view.id: judge.refusal(view) for view in state.instances("c")}
