"""Sorted lists of key ranges that cover deleted keys, in far less memory than the keys themselves. PURE.

A range knows its newest deletion, and is kept to about ``RANGE_DELETIONS`` of them. So a reader that needs
the tombstones after some revision skips all older ones, except the few that share a range with a newer one.

The fold notes a deletion without reading a record. A key outside the ranges gets one of its own, and
neighbors are merged later. A range that fills up is cut at one of the next deleted keys, and each part is
assumed to hold half. Two ranges may share a bound. That key belongs to the second.
"""

from bisect import bisect_left
from heapq import nlargest
from itertools import pairwise
from typing import Final

from journal.storage.checksum import crc32

RANGE_DELETIONS: Final = 128

DeadRange = tuple[bytes, bytes, int, int]
"""Its first and last key, a revision that none of its deletions exceeds, and an estimate of their number."""


def add(ranges: list[DeadRange], key: bytes, revision: int, count: int) -> None:
    """Note ``count`` deletions of ``key``, the last at ``revision``. With none, only cover the key."""
    index = bisect_left(ranges, (key + b"\0",))
    if not index or ranges[index - 1][1] < key:
        ranges.insert(index, (key, key, revision, count))
    elif count:
        first, last, newest, total = ranges[index - 1]
        total += count if first < last else 0
        # The checksum picks the key at random. Otherwise queues that take turns could always have the cut
        # fall in the outer ones, and the one between them would stay in a single range.
        if total > RANGE_DELETIONS and first < key and crc32(key) % 3 == 0:
            ranges.insert(index - 1, (first, key, newest, total // 2))
            ranges[index] = key, last, max(newest, revision), total - total // 2
        else:
            ranges[index - 1] = first, last, max(newest, revision), total


def ending_at(ranges: list[DeadRange], key: bytes) -> int | None:
    """Return the index of the range that begins before ``key`` and ends with it, if there is one."""
    index = bisect_left(ranges, (key,)) - 1
    return index if index >= 0 and ranges[index][1] == key else None


def overlapping(ranges: list[DeadRange], start: bytes, end: bytes) -> list[DeadRange]:
    """Return the ranges to which a key from ``start`` up to ``end`` belongs."""
    low = bisect_left(ranges, (start + b"\0",))
    if low and ranges[low - 1][1] >= start:
        low -= 1
    return ranges[low : bisect_left(ranges, (end,)) if end else None]


def clipped(ranges: list[DeadRange], start: bytes, end: bytes) -> list[DeadRange]:
    """Return the parts of ``ranges`` from ``start`` up to ``end``."""
    return [
        (max(first, start), min(last, end or last), newest, count)
        for first, last, newest, count in overlapping(ranges, start, end)
    ]


def merged(ranges: list[DeadRange], gaps_kept: int) -> list[DeadRange]:
    """Return ``ranges`` with neighbors merged as far as ``RANGE_DELETIONS`` allows, but not across the
    ``gaps_kept`` widest gaps. Those tend to separate what is read separately, such as two queues."""
    gaps = [
        (_position(right[0]) - _position(left[1]), right[0])
        for left, right in pairwise(ranges)
        if left[3] + right[3] <= RANGE_DELETIONS
    ]
    kept = {first for _width, first in nlargest(gaps_kept, gaps)}
    result = ranges[:1]
    for following in ranges[1:]:
        first, _last, newest, count = result[-1]
        if count + following[3] > RANGE_DELETIONS or following[0] in kept:
            result.append(following)
        else:
            result[-1] = first, following[1], max(newest, following[2]), count + following[3]
    return result


def _position(key: bytes) -> int:
    return int.from_bytes(key[:64].ljust(64, b"\0"))
