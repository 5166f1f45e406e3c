"""Derives a task's idle state from the results of its idle probes. PURE.

Each change is a write to the journal, so it is damped: a container is busy from the first probe that fails,
but idle only after several passes in a row. One that keeps alternating stays busy, and writes nothing.
"""

from collections.abc import Mapping

from agent.decide.model import ContainerState, LocalTask, Phase
from cluster.records.container_hooks import IDLE_LABEL
from journal.util.lazy import dataclass

PASSES_UNTIL_IDLE = 3


@dataclass(frozen=True, slots=True)
class Idleness:
    is_idle: bool | None = None
    """None: this agent process has not probed it often enough."""
    passes: int = 0

    def after(self, *, passed: bool) -> Idleness:
        if not passed:
            return Idleness(is_idle=False)
        passes = min(self.passes + 1, PASSES_UNTIL_IDLE)
        return Idleness(True if passes == PASSES_UNTIL_IDLE else self.is_idle, passes)


def task_idle(
    local: LocalTask,
    states: Mapping[str, ContainerState],
    known: Mapping[tuple[str, str], bool],
    reported: bool | None,
) -> bool | None:
    """Say whether all running containers with a probe are idle; None if there is none.

    ``reported`` stands until the probes have decided: a restart of the agent changes nothing.
    """
    found = [
        known.get((local.id, each.name), bool(reported))
        for each in local.containers
        if IDLE_LABEL in each.docker_labels and states[each.name].phase is Phase.RUNNING
    ]
    return all(found) if found else None
