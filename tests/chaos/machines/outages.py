"""The task stops and request failures that each machine fault is allowed to cause. PURE.

Anything not allowed here is checked as if there had been no fault.
"""

from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple

from cluster.records import StopCode
from cluster.records.tasks import MACHINE_RESTARTED, MACHINE_SHUT_DOWN
from cluster.state import TaskView
from tests.chaos.outcomes import Outcome

GRACE_S = 60.0
"""How long schedulers wait for a disconnected agent before they replace its tasks (``--grace``). On a busy
host a killed agent can take 40 s to come back."""
KEEPALIVE_S = 20.0
"""The time within which a balancer closes its idle connections to an unresponsive machine."""
NOT_READY_S = 10.0
"""The time within which schedulers learn that an agent's disk is full, even if the leader node was on it."""
UNANSWERED = ("TimeoutError", "RemoteDisconnected", "ConnectionResetError", "status 502", "status 504")
"""The errors of a request that a balancer forwarded to a task which never responded. (If the balancer has no
task to forward to, it returns 503 instead.)"""


class Fault(StrEnum):
    REBOOT = "reboot"
    POWER_CUT = "power cut"
    SHORT_CUT = "short link cut"
    LONG_CUT = "long link cut"
    FULL_DISK = "full disk"
    GREEDY_TASK = "greedy task"
    EXCEEDED_CLAIM = "exceeded disk claim"


RESTART_STOP_REASONS = {Fault.REBOOT: MACHINE_SHUT_DOWN, Fault.POWER_CUT: MACHINE_RESTARTED}
"""The faults that restart a machine, and the stop reason that its tasks must then report."""
UNRESPONSIVE_FAULTS = (Fault.POWER_CUT, Fault.SHORT_CUT, Fault.LONG_CUT)
"""The faults in which the machine stops responding without warning."""


class Outage(NamedTuple):
    """One fault of one machine, with wall-clock times."""

    fault: Fault
    instance: str
    began: float
    ended: float
    """The time at which the machine was seen to have recovered."""
    connections: int = 0
    """The number of balancer connections that were open to the machine when it stopped responding."""


def is_casualty(task: TaskView, outages: Iterable[Outage]) -> bool:
    """Return whether a fault of the task's machine explains both the reason and the time of its stop."""
    return any(_explains(outage, task) for outage in outages if outage.instance == task.instance)


def _explains(outage: Outage, view: TaskView) -> bool:
    task, status = view.task, view.status
    if status and outage.began <= (status.stopped_at or status.stopping_at or 0.0) <= outage.ended:
        if view.is_lost_with_machine and status.stopped_reason == RESTART_STOP_REASONS.get(outage.fault):
            return True
        if outage.fault is Fault.FULL_DISK and status.stop_code is StopCode.TASK_FAILED_TO_START:
            return task.created_at <= outage.began + NOT_READY_S
    if task.stopping_at is None or not outage.began <= task.stopping_at <= outage.ended:
        return False
    reason = task.stopped_reason or ""
    if task.abandoned or reason == f"Container instance {view.instance} is gone":
        is_grace_over = outage.began + GRACE_S <= (task.stopping_at if _is_given_up(reason) else outage.ended)
        return is_grace_over and outage.fault in (Fault.LONG_CUT, *RESTART_STOP_REASONS)
    return outage.fault in UNRESPONSIVE_FAULTS and reason.startswith("Task failed ELB health checks")


def _is_given_up(reason: str) -> bool:
    """Return whether ``reason`` says that a scheduler stopped the task because its agent was gone. A task
    that was already stopping by then keeps its earlier reason and time."""
    return reason.startswith(("Given up", "Container instance"))


def lost_requests(outcomes: Sequence[Outcome], outages: Iterable[Outage]) -> set[Outcome]:
    """Return the failed requests that no balancer could have saved. All times must be from the same clock.

    A POST that was already written to a connection cannot be retried. So each connection that was open to a
    machine when it stopped responding may lose one request.
    """
    lost: set[Outcome] = set()
    for outage in (outage for outage in outages if outage.fault in UNRESPONSIVE_FAULTS):
        until = min(outage.began + KEEPALIVE_S, outage.ended)
        unanswered = [
            request
            for request in outcomes
            if request.failure in UNANSWERED and request.ended >= outage.began and request.began <= until
        ]
        lost.update(unanswered[: outage.connections])
    return lost
