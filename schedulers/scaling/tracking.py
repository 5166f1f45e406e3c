"""Target tracking: from samples of the load to a number of tasks. PURE.

Every measure is first made a *load*: the total over all tasks, of which one task should carry the target. A
total does not change when tasks come or go, so a count that is still being reached is never added to twice.

Tasks are added only for a load that exceeds what the present ones should carry, and removed only as far as no
load of the whole waiting time would add them again. If a load does add them again soon, the wait was too
short for it, and the next one is longer.

Recent load is only in memory: losing it merely delays a scale-in. Saturated tasks are doubled, because their
100 % understates the load: with a target of 90 %, each round would add only 11 %.
"""

from collections.abc import Iterable
from math import ceil, inf
from typing import NamedTuple

from cluster.records.metrics import Metric
from cluster.records.scaling import Measure, ScalingStatus, Tracking

SCALE_IN_AFTER_S = 300
SCALE_IN_COOLDOWN_S = 60
"""Defaults. The cooldown is never longer than the wait."""
LONG_WAIT_S = 1_800
"""Replaces the default wait when a scale-in is undone within this time, until one has lasted as long."""
BURST = 1.1
"""Two samples in a row that exceed the target by this factor add tasks..."""
MEAN_S = 60
"""...and so does a mean over this long that exceeds it at all."""
HEADROOM = 0.9
"""After a scale-in, tasks are at no more than this part of the target."""
SATURATED_PERCENT = 95
"""Tasks that use so much of their CPU may be held back by its limit, and hide any amount of load."""
IDLE = 0.1
"""Below this part of one task's target, CPU is no reason to keep the last task."""
GAP_S = 30
"""After this long without a complete sample, the wait for a scale-in begins again."""

USAGE = (Measure.CPU, Measure.MEMORY)
"""Only a running task has these, so they cannot start the first one."""
_SAMPLED = (*USAGE, Measure.REQUESTS)
"""Seconds apart and noisy. The others are exact counts, or means already."""
_COUNTED = (Measure.QUEUE, Measure.TOTAL)
_ARRIVALS = ("RequestCount", "RequestCountPerTarget", "NewFlowCount", "HTTPCode_ELB_5XX_Count")


class Sample(NamedTuple):
    at: float
    load: float
    tasks: int = 0
    """That the load was measured on; 0 if it is counted elsewhere."""
    unmeasured: int = 0
    """Tasks that run, but are too young to be measured. They may carry as much as the others."""
    complete: bool = True
    """False: the load may be higher."""
    is_current: bool = True
    """False: a scale-in must wait for a newer value."""
    discounted: float = 0.0
    """Not part of ``load``, because it may be the cost of starting. It keeps tasks, but adds none."""

    @property
    def value(self) -> float:
        """What people compare with the target: the mean of a task, or else the total."""
        return self.load / (self.tasks or 1)


class Trend(NamedTuple):
    """What one process has seen of a policy's load. Without it nothing is removed, so it may be lost."""

    recent: tuple[Sample, ...]
    """The newest last."""
    known_since: float
    known_until: float
    """Complete samples cover this time, without a gap or saturation."""
    peaks: tuple[tuple[float, float], ...]
    """(time, load) of the highest load of the longest wait, then of the highest after that, and so on."""

    @property
    def newest(self) -> Sample:
        return self.recent[-1]

    def is_known(self, now: float) -> bool:
        return self.newest.complete and abs(now - self.known_until) <= GAP_S


def scale_in_after_s(tracking: Tracking) -> int:
    return SCALE_IN_AFTER_S if tracking.scale_in_after_s is None else tracking.scale_in_after_s


def present_wait_s(tracking: Tracking, status: ScalingStatus, now: float) -> int:
    return (
        _longest_wait_s(tracking)
        if status.was_undone and would_undo(status, now)
        else scale_in_after_s(tracking)
    )


def would_undo(status: ScalingStatus, now: float) -> bool:
    """Say whether a scale-out would undo a recent scale-in, or continue one that did."""
    return status.was_undone if status.scaled_in_at is None else now - status.scaled_in_at < LONG_WAIT_S


def _longest_wait_s(tracking: Tracking) -> int:
    return LONG_WAIT_S if tracking.scale_in_after_s is None else tracking.scale_in_after_s


def wakes(tracking: Tracking) -> bool:
    """Say whether a policy can be relied on to start the first task."""
    if tracking.measure is Measure.AVERAGE:
        return any(map(is_demand, (tracking.metric, *(query.metric for query in tracking.queries))))
    return tracking.measure not in USAGE


