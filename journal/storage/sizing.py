"""How a node's buffers and reserves follow from the size of its disk. PURE.

The defaults suit a disk of some gigabytes. On a smaller one they would fill it without any data, so they
shrink with it.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from journal.limits import Limits

MIB: Final = 1024 * 1024

WRITE_BUFFER_BYTES_MAX: Final = 32 * MIB
WRITE_BUFFER_BYTES_LEAST: Final = MIB // 4
BALLAST_STEP_BYTES: Final = 4 * MIB
TABLE_BYTES_MAX, TABLE_BYTES_LEAST = 2 * MIB, MIB
"""LevelDB's default, and the least that it accepts."""
SMALL_DISK_BYTES: Final = 1024 * MIB
STEP_TABLES_MAX: Final = 25
"""LevelDB widens a merge below level 0 to this many tables."""


def write_buffer_bytes_max(capacity: int) -> int:
    return max(WRITE_BUFFER_BYTES_LEAST, min(WRITE_BUFFER_BYTES_MAX, capacity // 128))


def table_bytes(capacity: int) -> int:
    """Return the size of LevelDB's tables below level 0."""
    return TABLE_BYTES_LEAST if capacity < SMALL_DISK_BYTES else TABLE_BYTES_MAX


def step_bytes(capacity: int) -> int:
    """Return the most that one merge below level 0 writes."""
    return STEP_TABLES_MAX * table_bytes(capacity)


def top_bytes_max(capacity: int) -> int:
    """Return what levels 0 and 1 take at rest: four write buffers, 10 MiB, and one more each for rounding."""
    return 4 * write_buffer_bytes_max(capacity) + 12 * MIB


def merge_bytes(capacity: int) -> int:
    """Return what LevelDB needs to merge tables: it removes its inputs only when the output is complete.

    Writes are slowed from eight tables of level 0 on, each a write buffer large; level 1 comes on top.
    That is more than ``step_bytes``, on any disk from 80 MiB.
    """
    return min(8 * write_buffer_bytes_max(capacity) + 30 * MIB, capacity // 3)


def manifest_bytes_max(capacity: int) -> int:
    """Return how large LevelDB's list of all tables that it ever wrote may grow. Opening shortens it."""
    return min(capacity // 32, 256 * MIB)


def ballast_bytes(capacity: int, folder_bytes: int) -> int:
    """Return how much to set aside for opening the folder, and merging its tables, on a disk that is full.

    At rest there are fewer than four tables of level 0, and 10 MiB of level 1. Those do not shrink with the
    disk, so a very small one gives a larger part.
    """
    steps = 2 + 2 * folder_bytes // BALLAST_STEP_BYTES
    part = max(capacity // 8, min(capacity // 7, 14 * MIB))
    return min(steps * BALLAST_STEP_BYTES, 5 * write_buffer_bytes_max(capacity) + 20 * MIB, part)


def next_ballast_bytes(size: int, *, wanted: int, free: int, reserve: int) -> int:
    """Return the size that a ballast of ``size`` should have now.

    Where others have used up the disk, it gives up a little at a time, and never its second half: whoever
    filled the disk may take that too, and the folder could not be opened again.
    """
    least_free = wanted // 4
    if size > wanted:
        return wanted
    if free < least_free:
        return min(size, max(wanted // 2, size - (least_free - free)))
    return min(wanted, size + max(0, free - max(reserve // 2, 2 * least_free)))


def low_bytes(reserve: int) -> int:
    """Return the free space below which a node gives up all that it can, so as not to become full."""
    return reserve + reserve // 2


def free_bytes_needed(capacity: int, limits: Limits | None = None) -> int:
    """Return what other programs must leave free on a node's file system of ``capacity`` bytes.

    With less, the node gives up history; with less than two thirds of it, the node is full.
    """
    return low_bytes(fitted(limits or Limits(), capacity).disk_reserve_bytes)


def fitted(limits: Limits, capacity: int) -> Limits:
    """Return ``limits`` for a disk of ``capacity`` bytes."""
    return replace(
        limits,
        disk_reserve_bytes=max(limits.disk_reserve_bytes, merge_bytes(capacity)),
        log_bytes_retained=min(limits.log_bytes_retained, max(1, capacity // 40)),
        log_reach_bytes=min(limits.log_reach_bytes, max(1, capacity // 160)),
        late_bytes=min(limits.late_bytes, max(1, capacity // 160)),
    )
