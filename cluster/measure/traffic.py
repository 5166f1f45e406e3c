"""The namespaces of load balancers, from the histories of all balancer processes."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from cluster.measure import namespaces
from cluster.measure.history import Found, Query
from cluster.measure.model import Point, Series
from cluster.measure.shapes import TRAFFIC, Traffic
from cluster.peers import Peer
from cluster.records import Balancer, TargetGroup
from cluster.records.metrics import Metric
from journal.security.identity import Role
lazy from cluster.measure.gather import Gathered, Gatherer
lazy from cluster.state import ClusterState

APPLICATION, NETWORK = namespaces.APPLICATION, namespaces.NETWORK
GROUP, BALANCER = "TargetGroup", "LoadBalancer"
PER_TARGET, LATENCY = "RequestCountPerTarget", "TargetResponseTime"
CODES: Final = {f"HTTPCode_Target_{number}XX_Count": f"target_{number}xx" for number in range(2, 6)} | {
    "HTTPCode_ELB_5XX_Count": "own_5xx"
}
"""As in AWS, they have no point where they would be 0."""
COUNTS: Final = {"RequestCount": "requests", "NewFlowCount": "requests", **CODES}
HOSTS: Final = {"HealthyHostCount": "healthy", "UnHealthyHostCount": "unhealthy"}
NAMES: Final = {
    APPLICATION: ("RequestCount", PER_TARGET, *CODES, LATENCY, *HOSTS),
    NETWORK: ("NewFlowCount", *HOSTS),
}


def dimensions_of(name: str) -> list[set[str]]:
    """Return the sets of dimensions that a metric can be read by."""
    return [{GROUP}, {GROUP, BALANCER}, *([] if name in (*HOSTS, PER_TARGET) else [{BALANCER}])]


def group_dimension(group: TargetGroup) -> str:
    return f"targetgroup/{group.name}/{group.id}"


def balancer_dimension(balancer: Balancer) -> str:
    return f"{'net' if balancer.type == 'network' else 'app'}/{balancer.name}/{balancer.id}"


def forwarded(state: ClusterState) -> list[tuple[Balancer, TargetGroup]]:
    """Return each target group that a listener sends to, with its load balancer."""
    pairs = {(at.record.balancer, group) for at in state.listeners.values() for group in at.record.groups}
    balancers, groups = state.balancers, state.target_groups
    return [
        (balancers[a].record, groups[b].record) for a, b in sorted(pairs) if a in balancers and b in groups
    ]


class TrafficSource:
    namespaces = (APPLICATION, NETWORK)

    def __init__(self, state: Callable[[], ClusterState], gatherer: Gatherer) -> None:
        self._state = state
        self._gatherer = gatherer

    async def listed(self) -> Iterable[Metric]:
        found = {}
        for balancer, group in forwarded(self._state()):
            namespace = NETWORK if balancer.type == "network" else APPLICATION
            alone = {BALANCER: balancer_dimension(balancer)}
            for name in NAMES[namespace]:
                whole = {GROUP: group_dimension(group)} if name == PER_TARGET else alone
                for dimensions in (
                    {**alone, GROUP: group_dimension(group)},
                    *(() if name in HOSTS else (whole,)),
                ):
                    found[name, *dimensions.values()] = Metric(
                        namespace=namespace, name=name, dimensions=dimensions
                    )
        return found.values()

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series:
        name, dimensions = metric.name, metric.dimensions
        if name not in NAMES[metric.namespace] or set(dimensions) not in dimensions_of(name):
            return Series()
        match = {{GROUP: "group", BALANCER: "balancer"}[key]: value for key, value in dimensions.items()}
        tracks, missing = await self.ask(Query(start, end, period_s, match, ("balancer",)))
        prefix = "net/" if metric.namespace == NETWORK else "app/"
        points = list(points_of(name, [it for it in tracks if it.labels[0].startswith(prefix)]))
        return Series(points, not missing, "Seconds" if name == LATENCY else "Count")

    async def ask(self, query: Query) -> Gathered:
        """Ask every balancer. Rows are ``Traffic``; ``cluster.measure.shapes`` has the labels."""
        state = self._state()
        ports = {name: at.record.usage for name, at in state.balancer_processes.items()}
        # Its HAProxy may well be serving.
        missing = {
            name: "it is not running" for name, holds in state.holds.items() if holds and name not in ports
        }
        missing |= {name: "it keeps no history" for name, address in ports.items() if not address}
        peers = [Peer(Role.BALANCER, name, address) for name, address in sorted(ports.items()) if address]
        found = await self._gatherer.gather(peers, TRAFFIC, query)
        found.missing.update(missing)
        return found


def points_of(name: str, tracks: Sequence[Found]) -> Iterator[Point]:
    """Yield a metric from the rows of all balancers. A count is one sample a period: their total."""
    periods: dict[float, list[tuple[float, ...]]] = {}
    for row in (row for track in tracks for row in track.rows):
        periods.setdefault(row[0], []).append(row)
    for time in sorted(periods):
        total = Traffic._make(TRAFFIC.merged(time, periods[time]))
        if name in (*HOSTS, PER_TARGET) and total.samples < 1:
            continue
        if name in HOSTS:
            yield Point(
                time, total.samples, *(getattr(total, HOSTS[name] + it) for it in ("", "_min", "_max"))
            )
        elif name == PER_TARGET:
            yield Point.of(time, total.requests / max(total.healthy / total.samples, 1))
        elif name == LATENCY:
            if total.timed:
                yield Point(time, total.timed, total.latency, total.latency_min, total.latency_max)
        elif (count := getattr(total, COUNTS[name])) or name not in CODES:
            yield Point.of(time, count)
