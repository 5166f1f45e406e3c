"""A file that only takes up space, so that a node has some to give itself when the disk is full.

LevelDB cannot open a folder, nor free any space, without writing. A reserve that is merely left free can be
taken by any other program on the same file system; this one cannot. It holds no data and may be deleted.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

NAME: Final = "BALLAST"
"""No name of LevelDB's own: it leaves the file alone."""
PIECE_BYTES: Final = 1024 * 1024
"""Allocated in one call. On a file system without fallocate, libc visits every block, which takes seconds."""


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
        """Give back half of what is left, or the last of it. False: nothing was left."""
        had = self.size
        self.resize(had // 2 if had > 1024 * 1024 else 0)
        return self.size < had
