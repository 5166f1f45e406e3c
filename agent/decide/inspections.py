"""Schedules inspections of a task in the absence of runtime events, and interprets their results. PURE.

An engine that hangs or has died sends no events, just like one whose containers all run. So a task is
confirmed only by an inspection, and is reported as unseen while inspections fail.
"""

from dataclasses import field, replace

from agent.decide.model import LocalTask
from cluster.records import LastStatus, TaskStatus
from journal.util.lazy import dataclass

PATIENCE_S = 10.0
"""Inspections may fail for so long, as while Docker restarts, before the task is unseen."""


@dataclass(slots=True)
class Inspections:
    """Their results, by task."""

    confirmed: set[str] = field(default_factory=set)
    unseen: set[str] = field(default_factory=set)
    failing_since: dict[str, float] = field(default_factory=dict)

    def fail(self, task: str, began_at: float, now: float) -> None:
        if now >= self.failing_since.setdefault(task, began_at) + PATIENCE_S:
            self.unseen.add(task)

    def succeed(self, task: str) -> None:
        self.failing_since.pop(task, None)
        self.unseen.discard(task)

    def forget(self, task: str) -> None:
        self.succeed(task)
        self.confirmed.discard(task)

    def with_confirmation(
        self, status: TaskStatus, local: LocalTask, before: TaskStatus | None
    ) -> TaskStatus:
        """Say whether a running task is confirmed. Data of 1.0.0: one that was not asked stays so."""
        if not local.task.confirm_after_s or status.last_status is not LastStatus.RUNNING:
            return status
        if before and before.last_status is LastStatus.RUNNING and before.is_confirmed is not False:
            return replace(status, is_confirmed=before.is_confirmed)
        return replace(status, is_confirmed=local.id in self.confirmed)


def confirmation_in_s(local: LocalTask, status: TaskStatus, wall: float) -> float:
    """Return how long a running task has yet to run until it can be confirmed."""
    ran_s = max(0.0, wall - (status.started_at or wall))
    return max(0.0, (local.task.confirm_after_s or 0.0) - ran_s)