def is_demand(metric: Metric | None) -> bool:
    """Say whether a metric is known to show work that arrives while no task runs."""
    if metric is None:
        return False
    return metric.namespace == "AWS/SQS" or (metric.namespace.startswith("AWS/") and metric.name in _ARRIVALS)


def scale_in_cooldown_s(tracking: Tracking) -> int:
    given = tracking.scale_in_cooldown_s
    return min(SCALE_IN_COOLDOWN_S, scale_in_after_s(tracking)) if given is None else given


def with_sample(tracking: Tracking, trend: Trend | None, sample: Sample) -> Trend:
    """Return the trend after a sample. One that is not newer counts only if the clock was set back."""
    if trend is None or abs(sample.at - trend.newest.at) > GAP_S:
        trend = Trend((), inf, -inf, ())
    elif sample.at <= trend.newest.at:
        return trend
    wait_s, since, until = scale_in_after_s(tracking), trend.known_since, trend.known_until
    if sample.complete:
        since, until = sample.at if sample.at - until > GAP_S else since, sample.at
    older = [each for each in trend.recent[:-1] if each.at > sample.at - min(MEAN_S, wait_s)]
    recent = (*older, *trend.recent[-1:], sample)
    if all(is_saturated(tracking, each) for each in recent[-2:]):
        since = max(since, sample.at)  # the load may be any amount higher
    peak = sample.load
    if tracking.measure in _SAMPLED:
        peak = max(min(each.load for each in recent[-2:]), _mean(recent))
    peak += sample.unmeasured * sample.value + sample.discounted
    oldest = sample.at - _longest_wait_s(tracking)
    peaks = [(at, load) for at, load in trend.peaks if load > peak and at >= oldest]
    return Trend(recent, since, until, (*peaks, (sample.at, peak)))


def to_add(tracking: Tracking, trend: Trend, desired: int) -> tuple[int, Sample] | None:
    """Return the higher count that the load calls for, if any, with the sample that shows it."""
    sample, capacity = trend.newest, desired * tracking.target
    if tracking.measure in _SAMPLED:
        last = trend.recent[-2:]
        if len(last) < 2:
            return None
        if all(is_saturated(tracking, each) for each in last):
            wanted = max(2 * sample.tasks, _tasks(sample.load, tracking.target))
            return (wanted, sample) if wanted > desired else None
        if min(each.load for each in last) <= BURST * capacity:
            if sample.at - trend.known_since < min(MEAN_S, scale_in_after_s(tracking)):
                return None
            sample = sample._replace(load=min(_mean(trend.recent), max(each.load for each in last)))
    wanted = _tasks(sample.load, tracking.target)
    return (wanted, sample) if wanted > desired else None


def to_wake(tracking: Tracking, samples: Iterable[Sample], since: float) -> tuple[int, Sample] | None:
    """As ``to_add``, for a service without tasks: any load counts, also one that is reported late."""
    sample = max((it for it in samples if it.at > since), key=lambda it: it.load, default=None)
    return (_tasks(sample.load, tracking.target), sample) if sample and sample.load > 0 else None


def to_keep(
    tracking: Tracking, trend: Trend, now: float, wait_s: int, can_wake: bool
) -> tuple[int, float] | None:
    """Return how many tasks the highest load of the waiting time needs, and that load. None: it is not known.

    ``can_wake``: whether another policy would start a task again, so that this one may give up the last.
    """
    if not trend.is_known(now) or trend.known_until - trend.known_since < wait_s:
        return None
    if is_saturated(tracking, trend.newest) or not trend.newest.is_current:
        return None
    peak = next(load for at, load in trend.peaks if at >= trend.newest.at - wait_s)
    load = max(peak, trend.newest.load)
    if tracking.measure in _COUNTED:
        return _tasks(load, tracking.target), load
    needed = _tasks(load, HEADROOM * tracking.target)
    if tracking.measure not in USAGE:
        return needed, load
    is_idle = load < IDLE * tracking.target if tracking.measure is Measure.CPU else needed <= 1
    return 0 if can_wake and is_idle else max(needed, 1), load


def is_saturated(tracking: Tracking, sample: Sample) -> bool:
    return _may_saturate(tracking) and sample.value >= SATURATED_PERCENT


def _may_saturate(tracking: Tracking) -> bool:
    """A higher target shows that the tasks have no limit at their reservation."""
    return tracking.measure is Measure.CPU and tracking.target < SATURATED_PERCENT


def _mean(samples: tuple[Sample, ...]) -> float:
    return sum(each.load for each in samples) / len(samples)


def _tasks(load: float, each: float) -> int:
    """Rounding errors must not add a task, but any load at all needs one."""
    return max(1, ceil(min(load / each, 1e9) - 1e-9)) if load > 0 else 0
