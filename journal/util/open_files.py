"""The process's open file limit, and the share of it that incoming connections may use.

Every connection is an open file. A process that lets clients take all of them cannot open a table, a log or a
connection to a peer. So a part of the limit is reserved for the process itself, and each listener gets a
fixed share of the rest. The shares of one process add up to no more than 1 (docs/reference/operations.md).
"""

import resource
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress

lazy from structlog.typing import FilteringBoundLogger

OPEN_FILES_WANTED = 65_536
"""The soft limit of open files is raised to this, enough for every listener's default connection limit."""
RESERVE_FILES_MIN = 64
EVICTION_SCAN_MAX = 256
"""Connections examined in one search for an idle one. The next search continues after them."""


def raise_limit(log: FilteringBoundLogger) -> None:
    """Raise the soft limit of open files, often 1,024, as the hard limit allows; log it if it stays low."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES_WANTED if hard == resource.RLIM_INFINITY else min(OPEN_FILES_WANTED, hard)
    if 0 <= soft < wanted:
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    if (files := limit()) < OPEN_FILES_WANTED // 8:
        log.info("open_files.limited", limit=files, wanted=OPEN_FILES_WANTED, connections=budget(files))


def limit() -> int:
    """Return how many files the process may have open now."""
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return soft if soft >= 0 else 2**31


def budget(files: int) -> int:
    """Return how many incoming connections a process may have in all, given its limit of open files."""
    return files - max(files // 4, min(RESERVE_FILES_MIN, files // 2))


def allowed(configured: int, share: float) -> int:
    """Return the ``configured`` connection limit, capped at ``share`` of the files left for connections."""
    return min(configured, max(2, int(budget(limit()) * share)))


class ConnectionPool[C]:
    """A bounded set of connections. When it is full, a new one evicts the longest idle."""

    def __init__(
        self,
        capacity: Callable[[], int],
        close: Callable[[C], None],
        is_idle: Callable[[C], bool] = lambda _connection: True,
    ) -> None:
        """``close`` must release the connection's file without waiting for its client."""
        self.capacity = capacity
        self._close = close
        self._is_idle = is_idle
        self._members: OrderedDict[C, None] = OrderedDict()

    def __len__(self) -> int:
        return len(self._members)

    def __contains__(self, connection: object) -> bool:
        return connection in self._members

    @property
    def is_full(self) -> bool:
        return len(self._members) >= self.capacity()

    def admit(self, connection: C) -> bool:
        """Add a connection, evicting an idle one if the pool is full. Return False if none was found idle."""
        if self.is_full and not self._evict():
            return False
        self._members[connection] = None
        return True

    def touch(self, connection: C) -> None:
        """Mark a connection as the most recently used, if it is in the pool."""
        if connection in self._members:
            self._members.move_to_end(connection)

    def discard(self, connection: C) -> None:
        self._members.pop(connection, None)

    def _evict(self) -> bool:
        for _ in range(min(len(self._members), EVICTION_SCAN_MAX)):
            oldest = next(iter(self._members))
            if self._is_idle(oldest):
                del self._members[oldest]
                self._close(oldest)
                return True
            self._members.move_to_end(oldest)
        return False
