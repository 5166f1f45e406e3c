"""Formats a service's scaling configuration and status for commands. PURE."""

from typing import Any

from cluster.autoscaling.scaling import Scaled
from cluster.records.scaling import Adjustment, Policy, ScheduledAction, Steps
from schedulers.scaling import causes
from schedulers.scaling.facts import WAKE, tracked
from schedulers.scaling.tracking import LONG_WAIT_S, scale_in_after_s


def shown(of: Scaled) -> dict[str, Any]:
    scaling = of.scaling
    suspended = {
        "scaling in": scaling.scale_in_suspended,
        "scaling out": scaling.scale_out_suspended,
        "scheduled actions": scaling.schedule_suspended,
    }
    waking = [{"name": WAKE, "rule": "a request starts the first task"}] if WAKE in tracked(of) else []
    return {
        "minimum": scaling.minimum,
        "maximum": scaling.maximum,
        "suspended": [name for name, is_suspended in suspended.items() if is_suspended],
        "policies": [
            *({"name": it.name, "rule": _rule(it, of.status.was_undone)} for it in scaling.policies),
            *waking,
        ],
        "actions": [{"name": it.name, "rule": _timed(it)} for it in scaling.actions],
        "held_by": of.status.not_scaled and str(of.status.not_scaled),
        "activities": [
            {
                "at": it.created_at,
                **{
                    name: getattr(it, name)
                    for name in ("before", "after", "cause", "policy", "value", "target")
                },
            }
            for it in of.status.activities
        ],
    }


def _rule(policy: Policy, was_undone: bool) -> str:
    if (tracking := policy.tracking) is None:
        assert policy.steps is not None
        return _stepped(policy.steps)
    dimensions = tracking.metric.dimensions.items() if tracking.metric else ()
    subject = " ".join([causes.subject(tracking), *(f"{name}={value}" for name, value in dimensions)])
    down = "never" if tracking.disable_scale_in else f"after {scale_in_after_s(tracking)} s"
    if was_undone and tracking.scale_in_after_s is None and not tracking.disable_scale_in:
        down = f"after up to {LONG_WAIT_S} s, because one was soon undone"
    warm_up = "" if tracking.warm_up_s is None else f"; warm-up {tracking.warm_up_s} s"
    return f"{subject}: {causes.goal(tracking)}; scale-in {down}{warm_up}"


def _stepped(steps: Steps) -> str:
    form = {Adjustment.CHANGE: "{:+}", Adjustment.PERCENT: "{:+}%", Adjustment.EXACT: "to {}"}
    each = (
        form[steps.adjustment_type].format(it.adjustment)
        for it in sorted(steps.steps, key=lambda it: it.span)
    )
    return f"steps by alarm: {', '.join(each)}"


def _timed(action: ScheduledAction) -> str:
    bounds = (("minimum", action.minimum), ("maximum", action.maximum))
    sets = ", ".join(f"{name} {count}" for name, count in bounds if count is not None)
    return f"{action.schedule} {action.timezone or 'UTC'}: {sets}"
