"""ECS's metric of managed scaling, from the changes that each pool's status keeps."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from math import ceil

from cluster.kinds import Kind
from cluster.measure.model import Point, Series, in_periods
from cluster.records.metrics import Metric
from cluster.records.pools import Reservation
from cluster.state import ClusterState

NAMESPACE = "AWS/ECS/ManagedScaling"
RESERVATION = "CapacityProviderReservation"
HISTORY_S = 86_400
PERIODS_MAX = HISTORY_S + 1


class PoolSource:
    namespaces = (NAMESPACE,)

    def __init__(self, state: Callable[[], ClusterState], wall: Callable[[], float]) -> None:
        self._state, self._wall = state, wall

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series:
        cluster, pool = (metric.dimensions.get(it, "") for it in ("ClusterName", "CapacityProviderName"))
        at = self._state().records(Kind.POOL_STATUS, cluster).get(pool)
        if at is None or metric != _metric(cluster, pool):
            return Series()
        samples = islice(_samples(at.record.reservations, start, end, period_s, self._wall()), PERIODS_MAX)
        return Series(in_periods(samples, start, end, period_s), unit="Percent")

    async def listed(self) -> Iterable[Metric]:
        state = self._state()
        return [_metric(it, pool) for it in state.clusters for pool in state.records(Kind.POOL_STATUS, it)]


def _metric(cluster: str, pool: str) -> Metric:
    dimensions = {"CapacityProviderName": pool, "ClusterName": cluster}
    return Metric(namespace=NAMESPACE, name=RESERVATION, dimensions=dimensions)


def _samples(
    changes: Sequence[Reservation], start: float, end: float, period_s: float, now: float
) -> Iterator[Point]:
    """Yield a sample at each change, and one at the start of every period until the next change."""
    for change, following in zip(changes, (*changes[1:], None), strict=False):
        since = max(change.since, start, now - HISTORY_S)
        until = min(end, following.since if following else now + period_s * 1e-6)
        if since < until:
            yield Point.of(since, change.percent)
            periods = range(int((since - start) // period_s) + 1, ceil((until - start) / period_s))
            yield from (Point.of(start + number * period_s, change.percent) for number in periods)
