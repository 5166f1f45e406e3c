"""Reads any metric, from the source of its namespace."""

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager

from cluster.measure.gather import Gatherer
from cluster.measure.model import Series, Source
from cluster.measure.pools import PoolSource
from cluster.measure.queues import Followed, QueueMetrics
from cluster.measure.stored import Stored
from cluster.measure.task_counts import TaskCounts
from cluster.measure.traffic import TrafficSource
from cluster.measure.usage import TaskUsage, UsageSource
from cluster.records.metrics import Metric
lazy from cluster.state import ClusterState
lazy from journal.client import Journal
lazy from journal.security.access import Access


class Reader:
    def __init__(self, sources: Iterable[Source]) -> None:
        self.sources = tuple(sources)
        self._of = {name: source for source in self.sources for name in source.namespaces or ("",)}

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series:
        """Return a metric from ``start`` up to ``end``, in periods that are counted from ``start``."""
        source = self._of.get(metric.namespace) or self._of.get("")
        return await source.read(metric, start, end, period_s) if source else Series()

    async def tasks(
        self, cluster: str, service: str, start: float, end: float, period_s: float
    ) -> dict[str, TaskUsage]:
        """Return the utilization of each task of a service: see ``UsageSource.tasks``."""
        usage = self._of.get(UsageSource.namespaces[0])
        if not isinstance(usage, UsageSource):
            return {}
        return await usage.tasks(cluster, service, start, end, period_s)

    async def listed(self, namespace: str = "") -> list[Metric]:
        """Return the metrics of a namespace, or of all."""
        sources = [self._of.get(namespace) or self._of.get("")] if namespace else self.sources
        found = [metric for source in sources if source for metric in await source.listed()]
        return [metric for metric in found if namespace in ("", metric.namespace)]


@asynccontextmanager
async def open_reader(
    journal: Journal,
    state: Callable[[], ClusterState],
    access: Access | None,
    wall: Callable[[], float],
    *,
    queues: QueueMetrics | None = None,
    on_message: Callable[[str], object] = lambda _queue: None,
) -> AsyncIterator[Reader]:
    """Open a reader of all sources. ``access``: as whom to ask agents and balancers; None: as nobody.

    ``queues``: of a process that has a copy of them. Otherwise a queue is followed once it has been read,
    and ``on_message`` is called with its name as soon as a message is sent to it.
    """
    async with AsyncExitStack() as stack:
        if queues is None:
            queues = (await stack.enter_async_context(aclosing(Followed(journal, wall, on_message)))).metrics
        sources: list[Source] = [Stored(journal, wall), queues]
        gatherer = await stack.enter_async_context(aclosing(Gatherer(access, wall)))
        sources += UsageSource(state, gatherer), TrafficSource(state, gatherer)
        sources += PoolSource(state, wall), TaskCounts(state, wall)
        yield Reader(sources)
