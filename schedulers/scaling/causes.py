"""Messages that explain why a service scales, with the numbers. PURE."""

from cluster.records.scaling import Activity, Measure, Tracking
from cluster.records.services import SCALED, STAYS
from schedulers.scaling.steps import Breach
from schedulers.scaling.tracking import Sample, is_saturated, scale_in_after_s

WAKE_TARGET = 1e18
"""Of the policy that only wakes a service: any number of requests needs one task."""


def event(service: str, activity: Activity) -> str:
    if activity.before == activity.after:
        return f"(service {service}) {STAYS} {tasks(activity.after)}: {activity.cause}."
    return f"(service {service}) {SCALED} {activity.before} to {tasks(activity.after)}: {activity.cause}."


def tasks(count: int) -> str:
    return f"{count} task{'' if count == 1 else 's'}"


def number(value: float) -> str:
    return f"{value:.0f}" if 100 <= abs(value) < 1e15 else f"{value:.3g}"


def subject(tracking: Tracking) -> str:
    """Return what a policy measures."""
    if tracking.metric:
        return f"{tracking.metric.namespace}/{tracking.metric.name}"
    names = {Measure.CPU: "CPU", Measure.MEMORY: "memory", Measure.REQUESTS: "requests"}
    return f"queue {tracking.queue}" if tracking.queue else names.get(tracking.measure, "the metric")


def amount(tracking: Tracking, value: float) -> str:
    """Return a value of a policy's measure, with its unit."""
    match tracking.measure:
        case Measure.CPU | Measure.MEMORY:
            return f"{number(value)}%"
        case Measure.REQUESTS:
            return f"{number(value / 60)}/s"
        case Measure.QUEUE:
            return f"{number(value)} message{'' if value == 1 else 's'}"
    return number(value)


def goal(tracking: Tracking) -> str:
    if tracking.target == WAKE_TARGET:
        return "any request needs a task"
    return f"target {amount(tracking, tracking.target)} per task"


def high(tracking: Tracking, sample: Sample) -> str:
    where = f" on {tasks(sample.tasks)}" if sample.tasks else ""
    where += " without start-up use" if sample.discounted > sample.load / 100 else ""
    saturated = ", saturated" if is_saturated(tracking, sample) else ""
    return f"{subject(tracking)} at {amount(tracking, sample.value)}{where}{saturated}; {goal(tracking)}"


def low(tracking: Tracking, load: float, wait_s: int) -> str:
    most = f"at most {amount(tracking, load)} in total for {wait_s} s"
    most += " (an earlier scale-in was soon undone)" if wait_s > scale_in_after_s(tracking) else ""
    return f"{subject(tracking)} {most}; {goal(tracking)}"


def breached(breach: Breach) -> str:
    value = "has no value" if breach.value is None else f"at {number(breach.value)}"
    return f"alarm {breach.alarm} {value}; threshold {number(breach.threshold)}"
