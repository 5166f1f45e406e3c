"""Step scaling: computes a policy's desired count while one of its alarms triggers it. PURE."""

from math import inf, trunc
from typing import NamedTuple

from cluster.records.scaling import Adjustment, ScalingStatus, Step, Steps

SCALE_OUT_COOLDOWN_S = 60
SCALE_IN_COOLDOWN_S = 300
"""Defaults. AWS has 300 s for both."""


class Breach(NamedTuple):
    """An alarm that is in a state whose actions name the policy."""

    alarm: str
    threshold: float
    is_upward: bool
    """Whether its state stands for values above the threshold."""
    value: float | None
    """None: there is no data, or the state was set by hand. The step nearest to the threshold applies."""
    is_certain: bool
    """False: data is missing, so no task may be removed."""
    since: float
    period_s: float


def step_of(steps: Steps, breach: Breach) -> Step | None:
    """Return the step that a value falls in. Of its bounds, the one nearer to the threshold is inclusive."""
    if breach.value is None:
        side = [it for it in steps.steps if (it.span[1] > 0 if breach.is_upward else it.span[0] < 0)]
        return (min if breach.is_upward else max)(side, key=lambda it: it.span, default=None)
    distance = round(breach.value - breach.threshold, 9)
    if distance > 0 or (distance == 0 and breach.is_upward):
        return next((it for it in steps.steps if it.span[0] <= distance < it.span[1]), None)
    return next((it for it in steps.steps if it.span[0] < distance <= it.span[1]), None)


def adjusted(steps: Steps, step: Step, count: int) -> int:
    if steps.adjustment_type is Adjustment.EXACT:
        return step.adjustment
    change = step.adjustment
    if change and steps.adjustment_type is Adjustment.PERCENT:
        magnitude = max(trunc(count * abs(change) / 100), steps.min_adjustment_magnitude or 1)
        change = magnitude if change > 0 else -magnitude
    return max(0, count + change)


def wanted(
    steps: Steps, breach: Breach, status: ScalingStatus, desired: int, running: int, now: float
) -> tuple[int, int] | None:
    """Return the count that an alarm calls for, and the one that the step was applied to; None: no step.

    Tasks are added to those that run, so a full cluster causes no runaway. In a cooldown they are added to
    those that ran before it, so only a larger step has an effect.
    """
    step = step_of(steps, breach)
    if step is None:
        return None
    if (fewer := adjusted(steps, step, desired)) < desired:
        last = max(status.scaled_in_at or -inf, status.scaled_out_at or -inf)
        is_due = breach.is_certain and now - last >= _wait_s(steps, breach, SCALE_IN_COOLDOWN_S, last)
        return fewer if is_due else desired, desired
    last = status.scaled_out_at or -inf
    is_cooling = now - last < _wait_s(steps, breach, SCALE_OUT_COOLDOWN_S, last)
    base = min(status.scaled_out_from, running) if is_cooling else running
    return max(desired, adjusted(steps, step, base)), base


def _wait_s(steps: Steps, breach: Breach, default_s: int, last: float) -> float:
    """An alarm that stays in its state acts again once it has a new period to judge by."""
    cooldown_s = default_s if steps.cooldown_s is None else steps.cooldown_s
    return cooldown_s if breach.since > last else max(cooldown_s, breach.period_s)
