"""The ballast: a placeholder file that a node shrinks to get free space when the disk is full.

LevelDB must write in order to open a database or to free space. Another program on the same file system could
use up a reserve that is merely left free, but not this file. It holds no data and is safe to delete.
"""

import os
import shutil
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

NAME: Final = "BALLAST"
"""The ballast file's name in the data directory. LevelDB does not use this name, and ignores the file."""
PIECE_BYTES: Final = 1024 * 1024
"""Bytes allocated to the file per call. Without fallocate, libc writes each block, which can take seconds."""
PROBE_BYTES: Final = 128 * 1024
PROBE_S: Final = 0.5


class Ballast:
    """A placeholder file that reserves disk space. Thread-safe. Never raises: a node works without it."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / NAME
        self._lock = threading.Lock()
        self.target_bytes = 0
        """The file size that ``grow`` is working towards; 0 if the file is not growing."""

    @property
    def size(self) -> int:
        """The disk space allocated to the file, which copying the directory may have made sparse."""
        try:
            stat = self._path.stat()
        except OSError:
            return 0
        return min(stat.st_size, stat.st_blocks * 512)

    def resize(self, size: int) -> None:
        """Grow or shrink the file to ``size`` bytes, as far as the disk allows."""
        with self._lock:
            self.target_bytes = 0
            self._resize(size)

    def shrink(self, size: int) -> None:
        """Shrink the file to at most ``size``. Never grow it, even if another thread just shrank it more."""
        with self._lock:
            self.target_bytes = 0
            self._resize(min(size, self.size))

    def grow(self) -> None:
        """Grow the file by ``PIECE_BYTES`` towards ``target_bytes``. Give up the target on a full disk."""
        with self._lock:
            old_size, target = self.size, self.target_bytes
            if old_size < target:
                self._resize(min(target, old_size + PIECE_BYTES))
            if not old_size < self.size < target:
                self.target_bytes = 0

    def _resize(self, size: int) -> None:
        old_size = self.size
        if size == old_size:
            return
        with suppress(OSError):
            file = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o644)
            try:
                has_holes = os.fstat(file).st_size > old_size
                os.ftruncate(file, min(size, old_size))
                if size > old_size:
                    for offset in range(0 if has_holes else old_size, size, PIECE_BYTES):
                        os.posix_fallocate(file, offset, min(PIECE_BYTES, size - offset))
            finally:
                os.close(file)

    def release_half(self) -> bool:
        """Free half of the reserved space, or all of it if little is left; return whether any was freed."""
        old_size = self.size
        return self.release(old_size // 2 if old_size > PIECE_BYTES else old_size)

    def release(self, count: int) -> bool:
        """Free ``count`` bytes of the reserved space for the node's own use. Blocks for ``PROBE_S``. Return
        False if none is left, or if another program is filling the disk and would take the space."""
        old_size = self.size
        if not old_size or self._is_disk_filling():
            return False
        self.shrink(max(0, old_size - count))
        return self.size < old_size

    def _is_disk_filling(self) -> bool:
        """Return whether other programs consume most of the free space within ``PROBE_S``. On a full disk
        another writer is detectable only if it gets some space, so a little is released first."""
        try:
            before, free = self._own_and_free_bytes(), shutil.disk_usage(self._path).free
            self.shrink(max(0, self.size - max(0, PROBE_BYTES - free)))
            time.sleep(PROBE_S)
            return 2 * (before - self._own_and_free_bytes()) > max(free, PROBE_BYTES)
        except OSError:
            return False

    def _own_and_free_bytes(self) -> int:
        """Return the disk's free bytes, including root's reserve, plus the size of this data directory."""
        usage, blocks = shutil.disk_usage(self._path), 0
        for file in self._path.parent.iterdir():
            with suppress(FileNotFoundError):
                blocks += file.stat().st_blocks
        return usage.total - usage.used + blocks * 512

    def is_probe_free(self) -> bool:
        """Return whether ``release`` can detect another program filling the disk and keep the file whole."""
        with suppress(OSError):
            return not self.size or shutil.disk_usage(self._path).free >= PROBE_BYTES
        return True
