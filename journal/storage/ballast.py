"""A file that only takes up space, so that a node has some to give itself when the disk is full.

LevelDB cannot open a folder, nor free any space, without writing. A reserve that is merely left free can be
taken by any other program on the same file system; this one cannot. It holds no data and may be deleted.
"""

from __future__ import annotations

import os
import shutil
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

NAME: Final = "BALLAST"
"""No name of LevelDB's own: it leaves the file alone."""
PIECE_BYTES: Final = 1024 * 1024
"""Allocated in one call. On a file system without fallocate, libc visits every block, which takes seconds."""
PROBE_BYTES: Final = 128 * 1024
PROBE_S: Final = 0.5


class Ballast:
    """The ballast of one folder. Nothing here raises: a node works without one. Any thread may call it."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / NAME
        self._lock = threading.Lock()
        self.target_bytes = 0
        """The size that ``grow`` works towards; 0 if there is nothing to do."""

    @property
    def size(self) -> int:
        """What it takes on the disk: a copy of the folder may have made it sparse."""
        try:
            stat = self._path.stat()
        except OSError:
            return 0
        return min(stat.st_size, stat.st_blocks * 512)

    def resize(self, size: int) -> None:
        """Take or give back space, as far as the disk allows."""
        with self._lock:
            self.target_bytes = 0
            self._resize(size)

    def shrink(self, size: int) -> None:
        """Give back what exceeds ``size``. Takes nothing, even if another thread has just given back more."""
        with self._lock:
            self.target_bytes = 0
            self._resize(min(size, self.size))

    def grow(self) -> None:
        """Take one more piece of ``target_bytes``. Gives up the target if the disk allows no more."""
        with self._lock:
            had, target = self.size, self.target_bytes
            if had < target:
                self._resize(min(target, had + PIECE_BYTES))
            if not had < self.size < target:
                self.target_bytes = 0

    def _resize(self, size: int) -> None:
        had = self.size
        if size == had:
            return
        with suppress(OSError):
            file = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o644)
            try:
                has_holes = os.fstat(file).st_size > had
                os.ftruncate(file, min(size, had))
                if size > had:
                    for offset in range(0 if has_holes else had, size, PIECE_BYTES):
                        os.posix_fallocate(file, offset, min(PIECE_BYTES, size - offset))
            finally:
                os.close(file)

    def give_half(self) -> bool:
        """Release half of what is left, or the last of it. Returns as ``release`` does."""
        had = self.size
        return self.release(had // 2 if had > PIECE_BYTES else had)

    def release(self, count: int) -> bool:
        """Release ``count`` bytes for the node's own use. Blocks for ``PROBE_S``.

        False: nothing is left, or another program is still filling the disk and would take them.
        """
        had = self.size
        if not had or self._is_disk_filling():
            return False
        self.shrink(max(0, had - count))
        return self.size < had

    def _is_disk_filling(self) -> bool:
        """Whether other programs take most of the free space within ``PROBE_S``.

        On a full disk a writer shows only when it is given something, so a little is released first.
        """
        try:
            before, free = self._own_and_free_bytes(), shutil.disk_usage(self._path).free
            self.shrink(max(0, self.size - max(0, PROBE_BYTES - free)))
            time.sleep(PROBE_S)
            return 2 * (before - self._own_and_free_bytes()) > max(free, PROBE_BYTES)
        except OSError:
            return False

    def _own_and_free_bytes(self) -> int:
        """Return the part of the disk that other programs do not use, root's reserve included."""
        usage, blocks = shutil.disk_usage(self._path), 0
        for file in self._path.parent.iterdir():
            with suppress(FileNotFoundError):
                blocks += file.stat().st_blocks
        return usage.total - usage.used + blocks * 512

    def is_probe_free(self) -> bool:
        """Whether so much is free that ``release`` need not spend ballast to see if the disk is filling."""
        with suppress(OSError):
            return not self.size or shutil.disk_usage(self._path).free >= PROBE_BYTES
        return True
