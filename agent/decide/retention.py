"""Selects the stopped tasks that an agent deletes before their retention period is over. PURE."""

from collections.abc import Mapping

from cluster.records import LastStatus, Task, TaskStatus
from cluster.state import At

KEEP_STOPPED_TASKS_MAX = 3_000
"""Of one agent. Every replica of the cluster's state holds them."""
KEEP_STOPPED_S_MIN = 60.0
"""However many there are: a client that polls for the end of a task must get to see it."""


def surplus(
    desired: Mapping[str, At[Task]], reported: Mapping[str, At[TaskStatus]], kept_max: int, wall: float
) -> list[str]:
    """Return the stopped tasks above the limit: the oldest first, and those of services last."""
    stopped = [
        (bool(desired[task].record.service), at.revision, task)
        for task, at in reported.items()
        if at.record.last_status is LastStatus.STOPPED and task in desired
    ]
    above = (task for *_, task in sorted(stopped)[: max(len(stopped) - kept_max, 0)])
    return [task for task in above if wall - (reported[task].record.told_at or 0.0) >= KEEP_STOPPED_S_MIN]
