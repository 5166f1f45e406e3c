"""Metric history: a day of samples, downsampled with age, in bounded memory. PURE.

A *track* is the rows of one thing, such as a task, with labels that say what it is. A row is a time and
columns; the time is the end of the interval that was sampled, so that the last 30 seconds always hold 30
seconds' worth. Rows merge as they age, each column by its own rule: sums and extremes stay exact.
"""

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import field
from typing import Final, NamedTuple

from journal.util.lazy import dataclass

DAY_S: Final = 86_400
INTERVAL_S: Final = 5
"""Between samples, unless a shorter one is chosen."""
TIERS: Final = ((1, 900), (60, 3 * 3_600), (300, DAY_S))
"""Rows are at least so many seconds apart until they are so many seconds old."""
AGE_EVERY_S: Final = 60
BYTES_MAX: Final = 32 << 20
"""Beyond it, the tracks that ended first are forgotten."""
TRACK_BYTES: Final = 1_500
"""About what a track takes besides its rows."""

Row = tuple[float, ...]
"""Its time, then its columns."""
Labels = Mapping[str, str]


class Shape:
    """The columns of a history. Those named ``*_min`` and ``*_max`` merge as such; the others add up."""

    def __init__(self, fields: Sequence[str], code: str) -> None:
        """``fields``: the time's name first. ``code``: ``struct``'s for a column."""
        self.fields = tuple(fields)
        self.packing = struct.Struct(f"<I{len(fields) - 1}{code}")
        rules: dict[str, Callable[[Sequence[float]], float]] = {"_min": min, "_max": max}
        self._rules = [rules.get(name[-4:], sum) for name in fields[1:]]

    def merged(self, time: float, rows: Sequence[Row]) -> Row:
        if len(rows) == 1:
            return (time, *rows[0][1:])
        _, *columns = zip(*rows, strict=True)
        return (time, *(rule(column) for rule, column in zip(self._rules, columns, strict=True)))

    def in_periods(self, rows: Iterable[Row], start: float, period_s: float) -> list[Row]:
        """Return one row for each period that has any, counted from ``start``."""
        periods: dict[float, list[Row]] = {}
        for row in rows:
            periods.setdefault((row[0] - start) // period_s, []).append(row)
        return [self.merged(start + number * period_s, periods[number]) for number in sorted(periods)]

    def offset(self, packed: bytearray, time: float) -> int:
        """Return where the first row begins that is not earlier than ``time``."""
        size, unpack = self.packing.size, self.packing.unpack_from
        return size * bisect_left(range(0, len(packed), size), time, key=lambda at: unpack(packed, at)[0])


def step_at(age_s: float) -> int:
    """Return how far apart rows of that age may be."""
    return next((max(step_s, INTERVAL_S) for step_s, kept_s in TIERS if age_s < kept_s), TIERS[-1][0])


class Sample(NamedTuple):
    key: str
    """Names its track."""
    labels: Labels
    row: Row


class Query(NamedTuple):
    """Which rows are wanted of a history, and how they are merged."""

    start: float
    end: float
    period_s: float
    match: Labels
    """Only tracks that have these labels."""
    by: tuple[str, ...] = ()
    """Tracks that agree in these labels are merged."""


class Found(NamedTuple):
    """A track in the answer to a query."""

    peer: str
    labels: tuple[str, ...]
    """Those that the query names in ``by``."""
    rows: list[Row]


@dataclass(slots=True)
class Track:
    labels: Labels
    tiers: list[bytearray] = field(default_factory=lambda: [bytearray() for _ in TIERS])
    """Packed rows, each in order of time; the newest are in the first tier."""
    last: float = 0
    """No row is later."""

    @property
    def bytes(self) -> int:
        return TRACK_BYTES + sum(map(len, self.tiers))


class History:
    def __init__(self, shape: Shape, bytes_max: int = BYTES_MAX) -> None:
        self.shape = shape
        self.tracks: dict[str, Track] = {}
        self.until = 0.0
        """The time of the latest round of samples."""
        self._bytes_max = bytes_max
        self._aged_at = 0.0

    def add(self, time: float, samples: Iterable[Sample]) -> None:
        """Take a round of samples. If the clock went back, what is now in the future is forgotten."""
        if time <= self.until:
            self._forget_from(time)
        self.until = time
        for key, labels, row in samples:
            track = self.tracks.get(key) or self.tracks.setdefault(key, Track(labels))
            if row[0] > track.last:
                track.tiers[0] += self.shape.packing.pack(int(row[0]), *row[1:])
                track.last = row[0]
        if abs(time - self._aged_at) >= AGE_EVERY_S:
            self._aged_at = time
            self._age(time)

    def select(self, query: Query) -> Iterator[tuple[tuple[str, ...], list[Row]]]:
        """Yield for each track that matches its labels ``by``, and its rows in periods."""
        shape, wanted = self.shape, query.match.items()
        for track in [it for it in self.tracks.values() if it.last >= query.start]:
            if wanted <= track.labels.items():
                parts = (
                    it[shape.offset(it, query.start) : shape.offset(it, query.end)] for it in track.tiers
                )
                rows = shape.packing.iter_unpack(b"".join(part for part in parts if part))
                if found := shape.in_periods(rows, query.start, query.period_s):
                    yield tuple(track.labels.get(name, "") for name in query.by), found

    def _forget_from(self, time: float) -> None:
        for track in self.tracks.values():
            if track.last >= time:
                track.last = time - 1
                for tier, (step_s, _) in zip(track.tiers, TIERS, strict=True):
                    del tier[self.shape.offset(tier, time // step_s * step_s) :]

    def _age(self, now: float) -> None:
        for key, track in list(self.tracks.items()):
            self._roll_up(track, now)
            if not any(track.tiers):
                del self.tracks[key]
        excess = sum(track.bytes for track in self.tracks.values()) - self._bytes_max
        for key in sorted(self.tracks, key=lambda key: self.tracks[key].last) if excess > 0 else ():
            if excess <= 0 or self.tracks[key].last >= now:
                break
            excess -= self.tracks.pop(key).bytes

    def _roll_up(self, track: Track, now: float) -> None:
        """Move old rows to the next tier, a whole step of it at a time."""
        packing = self.shape.packing
        for number, tier in enumerate(track.tiers):
            is_last = number + 1 == len(TIERS)
            step_s = TIERS[number if is_last else number + 1][0]
            limit = (now - TIERS[number][1]) // step_s * step_s
            if not tier or packing.unpack_from(tier)[0] >= limit:
                continue
            end = self.shape.offset(tier, limit)
            if not is_last:
                for row in self.shape.in_periods(packing.iter_unpack(tier[:end]), 0, step_s):
                    track.tiers[number + 1] += packing.pack(int(row[0]), *row[1:])
            del tier[:end]
