"""Buffer and reserve sizes as functions of the disk's capacity. PURE.

The largest sizes suit a disk of several gigabytes. They would fill a smaller disk, so they scale down.
"""

from dataclasses import replace
from typing import Final

from journal.limits import Limits

MIB: Final = 1024 * 1024

WRITE_BUFFER_BYTES_MAX: Final = 32 * MIB
WRITE_BUFFER_BYTES_LEAST: Final = MIB // 4
BALLAST_STEP_BYTES: Final = 4 * MIB
TABLE_BYTES_MAX, TABLE_BYTES_LEAST = 2 * MIB, MIB
"""LevelDB's default and minimum table sizes."""
SMALL_DISK_BYTES: Final = 1024 * MIB
STEP_TABLES_MAX: Final = 25
"""LevelDB expands a compaction below level 0 to at most this many tables."""


def write_buffer_bytes_max(capacity: int) -> int:
    return max(WRITE_BUFFER_BYTES_LEAST, min(WRITE_BUFFER_BYTES_MAX, capacity // 128))


def table_bytes(capacity: int) -> int:
    """Return the size of LevelDB's tables below level 0."""
    return TABLE_BYTES_LEAST if capacity < SMALL_DISK_BYTES else TABLE_BYTES_MAX


def step_bytes(capacity: int) -> int:
    """Return the most bytes that one LevelDB compaction below level 0 writes."""
    return STEP_TABLES_MAX * table_bytes(capacity)


def top_bytes_max(capacity: int) -> int:
    """Return the usual size of LevelDB's levels 0 and 1: four write buffers + 10 MiB + 2 MiB for rounding."""
    return 4 * write_buffer_bytes_max(capacity) + 12 * MIB


def merge_bytes(capacity: int) -> int:
    """Return the free space that a LevelDB compaction needs, since it deletes its inputs only at the end.

    LevelDB throttles writes at eight level-0 tables, each the size of a write buffer; level 1 adds to that.
    The result exceeds ``step_bytes`` on any disk of 80 MiB or more.
    """
    return min(8 * write_buffer_bytes_max(capacity) + 30 * MIB, capacity // 3)


def manifest_bytes_max(capacity: int) -> int:
    """Return the size limit of LevelDB's manifest, which lists every table written. Reopening shrinks it."""
    return min(capacity // 32, 256 * MIB)


def ballast_bytes(capacity: int, folder_bytes: int) -> int:
    """Return how much space to reserve in a file (``ballast``) to open and compact LevelDB on a full disk.

    In the steady state there are fewer than four level-0 tables and 10 MiB of level 1. Level 1 does not scale
    with the disk, so a very small disk reserves a larger fraction.
    """
    steps = 2 + 2 * folder_bytes // BALLAST_STEP_BYTES
    part = max(capacity // 8, min(capacity // 7, 14 * MIB))
    return min(steps * BALLAST_STEP_BYTES, 5 * write_buffer_bytes_max(capacity) + 20 * MIB, part)


def next_ballast_bytes(size: int, *, wanted: int, free: int, reserve: int) -> int:
    """Return the next size of the file that reserves disk space (``ballast``), which now has ``size`` bytes.

    If other programs have filled the disk, it shrinks gradually, but never below half of ``wanted``. They
    could take that space too, and then the database could not be reopened.
    """
    least_free = wanted // 4
    if size > wanted:
        return wanted
    if free < least_free:
        return min(size, max(wanted // 2, size - (least_free - free)))
    return min(wanted, size + max(0, free - max(reserve // 2, 2 * least_free)))


def low_bytes(reserve: int) -> int:
    """Return the free space below which a node frees all it can, before it reaches its ``reserve``."""
    return reserve + reserve // 2


def free_bytes_needed(capacity: int, limits: Limits | None = None) -> int:
    """Return the bytes that other programs must leave free on a node's file system of ``capacity`` bytes.
    With less, the node compacts its history. With less than two thirds, it treats the disk as full."""
    return low_bytes(scaled_limits(limits or Limits(), capacity).disk_reserve_bytes)


def scaled_limits(limits: Limits, capacity: int) -> Limits:
    """Return ``limits`` scaled to a disk of ``capacity`` bytes."""
    return replace(
        limits,
        disk_reserve_bytes=max(limits.disk_reserve_bytes, merge_bytes(capacity)),
        log_bytes_retained=min(limits.log_bytes_retained, max(1, capacity // 40)),
        log_reach_bytes=min(limits.log_reach_bytes, max(1, capacity // 160)),
        late_bytes=min(limits.late_bytes, max(1, capacity // 160)),
    )
