"""Metric data points, series, and the interface of a metric source. PURE."""

from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from cluster.records.metrics import Metric

STATISTICS: Final = ("Average", "Sum", "Minimum", "Maximum", "SampleCount")


class Point(NamedTuple):
    """The samples of one period. There is at least one: a period without data has no point."""

    time: float
    """When the period begins, in seconds since the epoch."""
    samples: float
    sum: float
    minimum: float
    maximum: float

    @classmethod
    def of(cls, time: float, value: float) -> Point:
        return cls(time, 1, value, value, value)

    @property
    def average(self) -> float:
        return self.sum / self.samples

    def statistic(self, name: str) -> float:
        """Return one of ``STATISTICS``."""
        return (self.average, self.sum, self.minimum, self.maximum, self.samples)[STATISTICS.index(name)]

    def plus(self, other: Point) -> Point:
        """Return the samples of both, at this one's time."""
        least, most = min(self.minimum, other.minimum), max(self.maximum, other.maximum)
        return Point(self.time, self.samples + other.samples, self.sum + other.sum, least, most)


class Series(NamedTuple):
    points: Sequence[Point] = ()
    """The oldest first."""
    complete: bool = True
    """False: somebody who should have answered did not, so points may be missing or too low."""
    unit: str = ""
    """CloudWatch's name for it, such as ``Percent``."""


def in_periods(points: Iterable[Point], start: float, end: float, period_s: float) -> list[Point]:
    """Return the points from ``start`` up to ``end``, merged into periods that are counted from ``start``."""
    merged: dict[int, Point] = {}
    for point in points:
        if start <= point.time < end:
            number = int((point.time - start) // period_s)
            known = merged.get(number)
            merged[number] = known.plus(point) if known else point._replace(time=start + number * period_s)
    return [merged[number] for number in sorted(merged)]


def by_minutes(points: Iterable[Point], interval_s: float) -> list[Point]:
    """Return periods that were sampled every ``interval_s`` with one sample a minute, and at least one.

    AWS reports levels once a minute, and recipes take the ``Sum`` of a minute for the level.
    """
    counted = ((point, max(1, round(point.samples * interval_s / 60))) for point in points)
    return [point._replace(samples=minutes, sum=point.average * minutes) for point, minutes in counted]


class Source(Protocol):
    """Knows the metrics of some namespaces."""

    @property
    def namespaces(self) -> Collection[str]:
        """Empty: all that no other source has."""

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series:
        """Return a metric as ``in_periods`` cuts it. One that does not exist has no points."""

    async def listed(self) -> Iterable[Metric]:
        """Return the metrics that exist."""
