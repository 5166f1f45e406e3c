"""The sizes of the files in LevelDB's directory, at a cost that does not grow with their number.

A node measures its directory every second, and each gigabyte of history is 500 more tables. But a complete
table never changes, so its size is remembered, and the directory is listed only if its entries have changed.
"""

import os
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

TABLE_SUFFIX: Final = ".ldb"
SETTLED_NS: Final = 10 * 10**9
"""A table that was not modified for this long counts as complete. If its writer has only stalled, the sum
lacks the rest of that one table."""


class FolderSize:
    """Sums the sizes of a LevelDB directory's files. Its methods may block, and may run in any thread."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._tables: dict[str, int] = {}
        """The sizes of the complete tables, by name. LevelDB never uses a name twice."""
        self._table_bytes = 0
        self._others: set[str] = set()
        self._listed_mtime_ns: int | None = None

    def bytes_of(self, is_counted: Callable[[str], bool]) -> int:
        """Return the size of the files whose names ``is_counted`` accepts. The tables' sizes are summed
        in advance, so it must treat all tables alike, and is asked about their suffix instead."""
        with self._lock:
            settled_ns = time.time_ns() - SETTLED_NS
            self._list(settled_ns)
            size = self._table_bytes if is_counted(TABLE_SUFFIX) else 0
            for name in list(filter(is_counted, self._others)):
                try:
                    file = (self._path / name).stat()
                except FileNotFoundError:
                    continue  # LevelDB removed it meanwhile
                size += file.st_size
                if name.endswith(TABLE_SUFFIX) and file.st_mtime_ns < settled_ns:
                    self._others.remove(name)
                    self._tables[name] = file.st_size
                    self._table_bytes += file.st_size
            return size

    def _list(self, settled_ns: int) -> None:
        try:
            mtime_ns = self._path.stat().st_mtime_ns
            if mtime_ns == self._listed_mtime_ns:
                return
            names = set(os.listdir(self._path))  # noqa: PTH208  # names cost a tenth of paths
        except FileNotFoundError, NotADirectoryError, PermissionError:
            mtime_ns, names = settled_ns, set()  # reads and writes will report the error
        # File times are coarse: after a recent change, another may follow with the same time.
        self._listed_mtime_ns = mtime_ns if mtime_ns < settled_ns else None
        self._table_bytes -= sum(map(self._tables.pop, self._tables.keys() - names))
        self._others = names.difference(self._tables)
