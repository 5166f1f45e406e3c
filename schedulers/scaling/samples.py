"""Turns metrics into samples of a service's load. PURE."""

from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import NamedTuple

from cluster.measure.history import INTERVAL_S
from cluster.measure.model import Series
from cluster.records.scaling import Measure, ScalingStatus, Tracking
from schedulers.scaling.tracking import Sample

WARM_UP_S = 10
"""By default. What a task uses to start is not load."""
STARTING_S = 60
"""For this long after its warm-up, a task's CPU counts only as far as older tasks confirm it."""
LATE_S = 1.0
"""How long after a sample is due it is asked for."""
PERIODS = 3
"""That are read each time, so that a sample that comes late is not missed."""


class Serving(NamedTuple):
    """A task that runs and is not stopping."""

    id: str
    started_at: float
    is_ready: bool = True
    """False: its first health check has not passed yet."""


def window(now: float) -> tuple[float, float]:
    """Return the start and end of the newest ``PERIODS``. Each holds the sample of one multiple of 5 s."""
    end = (now - LATE_S) // INTERVAL_S * INTERVAL_S + 0.5
    return end - PERIODS * INTERVAL_S, end


def warm_up_s(tracking: Tracking) -> int:
    return WARM_UP_S if tracking.warm_up_s is None else tracking.warm_up_s


def measured(
    tracking: Tracking, status: ScalingStatus, tasks: Sequence[Serving], at: float
) -> Sequence[Serving]:
    """Return the tasks whose use counts. In a cooldown, those that the scale-out added do not yet."""
    warm = [task for task in tasks if task.is_ready and task.started_at + warm_up_s(tracking) <= at]
    since = status.scaled_out_at
    if since is not None and at < since + (tracking.scale_out_cooldown_s or 0):
        return [task for task in warm if task.started_at < since] or warm
    return warm


def of_usage(
    tracking: Tracking,
    status: ScalingStatus,
    tasks: Sequence[Serving],
    desired: int,
    usage: Mapping[str, Series],
) -> list[Sample]:
    """Return samples of what tasks use, by their id. Tasks beyond ``desired`` only count towards the mean."""
    samples = []
    for time in sorted({point.time for series in usage.values() for point in series.points}):
        warm, used = measured(tracking, status, tasks, at := time + INTERVAL_S), {}
        for task in warm:
            if points := [each for each in usage.get(task.id, Series()).points if each.time <= time]:
                used[task] = points[-1].average
        if not (used and desired):
            samples.append(Sample(at, 0.0, complete=False))
            continue
        values, counted = _without_start_up(tracking, used, at), min(len(warm), desired)
        # Tasks without data neither call for more tasks nor hide that the others do.
        assumed = (len(warm) - len(used)) * min(fmean(values), tracking.target)
        load = (sum(values) + assumed) / len(warm) * counted
        is_whole = len(used) == len(warm) and all(usage[task.id].complete for task in warm)
        young = min(len(tasks) - len(warm), desired - counted)
        samples.append(
            Sample(at, load, counted, young, is_whole, discounted=sum(used.values()) - sum(values))
        )
    return samples


def _without_start_up(tracking: Tracking, used: Mapping[Serving, float], at: float) -> list[float]:
    """Cap the CPU of starting tasks at the mean of the others, so that they do not call for ever more.

    If all are starting, the oldest stands for the others, and can at most double the count.
    """
    if tracking.measure is not Measure.CPU:
        return list(used.values())
    latest = at - warm_up_s(tracking) - STARTING_S
    settled = [value for task, value in used.items() if task.started_at <= latest]
    oldest = min(used, key=lambda task: task.started_at)
    most = fmean(settled) if settled else min(used[oldest], 2 * tracking.target)
    return [value if task.started_at <= latest else min(value, most) for task, value in used.items()]


def of_requests(groups: Sequence[Series]) -> list[Sample]:
    """Return samples of the requests a minute that target groups get together."""
    counts: dict[float, list[float]] = {}
    for series in groups:
        for point in series.points:
            counts.setdefault(point.time, []).append(point.sum)
    complete = all(series.complete for series in groups)
    return [
        Sample(time + INTERVAL_S, sum(each) * 60 / INTERVAL_S, complete=complete and len(each) == len(groups))
        for time, each in sorted(counts.items())
    ]


def of_average(
    tracking: Tracking,
    status: ScalingStatus,
    tasks: Sequence[Serving],
    desired: int,
    point: tuple[float, float],
    now: float,
) -> Sample:
    """Return the sample of a mean over tasks, given when its period began and its value.

    It is multiplied by the tasks that ran then, so an old value does not count the tasks that it started.
    """
    time, value = point[0], max(point[1], 0.0)
    counted = min(len(measured(tracking, status, tasks, time + WARM_UP_S)), desired)
    if not counted:  # whatever the value, it starts one task
        return Sample(now, min(value, tracking.target), complete=not desired)
    is_current = time >= (status.scaled_in_at or 0)
    return Sample(now, value * counted, counted, min(len(tasks), desired) - counted, is_current=is_current)
