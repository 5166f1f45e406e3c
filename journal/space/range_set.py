"""A set of key ranges, used to track which parts of an offer's ranges have been scanned. PURE.

One offer can contain hundreds of overlapping ranges. Tracking them lets each key be examined only once.
"""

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


def between(
    keys: Sequence[bytes], start: bytes, end: bytes, keys_max: int | None = None, reverse: bool = False
) -> list[bytes]:
    """Return those of the sorted ``keys`` that are in the range, or the first ``keys_max`` of them. With
    ``reverse`` it is the last ``keys_max``, still in ascending order."""
    low = bisect_left(keys, start)
    high = bisect_left(keys, end) if end else len(keys)
    if keys_max is not None and high - low > keys_max:
        low, high = (high - keys_max, high) if reverse else (low, low + keys_max)
    return list(keys[low:high])


def resume_at(key: bytes, reverse: bool) -> bytes:
    """Return the bound with which a scan reads ``key`` next: its start, or with ``reverse`` its end."""
    # A sentinel (``live``) is as long as a bound may be. It is no key, so the scan can leave it out.
    return key + b"\0" if reverse and len(key) <= KEY_BYTES_MAX else key


def part_of(start: bytes, end: bytes, following: bytes | None, reverse: bool) -> tuple[bytes, bytes]:
    """Return the part of a range that a scan has covered when it continues at ``following``."""
    return (following or start, end) if reverse else (start, following or end)
