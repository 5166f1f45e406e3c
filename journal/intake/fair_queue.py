"""A fair queue for batches that arrive faster than the links between nodes can carry them. PURE.

Slots commit in order, so a small write cannot overtake an import once that is proposed. The backlog therefore
waits here, and only a window of it is admitted. Clients get equal numbers of bytes, as in weighted fair
queueing, and each client's batches keep their order. As in FQ-CoDel, a small batch of a client without a
backlog does not wait at all.

The window is the number of bytes committed in the last few seconds, which bounds a small write's wait. A
client's ``SendWindow`` tracks latency instead. Here that would mislead: one entry can be half of the load.
"""

import heapq
import itertools
from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

WINDOW_S: Final = 2.5
"""The congestion window is the bytes committed in this many recent seconds. This must exceed the commit
latency with 1 s fsyncs, or the window could not grow on such disks."""
WINDOW_BYTES_MIN: Final = 2 * 1024 * 1024
DISK_BOUND_WINDOW_BYTES: Final = 16 * 1024 * 1024
"""The congestion window while only fsyncs delay commits. On slow disks it would otherwise grow too slowly."""
SYNC_S_MAX: Final = 1.05
"""Cap on the fsync time in ``is_disk_bound_commit``: a longer one could hide the delay of a slow link."""
SMALL_BYTES: Final = 64 * 1024
OVERTAKING_BYTES_MAX: Final = 256 * 1024
"""Bytes of small batches that may bypass the fair queue before a queued batch is admitted again."""


def backlog_share(limit: int) -> int:
    """Return the part of ``limit`` that fair-queued batches may use; the rest is for small ones."""
    return limit - limit // 16


def is_disk_bound_commit(commit_s: float, sync_s: float, syncs: int = 2) -> bool:
    """Return whether a commit's latency is explained by its own fsync and one already in progress."""
    return commit_s <= (syncs + 0.1) * min(sync_s, SYNC_S_MAX)


class _Waiting[T](NamedTuple):
    finish: float
    """The batch's virtual finish time, as in weighted fair queueing."""
    number: int
    client: bytes
    size: int
    batch: T


class FairQueue[T]:
    """Client batches held back while too many bytes are unanswered, and released fairly among clients."""

    def __init__(self) -> None:
        self.unanswered_bytes = 0
        """Size of the admitted batches. The owner subtracts each batch when it is answered."""
        self._commits: deque[tuple[float, int]] = deque()
        self._committed_bytes = 0
        self._late_at = -inf
        self._window_bytes = WINDOW_BYTES_MIN
        self._heap: list[_Waiting[T]] = []
        self._numbers = itertools.count()
        self._virtual_time = 0.0
        self._last: dict[bytes, _Waiting[T]] = {}
        """The last queued batch of each client that has any queued."""
        self._overtaking_bytes = 0

    def note_commit(self, size: int, now: float, *, was_disk_bound: bool = False) -> None:
        self._commits.append((now, size))
        self._committed_bytes += size
        while self._commits[0][0] < now - WINDOW_S:
            self._committed_bytes -= self._commits.popleft()[1]
        if not was_disk_bound:
            self._late_at = now
        is_disk_bound = self._late_at < now - WINDOW_S and self._committed_bytes >= WINDOW_BYTES_MIN
        least_bytes = DISK_BOUND_WINDOW_BYTES if is_disk_bound else WINDOW_BYTES_MIN
        self._window_bytes = max(least_bytes, self._committed_bytes + 1)

    @property
    def _has_room(self) -> bool:
        return self.unanswered_bytes < self._window_bytes

    @property
    def _is_congested(self) -> bool:
        return bool(self._heap) or not self._has_room

    def must_wait(self, client: bytes, size: int) -> bool:
        return self._is_congested and (
            size > SMALL_BYTES or client in self._last or self._overtaking_bytes + size > OVERTAKING_BYTES_MAX
        )

    def note_bypass(self, size: int) -> None:
        """Count a batch that is admitted without being queued."""
        self._overtaking_bytes = self._overtaking_bytes + size if self._is_congested else 0
        self.unanswered_bytes += size

    def add(self, client: bytes, size: int, batch: T) -> None:
        start = self._last[client].finish if client in self._last else self._virtual_time
        self._last[client] = waiting = _Waiting(start + size, next(self._numbers), client, size, batch)
        heapq.heappush(self._heap, waiting)

    def take(self) -> list[T]:
        """Dequeue batches in fair order while the unanswered bytes are below the congestion window."""
        batches = []
        while self._heap and self._has_room:
            waiting = heapq.heappop(self._heap)
            # Virtual time must advance with every batch, or a stream of new clients could starve a large one.
            share = waiting.size / (len(self._heap) + 1)
            self._virtual_time = max(self._virtual_time + share, waiting.finish - waiting.size)
            self._overtaking_bytes = 0
            batches.append(self._release(waiting))
        return batches

    def take_all(self, is_wanted: Callable[[T], bool] = lambda _batch: True) -> list[T]:
        """Dequeue all wanted batches, even under congestion. They must be the oldest of their clients."""
        selected = sorted(waiting for waiting in self._heap if is_wanted(waiting.batch))
        if selected:
            self._heap = sorted(waiting for waiting in self._heap if not is_wanted(waiting.batch))
        return [self._release(waiting) for waiting in selected]

    def _release(self, waiting: _Waiting[T]) -> T:
        if self._last[waiting.client] is waiting:
            del self._last[waiting.client]
        self.unanswered_bytes += waiting.size
        return waiting.batch
