"""Writes users' metrics to the journal (``cluster.measure.buckets``), and deletes what has expired.

Every write is conditional on the buckets that it adds to, so any number of processes may write. Within one,
the calls to a namespace that arrive during a write share the next: many tasks on one metric do not conflict.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import field, replace
from functools import partial
from typing import NamedTuple
from weakref import WeakValueDictionary

import trio

from cluster.controller.scan import Page, Scan
from cluster.measure import buckets
from cluster.measure.buckets import Buckets, Chunk, StoredMetric
from cluster.measure.model import Point
from cluster.measure.stored import METRICS
from cluster.records.events import readable
from cluster.records.metrics import Metric
from cluster.update import change, transact
from journal.client import Journal
from journal.client.transactions import Transaction
from journal.offers import Delete, DeleteRange, Offer, Put, prefix_range
from journal.util.lazy import dataclass
from synod.api.aws.errors import ApiError, invalid, server
from synod.api.core.calls import Api
from synod.api.core.quotas import SHARE_RULE, Tally, Usage

METRICS_MAX = 2_000
KEYS_AT_ONCE = 300
"""Of one offer, which the journal limits in operations and in bytes."""
LOOKED_UP_MAX = 100
"""A metric has about a thousand possible keys. To delete more metrics than this, a scan of all is cheaper."""
RECOUNT_S = 2.0
SWEEP_S = 60.0


class Datum(NamedTuple):
    metric: Metric
    unit: str
    point: Point


async def put(api: Api, namespace: str, data: Sequence[Datum], now: float) -> None:
    """Store the data of one namespace. Raises ``ApiError``, and the errors of ``cluster.update.change``."""
    await register(api, namespace, data, now)
    lane = api.local(_lanes).setdefault(namespace, _Lane())
    await lane.add(api.journal, _by_chunk(data, now))


async def put_with(journal: Journal, data: Sequence[Datum], now: float, offer: Offer) -> None:
    """Commit a few data of registered metrics and an offer: both, or neither if its ``expect`` fails."""

    async def decide(_state: None) -> tuple[Offer | None, None]:
        records = (await journal.get_many([key for key, _ in offer.expect])).records
        if [it.mod if it else 0 for it in records] != [revision for _, revision in offer.expect]:
            return None, None
        if not data:
            return offer, None
        more, _ = await _addition(journal, list(_by_chunk(data, now).items()), None)
        mutations, expect = (*offer.mutations, *more.mutations), (*offer.expect, *more.expect)
        return offer._replace(mutations=mutations, expect=expect), None

    await change(journal, _NoCopy(), decide)


def _by_chunk(data: Sequence[Datum], now: float) -> Mapping[Chunk, list[Point]]:
    adding: defaultdict[Chunk, list[Point]] = defaultdict(list)
    for metric, _, point in data:
        for chunk in buckets.chunks_of(buckets.series_of(metric), point.time, now):
            adding[chunk].append(point)
    return adding


# -- which metrics there are ------------------------------------------------------------


async def register(api: Api, namespace: str, data: Sequence[Datum], now: float) -> None:
    """Create or renew the metrics of one namespace's data. Errors as ``put``."""
    named: dict[str, StoredMetric] = {}
    for metric, unit, _ in data:
        series = buckets.series_of(metric)
        named[series] = _merged(named.get(series), StoredMetric(metric=metric, unit=unit, written_at=now))
    new: list[str] = []
    for some in _in_parts(list(named.items())):
        new += await change(api.journal, _NoCopy(), partial(_renewal, api.journal, dict(some)))
    if new:
        await api.local(_Registry).create(api.journal, namespace, {series: named[series] for series in new})


