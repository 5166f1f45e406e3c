"""Writes users' metrics to the journal (``cluster.measure.buckets``), and deletes what has expired.

Every write is conditional on the buckets that it adds to, so any number of processes may write. Within one,
the calls to a namespace that arrive during a write share the next: many tasks on one metric do not conflict.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple, TypeVar
from weakref import WeakValueDictionary

import trio

from api.aws.errors import ApiError, invalid, server
from api.core.calls import Api
from api.core.quotas import SHARE_RULE, Tally, Usage
from cluster.controller.scan import Page, Scan
from cluster.measure.buckets import (
    NO_UNIT,
    POINTS,
    RENEW_S,
    SERIES,
    TIERS,
    Buckets,
    Chunk,
    StoredMetric,
    chunks_between,
    chunks_of,
    first_key_after,
    series_key,
    series_of,
)
from cluster.measure.model import Point
from cluster.measure.stored import METRICS
from cluster.records.events import readable
from cluster.records.metrics import Metric
from cluster.update import change, transact
from journal.client import Journal
from journal.client.transactions import Transaction
from journal.offers import Delete, DeleteRange, Offer, Put

T = TypeVar("T")

METRICS_MAX = 2_000
KEYS_AT_ONCE = 300
"""Of one offer, which the journal limits in operations and in bytes."""
SWEEP_S = 60.0


class Datum(NamedTuple):
    metric: Metric
    unit: str
    point: Point


async def put(api: Api, namespace: str, data: Sequence[Datum], now: float) -> None:
    """Store the data of one namespace. Raises ``ApiError``, and the errors of ``cluster.update.change``."""
    named: dict[str, StoredMetric] = {}
    adding: defaultdict[Chunk, list[Point]] = defaultdict(list)
    for metric, unit, point in data:
        series = series_of(metric)
        named[series] = _merged(named.get(series), StoredMetric(metric=metric, unit=unit, written_at=now))
        for chunk in chunks_of(series, point.time, now):
            adding[chunk].append(point)
    await _register(api, namespace, named)
    lane = api.local(_lanes).setdefault(namespace, _Lane())
    await lane.add(api.journal, adding)


# -- which metrics there are ------------------------------------------------------------


def _merged(known: StoredMetric | None, new: StoredMetric) -> StoredMetric:
    """Return a metric's record after a write. Raises ``ApiError``: values in two units cannot be added."""
    if known is None:
        return new
    if NO_UNIT not in (known.unit, new.unit) and known.unit != new.unit:
        raise invalid(f"Unit: the metric {new.metric.name} is in {known.unit}, not in {new.unit}.")
    is_old = new.written_at - known.written_at >= RENEW_S
    unit = new.unit if known.unit == NO_UNIT else known.unit
    return replace(known, unit=unit, written_at=new.written_at if is_old else known.written_at)


async def _register(api: Api, namespace: str, named: Mapping[str, StoredMetric]) -> None:
    keys = [series_key(series) for series in named]
    records = (await api.journal.get_many(keys)).records
    known = (METRICS.decode(key, it.value if it else None) for key, it in zip(keys, records, strict=True))
    due = [name for name, old in zip(named, known, strict=True) if _merged(old, named[name]) != old]

    async def register(some: Sequence[str], transaction: Transaction) -> None:
        stored = await METRICS.list(transaction)  # so it conflicts with every other new metric
        if new := len(named.keys() - stored.keys()):
            _check_room(api, namespace, stored, new)
        for name in some:
            if (record := _merged(stored.get(name), named[name])) != stored.get(name):
                transaction.put(series_key(name), record.pack())

    for some in _in_parts(due):
        async with api.local(_registering):
            await transact(api.journal, partial(register, some), f"metrics of {namespace}")


def _registering(_api: Api) -> trio.Lock:
    return trio.Lock()


def _check_room(api: Api, namespace: str, stored: Mapping[str, StoredMetric], new: int) -> None:
    team = api.teams.owner(namespace)
    held = Tally((api.teams.owner(each.metric.namespace), Usage(1)) for each in stored.values())
    if len(stored) + new > METRICS_MAX:
        why = f"There can be at most {METRICS_MAX} metrics, and there are {len(stored)}"
    elif not held.admits(team, Usage(new), Usage(METRICS_MAX)):
        why = f"Team {team} has used its share of the {METRICS_MAX} metrics: {SHARE_RULE}"
    else:
        return
    raise ApiError("LimitExceeded", f"{why}. Each set of dimensions makes a metric of its own.")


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
    """For ``change``: buckets are read from the journal, so there is no copy to wait for."""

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
        buckets = (readable(Buckets, record.value) if record else None) or Buckets()
        puts.append(Put(key, chunk.plus(buckets, points).pack()))
        expect.append((key, record.mod if record else 0))
    return Offer(tuple(puts), expect=tuple(expect), label="put metric data"), None


def _in_parts(items: Sequence[T]) -> Iterator[Sequence[T]]:
    return (items[first : first + KEYS_AT_ONCE] for first in range(0, len(items), KEYS_AT_ONCE))


# -- deletion and expiry ----------------------------------------------------------------


async def delete(journal: Journal, series: str, now: float) -> None:
    """Delete a metric. Its values go first, so that a later metric of its name does not show them."""
    for tier in TIERS:
        keys = [chunk.key for chunk in chunks_between(series, tier, -math.inf, math.inf, now)]
        records = (await journal.get_many(keys)).records
        if deletes := tuple(Delete(key) for key, record in zip(keys, records, strict=True) if record):
            await journal.offer(Offer(deletes, label="delete metric values"))
    await METRICS.delete(journal, series, label="delete metric")


class ExpiredBuckets(Scan):
    name = "metric-buckets"

    def __init__(self) -> None:
        super().__init__(POINTS, SWEEP_S)

    def end(self, now: float) -> bytes:
        return first_key_after(now)

    def expire(self, page: Page, now: float) -> Mapping[bytes, Offer]:
        first, last = page[0][0], page[-1][0]
        return {first: Offer((DeleteRange(first, last + b"\0"),), label="metric values expired")}


class ExpiredMetrics(Scan):
    name = "metrics"

    def __init__(self) -> None:
        super().__init__(SERIES, RENEW_S)

    def expire(self, page: Page, now: float) -> Mapping[bytes, Offer]:
        stored = ((key, record.mod, readable(StoredMetric, record.value)) for key, record in page)
        old = tuple((key, revision) for key, revision, metric in stored if metric and metric.has_expired(now))
        deletes = tuple(Delete(key) for key, _ in old)
        return {old[0][0]: Offer(deletes, expect=old, label="metrics expired")} if old else {}
