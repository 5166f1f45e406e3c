"""Decides whether a measured series levels off. PURE.

The first third of a run is warm-up. A series levels off if the median of the last third is no higher than
the 90th percentile of the middle third, plus a small allowance. That accepts a sawtooth, such as a write
buffer that fills and is flushed, and rejects a steady climb. A sawtooth whose peaks keep rising is
rejected, too.
"""

from collections.abc import Sequence
from typing import NamedTuple

MIB = 1024 * 1024
SAMPLES_MIN = 15
PEAK_GROWTH_MAX = 1.25
"""The 90th percentile of the last third, relative to that of an earlier one."""


class Quantity(NamedTuple):
    name: str
    unit: str
    scale: int
    """Measured values per ``unit``."""
    allowance: float
    """Growth from one third of the run to the next that counts as noise."""

    def show(self, value: float) -> str:
        return f"{value / self.scale:,.{1 if self.unit else 0}f} {self.unit}".rstrip()


DISK = Quantity("disk", "MiB", MIB, MIB // 2)
MEMORY = Quantity("memory", "MiB", MIB, 2 * MIB)
OPEN_FILES = Quantity("open files", "", 1, 2)
RECORDS = Quantity("records", "", 1, 10)
RECORD_BYTES = Quantity("size of the records", "KiB", 1024, 32 * 1024)


class Series(NamedTuple):
    """One quantity of one process, sampled at regular intervals."""

    quantity: Quantity
    process: str
    points: Sequence[tuple[float, int]]
    """(seconds since the start, value)"""


def growth(series: Series) -> str:
    """Return how a series fails to level off; an empty string if it does level off."""
    quantity, values = series.quantity, [value for _, value in series.points]
    name = f"{series.process}, {quantity.name}"
    if len(values) < SAMPLES_MIN:
        return f"{name}: {len(values)} samples are too few; {SAMPLES_MIN} are needed"
    third = len(values) // 3
    before, after = _percentile(values[-2 * third : -third], 0.9), _percentile(values[-third:], 0.5)
    if after > before + quantity.allowance:
        return f"{name}: still growing, from {quantity.show(before)} to {quantity.show(after)}"
    before, after = max(before, _percentile(values[:third], 0.9)), _percentile(values[-third:], 0.9)
    if after > PEAK_GROWTH_MAX * before + quantity.allowance:
        return f"{name}: its peaks are still growing, from {quantity.show(before)} to {quantity.show(after)}"
    return ""


def _percentile(values: Sequence[int], fraction: float) -> int:
    return sorted(values)[int(fraction * (len(values) - 1))]