def _merged(known: StoredMetric | None, new: StoredMetric) -> StoredMetric:
    """Return a metric's record after a write. Raises ``ApiError``: values in two units cannot be added."""
    if known is None:
        return new
    if buckets.NO_UNIT not in (known.unit, new.unit) and known.unit != new.unit:
        raise invalid(f"Unit: the metric {new.metric.name} is in {known.unit}, not in {new.unit}.")
    is_old = new.written_at - known.written_at >= buckets.RENEW_S
    unit = new.unit if known.unit == buckets.NO_UNIT else known.unit
    return replace(known, unit=unit, written_at=new.written_at if is_old else known.written_at)


async def _renewal(
    journal: Journal, named: Mapping[str, StoredMetric], _state: None
) -> tuple[Offer | None, list[str]]:
    """Return the offer that updates the records of these metrics, and which of them have none."""
    keys = [buckets.series_key(series) for series in named]
    puts, expect, new = [], [], []
    for series, key, record in zip(named, keys, (await journal.get_many(keys)).records, strict=True):
        if record is None:
            new.append(series)
        elif (merged := _merged(known := METRICS.decode(key, record.value), named[series])) != known:
            puts.append(Put(key, merged.pack()))
            expect.append((key, record.mod))
    return Offer(tuple(puts), expect=tuple(expect), label="renew metrics") if puts else None, new


class _Registry:
    """Creates metrics. That takes a count of all, so a count that is a moment old may refuse in its place."""

    def __init__(self, api: Api) -> None:
        self._teams = api.teams
        self._turn = trio.Lock()
        self._held, self._counted_at = Tally(), -math.inf
        self._known: dict[str, str] = {}
        """The namespace of each series. It never changes, so a record is decoded only once."""

    async def create(self, journal: Journal, namespace: str, new: Mapping[str, StoredMetric]) -> None:
        async def create(some: Sequence[str], transaction: Transaction) -> None:
            stored = dict(
                await transaction.scan(*prefix_range(buckets.SERIES))
            )  # so it conflicts with other new ones
            self._count(stored)
            self._check_room(namespace, new)
            for series in some:
                old = METRICS.decode(key := buckets.series_key(series), stored.get(key))
                if (merged := _merged(old, new[series])) != old:
                    transaction.put(key, merged.pack())

        async with self._turn:
            if trio.current_time() - self._counted_at < RECOUNT_S:
                self._check_room(namespace, new)
            for some in _in_parts(list(new)):
                await transact(journal, partial(create, some), f"new metrics of {namespace}")

    def _count(self, stored: Mapping[bytes, bytes]) -> None:
        before, self._known = self._known, {}
        for key, value in stored.items():
            if (series := key.removeprefix(buckets.SERIES).decode(errors="replace")) in before:
                self._known[series] = before[series]
            elif record := readable(StoredMetric, value):
                self._known[series] = record.metric.namespace
        owners = Counter(map(self._teams.owner, self._known.values()))
        self._held = Tally((owner, Usage(count)) for owner, count in owners.items())
        self._counted_at = trio.current_time()

    def _check_room(self, namespace: str, new: Mapping[str, StoredMetric]) -> None:
        team, more = self._teams.owner(namespace), len(new.keys() - self._known)
        if len(self._known) + more > METRICS_MAX:
            why = f"There can be at most {METRICS_MAX} metrics, and there are {len(self._known)}"
        elif more and not self._held.admits(team, Usage(more), Usage(METRICS_MAX)):
            held = sum(self._teams.owner(each) == team for each in self._known.values())
            why = f"Team {team} would exceed its share of the {METRICS_MAX} metrics: {SHARE_RULE}"
            why += f". It has {held}, and {METRICS_MAX - len(self._known)} are free"
        else:
            return
        advice = "Each set of dimensions makes a metric of its own; `synod metric rm` deletes some"
        raise ApiError("LimitExceeded", f"{why}; this call would add {more}. {advice}.")


# -- their values -----------------------------------------------------------------------


@dataclass(slots=True)
class _Batch:
    adding: defaultdict[Chunk, list[Point]] = field(default_factory=lambda: defaultdict(list))
    is_written: bool = False


