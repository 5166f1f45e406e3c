"""The namespace ``ECS/ContainerInsights``: how many tasks a service had, from the times in their records."""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from math import ceil, inf
from typing import Final

from cluster.measure.history import INTERVAL_S
from cluster.measure.model import Point, Series, by_minutes, in_periods
from cluster.measure.namespaces import INSIGHTS, TASK_COUNTS_KEEP_S
from cluster.records import LastStatus, ServiceStatus
from cluster.records.instances import GRACE_S_DEFAULT
from cluster.records.metrics import Metric
lazy from cluster.state import ClusterState, TaskView

RUNNING: Final = "RunningTaskCount"
NAMES: Final = (RUNNING, "PendingTaskCount")


class TaskCounts:
    namespaces = (INSIGHTS,)

    def __init__(self, state: Callable[[], ClusterState], wall: Callable[[], float]) -> None:
        self._state, self._wall = state, wall

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series:
        cluster, name = (metric.dimensions.get(it, "") for it in ("ClusterName", "ServiceName"))
        state, now = self._state(), self._wall()
        view = state.service(cluster, name)
        if view is None or metric not in _metrics(cluster, name):
            return Series()
        grace_s = view.service.lost_after_s or GRACE_S_DEFAULT
        spans = [
            _span(metric.name, task, min(ended_at(state, task), _silent_since(state, task) + grace_s))
            for task in state.tasks(cluster, group=view.service.group)
        ]
        began, ended = sorted(min(span) for span in spans), sorted(until for _, until in spans)
        first = ceil(max(start, view.service.created_at, now - TASK_COUNTS_KEEP_S) / INTERVAL_S) * INTERVAL_S
        samples = (
            Point.of(time, bisect_right(began, time) - bisect_right(ended, time))
            for time in range(first, ceil(min(end, now)), INTERVAL_S)
        )
        return Series(by_minutes(in_periods(samples, start, end, period_s), INTERVAL_S), unit="Count")

    async def listed(self) -> Iterable[Metric]:
        state = self._state()
        views = (view for cluster in state.cluster_names() for view in state.services(cluster))
        active = (view for view in views if view.service.status is not ServiceStatus.INACTIVE)
        return [metric for view in active for metric in _metrics(view.cluster, view.name)]


def ended_at(state: ClusterState, view: TaskView) -> float:
    """Return when a task stopped, or was given up with its machine; infinity if neither."""
    if view.status and view.stopped:
        return view.status.stopped_at or view.task.created_at
    if view.task.stopping_at is None:
        return inf
    machine = state.instance(view.cluster, view.instance)
    return inf if machine and machine.connected else view.task.stopping_at


def _silent_since(state: ClusterState, view: TaskView) -> float:
    """Return since when nobody knows whether a task runs; infinity if its agent does."""
    machine = state.instance(view.cluster, view.instance)
    times = machine.away_since if machine else None, view.status.unseen_since if view.status else None
    return min((time for time in times if time is not None), default=inf)


def _span(name: str, view: TaskView, end: float) -> tuple[float, float]:
    """Return from when until when a task counts. If it never did, that is empty or reversed."""
    started_at = view.status.started_at if view.status else None
    if started_at is None:
        started_at = view.task.created_at if view.last_status is LastStatus.RUNNING else inf
    if name == RUNNING:
        return started_at, end
    return view.task.created_at, min(started_at, end)


def _metrics(cluster: str, service: str) -> list[Metric]:
    dimensions = {"ClusterName": cluster, "ServiceName": service}
    return [Metric(namespace=INSIGHTS, name=name, dimensions=dimensions) for name in NAMES]
