"""What the fault of a machine may cost. PURE.

Whatever is not allowed here is judged as if there had been no fault.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple

from cluster.records import StopCode
from cluster.records.tasks import MACHINE_RESTARTED, MACHINE_SHUT_DOWN
from cluster.state import TaskView
from synod.chaos.outcomes import Outcome

GRACE_S = 60.0
"""The schedulers' ``--grace``. On a busy host a killed agent can take 40 s to come back."""
KEEPALIVE_S = 20.0
"""After this long a balancer has closed its idle connections to a silent machine."""
NOT_READY_S = 10.0
"""By then schedulers know that an agent's disk is full, even if the journal's leader was on it."""
UNANSWERED = ("TimeoutError", "RemoteDisconnected", "ConnectionResetError", "status 502", "status 504")
"""What a client sees of a request that was sent to a target. One that found no target gets 503."""


class Fault(StrEnum):
    REBOOT = "reboot"
    POWER_CUT = "power cut"
    SHORT_CUT = "short link cut"
    LONG_CUT = "long link cut"
    FULL_DISK = "full disk"
    GREEDY_TASK = "greedy task"
    EXCEEDED_CLAIM = "exceeded disk claim"


BOOT_ENDS = {Fault.REBOOT: MACHINE_SHUT_DOWN, Fault.POWER_CUT: MACHINE_RESTARTED}
"""With the reason that the machine's tasks must give."""
SILENCES = (Fault.POWER_CUT, Fault.SHORT_CUT, Fault.LONG_CUT)
"""The machine stops responding, without notice."""


class Outage(NamedTuple):
    """One fault of one machine. Times are the wall clock's."""

    fault: Fault
    instance: str
    began: float
    ended: float
    """When the machine was seen to work again."""
    connections: int = 0
    """That balancers had open to it when it fell silent."""


def is_casualty(task: TaskView, outages: Iterable[Outage]) -> bool:
    """Say whether a fault of its machine explains why, and when, a task ends."""
    return any(_explains(outage, task) for outage in outages if outage.instance == task.instance)


def _explains(outage: Outage, view: TaskView) -> bool:
    task, status = view.task, view.status
    if status and outage.began <= (status.stopped_at or status.stopping_at or 0.0) <= outage.ended:
        if view.is_lost_with_machine and status.stopped_reason == BOOT_ENDS.get(outage.fault):
            return True
        if outage.fault is Fault.FULL_DISK and status.stop_code is StopCode.TASK_FAILED_TO_START:
            return task.created_at <= outage.began + NOT_READY_S
    if task.stopping_at is None or not outage.began <= task.stopping_at <= outage.ended:
        return False
    reason = task.stopped_reason or ""
    if task.abandoned or reason == f"Container instance {view.instance} is gone":
        is_grace_over = outage.began + GRACE_S <= (task.stopping_at if _is_given_up(reason) else outage.ended)
        return is_grace_over and outage.fault in (Fault.LONG_CUT, *BOOT_ENDS)
    return outage.fault in SILENCES and reason.startswith("Task failed ELB health checks")


def _is_given_up(reason: str) -> bool:
    """A task that was stopping already keeps the reason and the time of that."""
    return reason.startswith(("Given up", "Container instance"))


def lost_requests(outcomes: Sequence[Outcome], outages: Iterable[Outage]) -> set[Outcome]:
    """Return the failed requests that no balancer could have saved. All times are of one clock.

    A POST that was written to a connection cannot be repeated. So each connection that was open to a machine
    when it fell silent may take one request with it.
    """
    lost: set[Outcome] = set()
    for outage in (outage for outage in outages if outage.fault in SILENCES):
        until = min(outage.began + KEEPALIVE_S, outage.ended)
        unanswered = [
            request
            for request in outcomes
            if request.failure in UNANSWERED and request.ended >= outage.began and request.began <= until
        ]
        lost.update(unanswered[: outage.connections])
    return lost
