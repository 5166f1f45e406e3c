"""A fair queue for batches that arrive faster than the links between nodes can carry them. PURE.

Slots commit in order, so a small write cannot overtake an import once that is proposed. The backlog therefore
waits here, and only a window of it is admitted. Parties get equal numbers of bytes, as in weighted fair
queueing, and each client's batches keep their order. As in FQ-CoDel, a small batch of a client without a
backlog does not wait at all.

The window is the number of bytes committed in the last few seconds, which bounds a small write's wait. A
client's ``SendWindow`` tracks latency instead. Here that would mislead: one entry can be half of the load.

Admitted batches need not be on the links: they may wait for their party's turn (``work_queue``), for minutes
if they are much work, or for the disks (``disk_pace``). So neither the party with the most admitted bytes nor
those that wait for the disks ever keep all others out.
"""

import heapq
import itertools
from collections import Counter, deque
from collections.abc import Callable, Collection
from math import inf
from typing import Final, NamedTuple

from journal.intake.parties import LEADER, Holdings, Party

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
    start: float
    party: Party
    client: bytes
    size: int
    batch: T


class FairQueue[T]:
    """Client batches held back while too many bytes are unanswered, and released fairly among parties."""

    reserved_bytes = 256 * 1024
    """The window of all other parties together, however much the slow ones have admitted."""

    def __init__(self, resting: Collection[Party] = ()) -> None:
        """``resting``: a live view of the parties that wait for the disks."""
        self._resting = resting
        self.unanswered_bytes = 0
        """Size of the admitted batches, until ``note_answered``."""
        self._admitted = Holdings()
        self._commits: deque[tuple[float, int]] = deque()
        self._committed_bytes = 0
        self._late_at = -inf
        self._window_bytes = WINDOW_BYTES_MIN
        self._heap: list[_Waiting[T]] = []
        self._numbers = itertools.count()
        self._virtual_time = 0.0
        self._last: dict[tuple[Party, bytes], _Waiting[T]] = {}
        """The last queued batch of each client that has any queued."""
        self._clients = Counter[Party]()
        """The number of those clients."""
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

    def _may_pass(self, party: Party) -> bool:
        """Return whether slow parties other than this one have nearly all the admitted bytes."""
        slow = self._slow_bytes()
        return party not in slow and self.unanswered_bytes - sum(slow.values()) < self.reserved_bytes

    def _slow_bytes(self) -> dict[Party, int]:
        """Return the admitted bytes of the party with the most, and of the resting ones."""
        admitted = self._admitted
        first = max(admitted, key=admitted.__getitem__, default=LEADER)
        return {party: admitted.get(party, 0) for party in (first, *self._resting)}

    def must_wait(self, party: Party, client: bytes, size: int) -> bool:
        if not self._is_congested:
            return False
        is_small = size <= SMALL_BYTES and self._overtaking_bytes + size <= OVERTAKING_BYTES_MAX
        return (party, client) in self._last or not (is_small or self._may_pass(party))

    def note_bypass(self, party: Party, size: int) -> None:
        """Count a batch that is admitted without being queued."""
        self._overtaking_bytes = self._overtaking_bytes + size if self._is_congested else 0
        self.unanswered_bytes += size
        self._admitted.take(party, size)

    def note_answered(self, party: Party, size: int) -> None:
        """Stop counting an admitted batch. A negative ``size`` counts it again."""
        self.unanswered_bytes -= size
        self._admitted.give_back(party, size)

    def add(self, party: Party, client: bytes, size: int, batch: T) -> None:
        if last := self._last.get((party, client)):
            start = last.finish
        else:
            start = self._virtual_time
            self._clients[party] += 1
        finish = start + size * self._clients[party]  # they divide their party's share
        waiting = _Waiting(finish, next(self._numbers), start, party, client, size, batch)
        self._last[party, client] = waiting
        heapq.heappush(self._heap, waiting)

    def take(self) -> list[T]:
        """Dequeue batches in fair order while the unanswered bytes are below the congestion window."""
        batches = []
        while self._heap and self._has_room:
            waiting = heapq.heappop(self._heap)
            # Virtual time must advance with every batch, or a stream of new clients could starve a large one.
            share = waiting.size / (len(self._heap) + 1)
            self._virtual_time = max(self._virtual_time + share, waiting.start)
            self._overtaking_bytes = 0
            batches.append(self._release(waiting))
        if self._heap:
            parties = (party for party in self._clients if party not in self._resting)
            if any(map(self._may_pass, itertools.islice(parties, 2))):
                batches += self._take_passing()
        return batches

    def _take_passing(self) -> list[T]:
        """Dequeue the batches that fit ``reserved_bytes``, of all parties but the slow ones."""
        slow = self._slow_bytes()
        bytes_max = sum(slow.values()) + self.reserved_bytes
        batches, kept = [], []
        for waiting in sorted(self._heap):
            if waiting.party not in slow and self.unanswered_bytes < bytes_max:
                batches.append(self._release(waiting))
            else:
                kept.append(waiting)
        self._heap = kept
        return batches

    def take_all(self, is_wanted: Callable[[T], bool] = lambda _batch: True) -> list[T]:
        """Dequeue all wanted batches, even under congestion. They must be the oldest of their clients."""
        selected = sorted(waiting for waiting in self._heap if is_wanted(waiting.batch))
        if selected:
            self._heap = sorted(waiting for waiting in self._heap if not is_wanted(waiting.batch))
        return [self._release(waiting) for waiting in selected]

    def _release(self, waiting: _Waiting[T]) -> T:
        party = waiting.party
        if self._last[party, waiting.client] is waiting:
            del self._last[party, waiting.client]
            if others := self._clients.pop(party) - 1:
                self._clients[party] = others
        self.unanswered_bytes += waiting.size
        self._admitted.take(party, waiting.size)
        return waiting.batch
