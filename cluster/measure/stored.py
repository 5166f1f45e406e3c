"""Reads users' own metrics from the journal. ``synod.api.cloudwatch.store`` writes them."""

from collections.abc import Callable

from cluster.codec import RecordInvalid
from cluster.measure import buckets
from cluster.measure.buckets import Buckets, StoredMetric
from cluster.measure.model import Point, Series, in_periods
from cluster.records.metrics import Metric
from cluster.update import Table
from journal.client import Journal
from journal.errors import JournalError

METRICS = Table(StoredMetric, buckets.series_key, buckets.SERIES)
READ_TIMEOUT_S = 5.0


class Stored:
    namespaces = ()

    def __init__(self, journal: Journal, wall: Callable[[], float]) -> None:
        self._journal, self._wall = journal, wall

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series:
        series, now = buckets.series_of(metric), self._wall()
        chunks = buckets.chunks_between(series, buckets.tier_for(start, end, period_s, now), start, end, now)
        keys = [buckets.series_key(series), *(chunk.key for chunk in chunks)]
        try:
            head, *records = (await self._journal.get_many(keys, timeout_s=READ_TIMEOUT_S)).records
            stored = METRICS.decode(keys[0], head.value if head else None)
        except JournalError:
            return Series(complete=False)
        if stored is None:
            return Series()
        points: list[Point] = []
        complete = True
        for chunk, record in zip(chunks, records, strict=True):
            try:
                points += chunk.points(Buckets.unpack(record.value)) if record else ()
            except RecordInvalid:
                complete = False
        return Series(in_periods(points, start, end, period_s), complete, stored.unit)

    async def listed(self) -> list[Metric]:
        return [stored.metric for stored in (await METRICS.list(self._journal)).values()]
