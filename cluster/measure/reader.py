"""Reads any metric, from the source of its namespace."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING

from cluster.measure.model import Series, Source
from cluster.records.metrics import Metric

if TYPE_CHECKING:
    from cluster.state import ClusterState
    from journal.client import Journal
    from journal.security.access import Access


class Reader:
    def __init__(self, sources: Iterable[Source]) -> None:
        self.sources = tuple(sources)
        self._of = {name: source for source in self.sources for name in source.namespaces or ("",)}

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series:
        """Return a metric from ``start`` up to ``end``, in periods that are counted from ``start``."""
        source = self._of.get(metric.namespace) or self._of.get("")
        return await source.read(metric, start, end, period_s) if source else Series()

    async def listed(self, namespace: str = "") -> list[Metric]:
        """Return the metrics of a namespace, or of all."""
        sources = [self._of.get(namespace) or self._of.get("")] if namespace else self.sources
        found = [metric for source in sources if source for metric in await source.listed()]
        return [metric for metric in found if namespace in ("", metric.namespace)]


@asynccontextmanager
async def open_reader(
    journal: Journal, state: Callable[[], ClusterState], access: Access | None, wall: Callable[[], float]
) -> AsyncIterator[Reader]:
    """Open a reader of all sources. ``access``: as whom to ask agents and balancers; None: as nobody."""
    async with AsyncExitStack():
        sources: list[Source] = []
        yield Reader(sources)
