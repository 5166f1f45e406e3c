"""Storage format of users' custom metrics in the journal. PURE.

A value is added to one bucket at each resolution, so nothing has to be rolled up later. A record holds a few
consecutive buckets of one metric. Its key begins with the time at which it expires: readers compute their
keys, and the sweep looks only at what is due. So ``TIERS`` is a part of the format.

Buckets have no sketches for percentiles: scaling needs only count, sum, minimum and maximum.
"""

import hashlib
import json
import math
import struct
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from cluster.codec import Record
from cluster.measure.model import Point
from cluster.records.metrics import Metric
from journal.util.lazy import dataclass

SERIES = b"metric/series/"
POINTS = b"metric/points/"

BUCKETS = 12
"""Of one record. Each write replaces whole records, so they are small."""
PAST_S_MAX = 14 * 86_400
FUTURE_S_MAX = 2 * 3_600
RENEW_S = 3_600
"""``StoredMetric.written_at`` is renewed once it is this old."""
NO_UNIT = "None"

_BUCKET = struct.Struct("<B4d")


class Tier(NamedTuple):
    resolution_s: int
    keep_s: int

    @property
    def span_s(self) -> int:
        return self.resolution_s * BUCKETS


TIERS = (Tier(1, 600), Tier(10, 3 * 3_600), Tier(60, 26 * 3_600), Tier(3_600, 15 * 86_400))


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredMetric(Record):
    """A metric that has values."""

    metric: Metric
    unit: str = NO_UNIT
    written_at: float

    def has_expired(self, now: float) -> bool:
        """Whether all its buckets have."""
        return self.written_at + RENEW_S + FUTURE_S_MAX + TIERS[-1].span_s + TIERS[-1].keep_s <= now


@dataclass(frozen=True, slots=True, kw_only=True)
class Buckets(Record):
    packed: bytes = b""
    """For each bucket that has samples: its number as a byte; count, sum, minimum and maximum as doubles."""

    def problem(self) -> str | None:
        if len(self.packed) % _BUCKET.size or not all(
            number < BUCKETS and values[0] > 0 and all(map(math.isfinite, values))
            for number, *values in _BUCKET.iter_unpack(self.packed)
        ):
            return "packed is not a list of buckets"
        return None


class Chunk(NamedTuple):
    """Which ``Buckets``: those of a metric at one resolution, from ``start`` on."""

    series: str
    tier: Tier
    start: int

    @property
    def key(self) -> bytes:
        expires_at = self.start + self.tier.span_s + self.tier.keep_s
        return first_key_after(expires_at - 1) + f"/{self.tier.resolution_s}/{self.series}".encode()

    def points(self, buckets: Buckets) -> Iterator[Point]:
        for number, *values in _BUCKET.iter_unpack(buckets.packed):
            yield Point(self.start + number * self.tier.resolution_s, *values)

    def plus(self, buckets: Buckets, points: Iterable[Point]) -> Buckets:
        merged: dict[int, Point] = {}
        for point in (*self.points(buckets), *points):
            number = (math.floor(point.time) - self.start) // self.tier.resolution_s
            merged[number] = merged[number].plus(point) if number in merged else point
        packed = b"".join(_BUCKET.pack(number, *merged[number][1:]) for number in sorted(merged))
        return Buckets(packed=packed, extra=buckets.extra)


def series_of(metric: Metric) -> str:
    """Return the name of a metric in keys. The order of its dimensions does not matter."""
    text = json.dumps([metric.namespace, metric.name, sorted(metric.dimensions.items())])
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def series_key(series: str) -> bytes:
    return SERIES + series.encode()


def first_key_after(moment: float) -> bytes:
    """Return the key below which all buckets have expired at this moment."""
    return POINTS + b"%012d" % (math.floor(moment) + 1)


def chunks_of(series: str, time: float, now: float) -> Iterator[Chunk]:
    """Yield where a value of this time is added: at each resolution that is kept so long."""
    for tier in TIERS:
        if time >= now - tier.keep_s:
            yield Chunk(series, tier, math.floor(time) // tier.span_s * tier.span_s)


def chunks_between(series: str, tier: Tier, start: float, end: float, now: float) -> list[Chunk]:
    """Return where the values from ``start`` up to ``end`` may be."""
    first = math.floor(max(start, now - tier.keep_s)) // tier.span_s * tier.span_s
    starts = range(first, math.ceil(min(end, now + FUTURE_S_MAX + 1)), tier.span_s)
    return [Chunk(series, tier, each) for each in starts]


def tier_for(start: float, end: float, period_s: float, now: float) -> Tier:
    """Return the resolution to read: of those that reach back to ``start``, the coarsest that is exact."""
    kept = [tier for tier in TIERS if start >= now - tier.keep_s] or [TIERS[-1]]
    exact = [tier for tier in kept if not any(each % tier.resolution_s for each in (start, end, period_s))]
    return exact[-1] if exact else kept[0]
