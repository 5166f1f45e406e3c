"""How many messages a queue has held, as one process has seen it. PURE."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from cluster.measure.model import Point, in_periods
from cluster.messages.backlog import Backlog, Counts

SAMPLE_S = 5
CHANGES_MAX = 720
"""Of one queue: an hour of a busy one."""
KEEP_S = 86_400

VISIBLE = "ApproximateNumberOfMessagesVisible"
AGE = "ApproximateAgeOfOldestMessage"
COUNTS = (VISIBLE, "ApproximateNumberOfMessagesNotVisible", "ApproximateNumberOfMessagesDelayed")
NAMES = (*COUNTS, AGE)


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
    """Only changes are kept, so a quiet queue costs nothing."""

    def __init__(self) -> None:
        self._changes: deque[tuple[float, Depth]] = deque(maxlen=CHANGES_MAX)

    def note(self, depth: Depth, now: float) -> None:
        changes = self._changes
        while changes and changes[-1][0] // SAMPLE_S >= now // SAMPLE_S and len(changes) > 1:
            changes.pop()  # one entry for each interval, however often it is read; or the clock went back
        if not changes or changes[-1][1] != depth:
            changes.append((now, depth))

    def points(self, name: str, start: float, end: float, period_s: float, now: float) -> list[Point]:
        """Return a metric, after ``note`` at ``now``. A time that has only just ended includes the present.

        SQS reports once a minute, and recipes take the ``Sum`` of a minute for the number of messages. So a
        period counts as one sample for each minute, and at least as one.
        """
        has_present = start < end and start <= now < end + SAMPLE_S
        until = min(end, now - SAMPLE_S if has_present else now)
        samples = list(self._samples(name, max(start, now - KEEP_S), until, now))
        if has_present:
            latest = min(now, end - 0.001)
            samples.append(Point.of(max(start, latest), self._changes[-1][1].value(name, now)))
        points = []
        for point in in_periods(samples, start, end, period_s):
            minutes = max(1, round(point.samples * SAMPLE_S / 60))
            points.append(point._replace(samples=minutes, sum=point.average * minutes))
        return points

    def _samples(self, name: str, start: float, end: float, now: float) -> Iterator[Point]:
        for (since, depth), (until, _) in pairwise([*self._changes, (now, self._changes[-1][1])]):
            first = math.ceil(max(since, start) / SAMPLE_S) * SAMPLE_S
            for time in range(first, math.ceil(min(until, end)), SAMPLE_S):
                yield Point.of(time, depth.value(name, time))