class _Lane:
    """The writes of one namespace in this process."""

    def __init__(self) -> None:
        self._turn = trio.Lock()
        self._next = _Batch()

    async def add(self, journal: Journal, adding: Mapping[Chunk, Sequence[Point]]) -> None:
        batch = self._next
        for chunk, points in adding.items():
            batch.adding[chunk] += points
        async with self._turn:
            if batch is self._next:
                self._next = _Batch()
                for some in _in_parts(list(batch.adding.items())):
                    await change(journal, _NoCopy(), partial(_addition, journal, some))
                batch.is_written = True
        if not batch.is_written:  # the call that wrote it has failed, and has the reason
            raise server("The journal did not confirm that the values are stored; try again.")


def _lanes(_api: Api) -> WeakValueDictionary[str, _Lane]:
    return WeakValueDictionary()


class _NoCopy:
    """For ``change``: these records are read from the journal, so there is no copy to wait for."""

    state = None

    async def reached(self, revision: int) -> None:
        return


async def _addition(
    journal: Journal, adding: Sequence[tuple[Chunk, Sequence[Point]]], _state: None
) -> tuple[Offer, None]:
    keys = [chunk.key for chunk, _ in adding]
    records = (await journal.get_many(keys)).records
    puts, expect = [], []
    for key, record, (chunk, points) in zip(keys, records, adding, strict=True):
        before = (readable(Buckets, record.value) if record else None) or Buckets()
        puts.append(Put(key, chunk.plus(before, points).pack()))
        expect.append((key, record.mod if record else 0))
    return Offer(tuple(puts), expect=tuple(expect), label="put metric data"), None


def _in_parts[T](items: Sequence[T]) -> Iterator[Sequence[T]]:
    return (items[first : first + KEYS_AT_ONCE] for first in range(0, len(items), KEYS_AT_ONCE))


# -- deletion and expiry ----------------------------------------------------------------


async def delete(journal: Journal, doomed: Collection[str], now: float) -> None:
    """Delete metrics by series. Their values go first, so that a later metric of the name has none."""

    async def delete_keys(keys: Sequence[bytes]) -> None:
        for some in _in_parts(keys):
            await journal.offer(Offer(tuple(map(Delete, some)), label="delete metrics"))

    if len(doomed) > LOOKED_UP_MAX:
        ends = {series.encode() for series in doomed}
        async for page in journal.scan_pages(*prefix_range(buckets.POINTS)):
            await delete_keys([key for key, _ in page.items if key.rpartition(b"/")[2] in ends])
    else:
        for series in doomed:
            keys = [
                chunk.key
                for tier in buckets.TIERS
                for chunk in buckets.chunks_between(series, tier, 0, math.inf, now)
            ]
            records = (await journal.get_many(keys)).records
            await delete_keys([key for key, record in zip(keys, records, strict=True) if record])
    await delete_keys([buckets.series_key(series) for series in doomed])


class ExpiredBuckets(Scan):
    name = "metric-buckets"

    def __init__(self) -> None:
        super().__init__(buckets.POINTS, SWEEP_S)

    def end(self, now: float) -> bytes:
        return buckets.first_key_after(now)

    def expire(self, page: Page, now: float) -> Mapping[bytes, Offer]:
        first, last = page[0][0], page[-1][0]
        return {first: Offer((DeleteRange(first, last + b"\0"),), label="metric values expired")}


class ExpiredMetrics(Scan):
    name = "metrics"

    def __init__(self) -> None:
        super().__init__(buckets.SERIES, buckets.RENEW_S)

    def expire(self, page: Page, now: float) -> Mapping[bytes, Offer]:
        stored = ((key, record.mod, readable(StoredMetric, record.value)) for key, record in page)
        old = tuple((key, revision) for key, revision, metric in stored if metric and metric.has_expired(now))
        deletes = tuple(Delete(key) for key, _ in old)
        return {old[0][0]: Offer(deletes, expect=old, label="metrics expired")} if old else {}
