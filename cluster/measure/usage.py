"""The namespace ``AWS/ECS``: tasks' resource usage, from the metric histories of their agents."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from cluster.measure.gather import NO_HISTORY, Gathered, Gatherer
from cluster.measure.history import Query, Row
from cluster.measure.model import Point, Series, in_periods
from cluster.measure.namespaces import ECS
from cluster.measure.shapes import MACHINE, OFFERED, RESERVED, TASK, USE, USED, Use, reservation_of
from cluster.measure.task_counts import ended_at
from cluster.peers import Peer
from cluster.records import InstanceStatus, Service, ServiceStatus
from cluster.records.metrics import Metric
from cluster.records.tasks import SERVICE_GROUP
from journal.security.identity import Role
lazy from cluster.state import ClusterState, InstanceView

METRICS: Final = {
    "CPUUtilization": (USED, "cpu"),
    "MemoryUtilization": (USED, "memory"),
    "CPUReservation": (RESERVED, "cpu"),
    "MemoryReservation": (RESERVED, "memory"),
}
PERCENT: Final = "Percent"
UNRESERVED: Final = 1_024
"""What 100 % is for a task that reserves nothing: one core, or one GiB."""
RECENT_S: Final = 600
"""For a service's usage within this time, only the machines that the state has tasks of it on are asked."""


class TaskUsage(NamedTuple):
    """In percent of the task's reservation. If its agent did not answer, they are empty and not complete."""

    cpu: Series
    memory: Series


class UsageSource:
    namespaces = (ECS,)

    def __init__(self, state: Callable[[], ClusterState], gatherer: Gatherer) -> None:
        self._state = state
        self._gatherer = gatherer

    async def listed(self) -> Iterable[Metric]:
        return list(_listed(self._state()))

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series:
        kind, resource = METRICS.get(metric.name, ("", ""))
        names, cluster = set(metric.dimensions), metric.dimensions.get("ClusterName", "")
        if kind and names == {"ClusterName"}:
            step_s = period_s if period_s % 60 else 60  # so that an hour has a minimum and a maximum
            found = await self.ask(cluster, Query(start, end, step_s, MACHINE, ("kind",)))
            points, missing = list(_shares(found, kind, resource)), found.missing
        elif kind == USED and names == {"ClusterName", "ServiceName"} and metric.dimensions["ServiceName"]:
            if (view := self._state().service(cluster, metric.dimensions["ServiceName"])) is None:
                return Series()
            match = labels_of(view.service)
            tracks, missing = await self.ask(cluster, Query(start, end, period_s, match, (resource,)))
            points = [point for it in tracks for point in _percents(it.rows, resource, it.labels[0])]
        else:
            return Series()
        return Series(merged(points, start, end, period_s), not missing, PERCENT)

    async def tasks(
        self, cluster: str, service: str, start: float, end: float, period_s: float
    ) -> dict[str, TaskUsage]:
        """Return by id a service's tasks that have data, and the live ones whose agents did not answer."""
        query = Query(start, end, period_s, {"kind": TASK, "service": service}, ("task", "cpu", "memory"))
        tracks, missing = await self.ask(cluster, query)
        live = (view for view in self._state().service_tasks(cluster, service) if not view.stopped)
        lacking = Series((), False, PERCENT)
        found = {view.id: TaskUsage(lacking, lacking) for view in live if view.instance in missing}
        for peer, (task, cpu, memory), rows in tracks:
            both = _percents(rows, "cpu", cpu), _percents(rows, "memory", memory)
            found[task] = TaskUsage(*(Series(points, peer not in missing, PERCENT) for points in both))
        return found

    async def ask(self, cluster: str, query: Query, only: str = "") -> Gathered:
        """Ask the agents that may know, or ``only`` that of one instance.

        Rows are ``Use``; ``cluster.measure.shapes`` has the labels. A silent machine is missing only if the
        state says that it has a part of the answer.
        """
        state, now, service = self._state(), self._gatherer.wall(), query.match.get("service")
        tasks = state.tasks(cluster, group=SERVICE_GROUP + service) if service else []
        hosts = {view.instance for view in tasks if ended_at(state, view) >= query.start}
        if service and query.start >= now - RECENT_S:
            machines = [view for host in sorted(hosts) if (view := state.instance(cluster, host))]
        else:
            machines = state.instances(cluster)
        machines = [it for it in machines if only in ("", it.id) and it.status is not InstanceStatus.INACTIVE]
        peers = [
            Peer(Role.AGENT, it.id, it.record.logs) for it in machines if it.connected and it.record.logs
        ]
        tracks, silent = await self._gatherer.gather(peers, USE, query)
        silent |= {it.id: NO_HISTORY for it in machines if not it.record.logs}
        silent |= {it.id: "its agent is not connected" for it in machines if not it.connected}

        def is_missed(view: InstanceView) -> bool:
            if service:
                return view.id in hosts
            has_rows = silent[view.id] != NO_HISTORY and (view.away_since or now) >= min(query.start, now)
            return has_rows or any(
                ended_at(state, it) >= query.start for it in state.live_tasks(cluster, view.id)
            )

        return Gathered(
            tracks, {it.id: silent[it.id] for it in machines if it.id in silent and is_missed(it)}
        )


def labels_of(service: Service) -> dict[str, str]:
    """Return the labels of a service's tracks. Another team may have had its name before."""
    return {"kind": TASK, "service": service.service_name, **({"team": service.team} if service.team else {})}


def _listed(state: ClusterState) -> Iterator[Metric]:
    for cluster in state.cluster_names():
        services = [
            it.name for it in state.services(cluster) if it.service.status is not ServiceStatus.INACTIVE
        ]
        for name, (kind, _) in METRICS.items():
            if state.instance_ids(cluster):
                yield Metric(namespace=ECS, name=name, dimensions={"ClusterName": cluster})
            for service in services if kind == USED else ():
                dimensions = {"ClusterName": cluster, "ServiceName": service}
                yield Metric(namespace=ECS, name=name, dimensions=dimensions)


def _percents(rows: Iterable[Row], resource: str, reserved: str) -> list[Point]:
    scale = 100 / (reservation_of(reserved) or UNRESERVED)
    uses = map(Use._make, rows)
    return [Point(use.time, use.samples, *(it * scale for it in use.summary(resource))) for use in uses]


def _shares(found: Gathered, kind: str, resource: str) -> Iterator[Point]:
    """Yield what all machines use or have reserved, in percent of what they offer."""
    totals: dict[str, dict[float, float]] = defaultdict(lambda: defaultdict(float))
    for track in found.tracks:
        for use in map(Use._make, track.rows):
            totals[track.labels[0]][use.time] += use.integral(resource)
    for time, offered in totals[OFFERED].items():
        if offered and time in totals[kind]:
            yield Point.of(time, 100 * totals[kind][time] / offered)


def merged(points: Iterable[Point], start: float, end: float, period_s: float) -> list[Point]:
    """Merge points that begin their periods. Rounding must not move one into the period before."""
    return in_periods((it._replace(time=it.time + 1e-4) for it in points), start, end + 1e-4, period_s)
