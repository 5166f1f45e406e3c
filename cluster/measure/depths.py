"""History of a message queue's depth, as sampled by one process. PURE.

Samples stay in memory, so that an idle queue writes nothing to the journal.
"""

import math
from typing import NamedTuple

from cluster.measure.history import INTERVAL_S, History, Query, Sample, Shape
from cluster.measure.model import Point, by_minutes, in_periods
from cluster.messages.backlog import Backlog, Counts

SAMPLE_S = INTERVAL_S
CARRIED_S_MAX = 900
"""Of a longer time between two notes, only this much gets samples."""

VISIBLE = "ApproximateNumberOfMessagesVisible"
AGE = "ApproximateAgeOfOldestMessage"
COUNTS = (VISIBLE, "ApproximateNumberOfMessagesNotVisible", "ApproximateNumberOfMessagesDelayed")
NAMES = (*COUNTS, AGE)
_SHAPE = Shape(["time", "samples", *(name + part for name in NAMES for part in ("", "_min", "_max"))], "f")


class Depth(NamedTuple):
    counts: Counts
    oldest_sent_at: float | None

    @classmethod
    def of(cls, backlog: Backlog, now: float) -> Depth:
        oldest = next(backlog.sent_before(math.inf), None)
        return cls(backlog.counts(now), oldest.envelope.sent_at if oldest else None)

    def value(self, name: str, time: float) -> float:
        if name == AGE:
            return 0 if self.oldest_sent_at is None else max(0, round(time - self.oldest_sent_at))
        return self.counts[COUNTS.index(name)]


class Depths:
    """A depth holds until the next one is noted, however often or seldom that is."""

    def __init__(self) -> None:
        self._history = History(_SHAPE)
        self._latest: tuple[float, Depth] | None = None

    def note(self, depth: Depth, now: float) -> None:
        since, held = self._latest or (now, depth)
        self._latest = now, depth
        first = math.ceil(max(since, now - CARRIED_S_MAX) / SAMPLE_S) * SAMPLE_S
        for time in range(first, math.ceil(now), SAMPLE_S):
            columns = (value for name in NAMES for value in [held.value(name, time)] * 3)
            self._history.add(time, [Sample("", {}, (time, 1, *columns))])

    def points(self, name: str, start: float, end: float, period_s: float, now: float) -> list[Point]:
        """Return a metric, after ``note`` at ``now``. A time that has just ended includes the present."""
        assert self._latest is not None
        has_present = start < end and start <= now < end + SAMPLE_S
        query = Query(math.ceil(start), min(end, now - SAMPLE_S if has_present else now), 1, {})
        column = _SHAPE.fields.index(name)
        rows = (row for _, rows in self._history.select(query) for row in rows)
        samples = [Point._make(row[:2] + row[column : column + 3]) for row in rows]
        if has_present:
            latest = min(now, end - 0.001)
            samples.append(Point.of(max(start, latest), self._latest[1].value(name, now)))
        return by_minutes(in_periods(samples, start, end, period_s), SAMPLE_S)
