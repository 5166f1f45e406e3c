"""Derives the health of targets from the status of their HAProxy server slots. PURE."""

from typing import NamedTuple

from balancer.slots import Slot
from cluster.network.targets import Target
from cluster.records import SeenTarget, TargetGroup, TargetState

DENIED = "DENIED"
"""The failure of a check that security groups or routes forbid. The reason follows a slash."""
_REASONS = {
    DENIED: ("Target.FailedHealthChecks", "{code}"),
    "L7STS": ("Target.ResponseCodeMismatch", "Health checks failed with these codes: [{code}]"),
    "L4TOUT": ("Target.Timeout", "Request timed out"),
    "L6TOUT": ("Target.Timeout", "Request timed out"),
    "L7TOUT": ("Target.Timeout", "Request timed out"),
}
_FAILED = ("Target.FailedHealthChecks", "Health checks failed")
_INITIAL = ("Elb.InitialHealthChecking", "Initial health checks in progress")


class Probed(NamedTuple):
    """What the balancer's own checks found of a target."""

    passes: int = 0
    """In a row."""
    failure: str = ""
    """The latest, as HAProxy would name it."""
    for_s: float = 0.0
    """How long it has been checked."""
    failures: int = 0
    """In a row, while it got requests."""
    is_out: bool = False
    """It reached its group's threshold of such failures, and not yet that of passes since."""

    def after(self, group: TargetGroup, failure: str, for_s: float, *, is_serving: bool) -> Probed:
        """Return what is known after one more check. ``failure``: "" if it passed."""
        if failure:
            failures = self.failures + is_serving
            is_out = self.is_out or failures >= group.unhealthy_threshold_count
            return Probed(0, failure, for_s, failures, is_out)
        passes = self.passes + 1
        return Probed(passes, "", for_s, 0, self.is_out and passes < group.healthy_threshold_count)


def see(group: TargetGroup, target: Target, slot: Slot | None, probed: Probed | None) -> SeenTarget:
    """Return the health of a target. ``slot``: the open one that it has.

    A new one has as long to pass its first check as one that runs may fail before it is unhealthy.
    One that HAProxy took out is unhealthy once the balancer's own check agrees: a burst of requests that
    overflows its backlog must not get a task replaced.
    """
    patience_s = group.health_check_interval_seconds * group.unhealthy_threshold_count
    if slot is not None and slot.is_up:
        state, why = TargetState.HEALTHY, ("", "")
    elif slot is not None and probed is not None and not probed.passes:
        state, why = TargetState.UNHEALTHY, _why(slot.check)
    elif probed is not None and not probed.passes and probed.for_s >= patience_s:
        state, why = TargetState.UNHEALTHY, _why(probed.failure)
    else:
        state, why = TargetState.INITIAL, _INITIAL
    return SeenTarget(
        group=group.name,
        id=target.id,
        address=target.address,
        port=target.port,
        drain_s=group.deregistration_delay_s,
        state=state,
        reason=why[0],
        description=why[1],
    )


def _why(check: str) -> tuple[str, str]:
    kind, _, code = check.partition("/")
    reason, description = _REASONS.get(kind, _FAILED)
    return reason, description.format(code=code)
