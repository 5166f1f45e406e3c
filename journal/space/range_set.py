"""A set of key ranges, used to track which parts of an offer's ranges have been scanned. PURE.

One offer can contain hundreds of overlapping ranges. Tracking them lets each key be examined only once.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from journal.limits import KEY_BYTES_MAX

_TOP: Final = b"\xff" * (KEY_BYTES_MAX + 2)
"""Sorts after every key and every valid range bound."""


class RangeSet:
    """A set of half-open key ranges."""

    __slots__ = ("_bounds",)

    def __init__(self) -> None:
        self._bounds: list[bytes] = []  # start, end, start, end, ...: strictly increasing

    def parts(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes, bool]]:
        """Split a key range at this set's bounds into (start, end, whether that part is in the set)."""
        end = end or _TOP
        bounds = self._bounds
        index = bisect_right(bounds, start)
        parts: list[tuple[bytes, bytes, bool]] = []
        while start < end:
            stop = min(end, bounds[index]) if index < len(bounds) else end
            parts.append((start, stop, index % 2 == 1))
            start = stop
            index += 1
        return parts

    def has(self, key: bytes) -> bool:
        return bisect_right(self._bounds, key) % 2 == 1

    def add(self, start: bytes, end: bytes) -> None:
        """Add a range, merging it with those that it overlaps or touches."""
        end = end or _TOP
        bounds = self._bounds
        low, high = bisect_left(bounds, start), bisect_right(bounds, end)
        bounds[low:high] = ([] if low % 2 else [start]) + ([] if high % 2 else [end])


def between(keys: Sequence[bytes], start: bytes, end: bytes, keys_max: int | None = None) -> list[bytes]:
    """Return those of the sorted ``keys`` that are in the range, or the first ``keys_max`` of them."""
    low = bisect_left(keys, start)
    high = bisect_left(keys, end) if end else len(keys)
    return list(keys[low : high if keys_max is None else min(high, low + keys_max)])
