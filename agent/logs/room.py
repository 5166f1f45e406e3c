"""How much of its disk a log store may take, unless its operator has set a size."""

import os
from contextlib import suppress
from pathlib import Path

from agent.decide.disk import BYTES, INODES, MIB, lines_of

GRACE_BYTES = 16 * MIB
"""What a store may still grow by on a disk that others have filled."""


class StoreFull(OSError):
    """Lines were refused, because storing them would displace others."""


class Allowance:
    """A store grows while it leaves as much spare room as it takes, and never shrinks for other writers.

    So it stays away from the journal's reserve, and a task that fills the disk costs nobody their logs.
    """

    def __init__(self, size: int) -> None:
        self._granted = size

    def bytes_max(self, size: int, spare: int) -> int:
        half = (size + spare) // 2
        self._granted = size if size <= half else min(self._granted, size)
        return max(half, self._granted + GRACE_BYTES)


def spare_bytes(directory: Path) -> int:
    """Return the free bytes beyond those that the agent wants. The directory need not exist yet."""
    for path in (directory, *directory.absolute().parents):
        with suppress(FileNotFoundError):
            disk = os.statvfs(path)
            if disk.f_favail < lines_of(INODES, disk.f_files).low:
                return 0
            return disk.f_bavail * disk.f_frsize - lines_of(BYTES, disk.f_blocks * disk.f_frsize).low
    return 0
