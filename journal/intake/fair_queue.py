"""A fair queue for batches that arrive faster than the links between nodes can carry them. PURE.

Slots commit in order, so a small write cannot overtake an import once that is proposed. The backlog therefore
waits here, and only a window of it goes on. Clients take turns, and each client's batches keep their
order. As in FQ-CoDel, a small batch of a client without a backlog goes first.

The window is what was committed in the last few seconds, so that is how long a small write waits. A client's
``SendWindow`` follows the latency instead. Here that would mislead: one entry can be half of the load.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import Final, Generic, TypeVar

T = TypeVar("T")

WINDOW_S: Final = 2.5
"""Longer than a commit with syncs of 1 s, or the window could not grow there."""
WINDOW_BYTES_MIN: Final = 2 * 1024 * 1024
SMALL_BYTES: Final = 64 * 1024
OVERTAKING_BYTES_MAX: Final = 256 * 1024
"""Of small batches that may pass a full window before the backlog has its next turn."""


def backlog_share(limit: int) -> int:
    """Return how much of a node's ``limit`` a backlog may fill. The rest is for batches that overtake it."""
    return limit - limit // 16


class FairQueue(Generic[T]):
    """Batches that wait for room in the window."""

    def __init__(self) -> None:
        self.unanswered_bytes = 0
        """Of the batches that have passed. The owner subtracts each when it is answered."""
        self._commits: deque[tuple[float, int]] = deque()
        self._committed_bytes = 0
        self._backlogs: OrderedDict[bytes, deque[tuple[int, T]]] = OrderedDict()
        self._overtaking_bytes = 0

    def note_commit(self, size: int, now: float) -> None:
        self._commits.append((now, size))
        self._committed_bytes += size
        while self._commits[0][0] < now - WINDOW_S:
            self._committed_bytes -= self._commits.popleft()[1]

    @property
    def _has_room(self) -> bool:
        return self.unanswered_bytes < WINDOW_BYTES_MIN or self.unanswered_bytes <= self._committed_bytes

    @property
    def _is_congested(self) -> bool:
        return bool(self._backlogs) or not self._has_room

    def must_wait(self, client: bytes, size: int) -> bool:
        return self._is_congested and (
            size > SMALL_BYTES
            or client in self._backlogs
            or self._overtaking_bytes + size > OVERTAKING_BYTES_MAX
        )

    def let_pass(self, size: int) -> None:
        """Count a batch that does not wait."""
        self._overtaking_bytes = self._overtaking_bytes + size if self._is_congested else 0
        self.unanswered_bytes += size

    def add(self, client: bytes, size: int, batch: T) -> None:
        self._backlogs.setdefault(client, deque()).append((size, batch))

    def take(self, *, everything: bool = False) -> list[T]:
        """Return the batches for which the window has room now."""
        batches = []
        while self._backlogs and (everything or self._has_room):
            client, backlog = self._backlogs.popitem(last=False)
            size, batch = backlog.popleft()
            if backlog:
                self._backlogs[client] = backlog
            self._overtaking_bytes = 0
            self.unanswered_bytes += size
            batches.append(batch)
        return batches
