"""Group commit: writes a node's records in batches, then releases the messages that waited for them.

**Sync before send.** ``log`` queues promises and accepted values, and ``when_durable`` the messages that
depend on them. A batch with log records is always synced, and only ``_finish`` releases its messages.

One batch is written at a time, and new records collect for the next: batches grow under load, and a lone
offer is not delayed. Log records precede key-space records in a batch, and batches are stored in order. So on
disk the applied slot is never ahead of the log, nor a snapshot marker ahead of its promise.

A few key-space records do not trigger a write: they join the next log write, or go after
``flush_interval_s``. Many go at once if the disk is idle, so that they do not delay the next log write.

**Holding back.** A deletion moves values into the history, so it temporarily takes more space. If that does
not fit on disk, key-space records stay in memory and only the log is written. The node runs as usual, and a
crash only means folding those slots again. The records are written once there is space, or once a compaction
has made the old values obsolete.

**Moves.** Key-space records also wait while a slot's old values are copied to the history (``space.moves``).
Each batch then holds the log records and some of those copies.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from math import inf
from typing import Protocol

from journal.node.config import Environment
from journal.paxos.effects import SendEntries
from journal.paxos.messages import Envelope
from journal.paxos.timeouts import DiskTimes
from journal.ports import Driver
from journal.space import moves
from journal.space.versions import without_history
from journal.storage import Write
from journal.types import Slot
from journal.util.lazy import dataclass

SPACE_RECORDS_ALONE = 64
"""With this many key-space records queued, they are written without waiting for the next log write."""
QUEUED_BYTES_MAX = 128 * 1024 * 1024
"""The memory for key-space records that wait for a slow disk or for moves. Above it the fold waits too."""
RECORD_BYTES = 128
"""Python's overhead for each of those records."""


class Host(Protocol):
    """The node's methods that ``Writer`` calls."""

    def folded(self) -> Slot:
        """Return the last folded slot, whose key-space records have all been queued."""

    def flushed(self, slot: Slot) -> None:
        """Record that the fold results of all slots up to ``slot`` are in storage."""

    def is_durable(self, envelopes: Sequence[Envelope]) -> None:
        """Send these messages: the records that they depend on are now synced."""

    def answer_learners(self, requests: list[SendEntries]) -> None: ...

    def wake(self) -> None:
        """Schedule an iteration of the node's event loop."""


class Writer:
    """A node's disk write queue (group commit). Each event-loop iteration ends by calling ``begin_write``."""

    def __init__(self, env: Environment, driver: Driver, host: Host, folded: Slot) -> None:
        """``folded``: the last slot whose fold results are in storage."""
        self.storage = env.storage
        self.log_writes: list[Write] = []
        """Queued records that need an fsync, such as the acceptor's promise and accepted values."""
        self.log_bytes = 0
        """Size of the values in ``log_writes``."""
        self.logged_bytes = 0
        """Total size of the log entries and superseded values submitted for writing since startup."""
        self.space_writes: list[Write] = []
        self.held_bytes = 0
        """Size of the superseded values (history) among the queued key-space records and moves."""
        self._moves: deque[moves.Move] = deque()
        self._moves_bytes = 0
        self.pauses_moves = False
        """True while the disk is behind. Moves then wait, unless a caller or the fold waits for them."""
        self._measured_bytes = 0
        """Size of the key-space records that were queued while there were moves, or as large."""
        self.is_holding_back = False
        self.moved_bytes = 0
        """Total size of the superseded values (history) submitted for writing since startup."""
        self.replaced_bytes = 0
        """``moved_bytes``, plus superseded values that were compacted away before they were written."""
        self._needless_bytes = 0
        self._room_bytes: float = inf
        self.learners: list[SendEntries] = []
        """Lagging peers' requests for chosen entries (``Learn``), served once the queued log is written."""
        self.is_writing = False
        self.batches = 0
        """Number of batches submitted since startup."""
        self.flushed = self.durable = folded
        """Last slot whose fold results are written, and last slot whose results survive a power loss."""
        self._space_writes_since = 0.0
        self._after_write: list[Envelope] = []
        self._when_written: list[Callable[[], None]] = []
        self._write_since = 0.0
        self.last_sync_s, self._last_sync_ended_at = 0.0, -inf
        self._flush_wanted = False
        self._sync_wanted = False
        self._is_ready = False
        self._driver = driver
        self._clock = env.clock
        self._counters = env.counters
        self._flush_interval_s = env.config.flush_interval_s
        self._host = host

    @property
    def under_way_s(self) -> float:
        """Elapsed time of the disk write in progress; 0 if there is none."""
        return self._clock.now() - self._write_since if self.is_writing else 0.0

    @property
    def disk_times(self) -> DiskTimes:
        return DiskTimes(self.under_way_s, self.last_sync_s, self._last_sync_ended_at)

    @property
    def is_behind(self) -> bool:
        """True if the queued key-space records take so much memory that no further slot may be folded. Never
        on a full disk, which must fold the compaction that makes room."""
        size = max(self.held_bytes - self._moves_bytes, self._measured_bytes)
        return size + RECORD_BYTES * len(self.space_writes) > QUEUED_BYTES_MAX and not self.is_holding_back

    @property
    def _may_move(self) -> bool:
        return not self.pauses_moves or self.is_behind

    @property
    def is_filling_up(self) -> bool:
        """True if the records that wait behind moves take a part of the memory that they may."""
        size = self._measured_bytes + RECORD_BYTES * len(self.space_writes)
        return bool(self._moves) and size > QUEUED_BYTES_MAX // 8 and not self.is_holding_back

    # -- queueing ---------------------------------------------------------------------

    def log(self, writes: Iterable[Write]) -> None:
        """Queue log records, which are written with an fsync. Call it only within the event loop."""
        for write in writes:
            self.log_writes.append(write)
            self.log_bytes += len(write[1] or b"")
            self._is_ready = True

    def space(self, writes: Collection[Write], now: float, *, are_large: bool = False) -> None:
        """Queue the fold's writes to the key space, in slot order. They need no fsync of their own.
        ``are_large``: they far exceed their entry, so the limits on the log's queues do not bound them."""
        if not self.space_writes:
            self._space_writes_since = now
        self.space_writes.extend(writes)
        if self._moves or are_large:
            self._measured_bytes += sum([len(key) + len(value or b"") for key, value in writes])

    def move(self, versions: Collection[moves.Move]) -> None:
        """Have superseded ``versions`` copied to the history before any queued key-space record is stored."""
        size = sum([move.size for move in versions])
        self._moves.extend(versions)
        self._moves_bytes += size
        self.add_old_versions(size)

    def add_old_versions(self, older_bytes: int) -> None:
        """Count ``older_bytes`` of superseded values just queued. If they do not fit, they stay in memory."""
        self.held_bytes += older_bytes
        self.is_holding_back = self.held_bytes > self._room_bytes

    def set_space_left(self, room_bytes: float) -> None:
        """Set how many bytes of superseded values (history) still fit on disk."""
        was_holding_back, self._room_bytes = self.is_holding_back, room_bytes
        self.add_old_versions(0)
        if was_holding_back and not self.is_holding_back:
            self.flush()

    def compacted(self, revision: int) -> None:
        """Drop the superseded values that wait for disk space, and are compacted at ``revision``."""
        if self.is_holding_back:
            while self._moves and self._moves[0].end <= revision:
                move = self._moves.popleft()
                self._moves_bytes -= move.size
                self.space_writes.append(move.write(move.head))
            self.space_writes, left = without_history(self.space_writes, revision)
            left += self._moves_bytes
            self._needless_bytes += self.held_bytes - left
            self.held_bytes = left
            self.set_space_left(self._room_bytes)

    def when_durable(self, envelopes: Sequence[Envelope], learners: Sequence[SendEntries]) -> None:
        """Delay ``envelopes``, and the replies to the Learn requests ``learners``, until the queued log
        records are synced. Call it only from the event loop's iteration."""
        self._after_write.extend(envelopes)
        for request in learners:
            self.learners = [earlier for earlier in self.learners if earlier.to != request.to]
            if self.is_writing and request.first <= self.flushed:  # stored slots need not wait for the disk
                self._host.answer_learners([request._replace(last=min(request.last, self.flushed))])
            else:
                self.learners.append(request)
        self._is_ready = True

    def batch(self, writes: list[Write], *, sync: bool, written: Callable[[], None]) -> None:
        """Write ``writes`` and all queued records, even those waiting for space; then call ``written``."""
        (self.log_writes if sync else self.space_writes).extend(writes)
        self._when_written.append(written)
        self.flush()

    def flush(self) -> None:
        """Request a write of everything queued."""
        self._flush_wanted = True
        self._is_ready = True
        self._host.wake()

    def make_durable(self, slot: Slot) -> None:
        """Request an fsync of the fold results up to ``slot``. A call too early is ignored, so repeat it."""
        is_busy = self.is_writing or self.is_holding_back or self._moves
        if self.durable < slot <= self._host.folded() and not is_busy:
            self._sync_wanted = True
            self.flush()

    def tick(self, now: float) -> None:
        """Flush key-space records that have waited ``flush_interval_s`` for a log write."""
        is_due = self.space_writes and now - self._space_writes_since >= self._flush_interval_s
        if is_due and not self.is_holding_back and not self._moves:
            self.flush()

    # -- writing ----------------------------------------------------------------------

    def begin_write(self) -> None:
        """Start writing the queued records, unless a write is in progress."""
        is_due = self._may_move if self._moves else len(self.space_writes) >= SPACE_RECORDS_ALONE
        if (is_due and not self.is_holding_back) or self._when_written:
            self._flush_wanted = self._is_ready = True
        if not self._is_ready or self.is_writing:
            return
        self._is_ready = False
        batch = self._take()
        if batch.writes is None:
            self._finish(batch)
            self._host.wake()
            return
        self.is_writing = True
        self._write_since = self._clock.now()
        self._driver.write(self.storage, batch.writes, sync=batch.sync, written=lambda: self._written(batch))

    async def write_rest(self) -> None:
        """Write the remaining records after the driver has stopped. Raises ``StorageFailed``."""
        batch = self._take()
        if batch.writes is not None:
            await self.storage.write(batch.writes, sync=batch.sync)
        self._finish(batch)

    def _take(self) -> _Batch:
        sync = bool(self.log_writes) or self._sync_wanted
        batch = _Batch(None, sync, self.flushed, self._after_write, self.learners, self._when_written)
        self._after_write, self.learners, self._when_written = [], [], []
        if batch.sync or self._flush_wanted:
            batch.writes, self.log_writes = self.log_writes, []
            if batch.written or not self.is_holding_back:
                self._add_key_space(batch, batch.writes)
            self.logged_bytes += self.log_bytes
            self.log_bytes = 0
            self._flush_wanted = self._sync_wanted = False
            self.batches += 1
        return batch

    def _add_key_space(self, batch: _Batch, writes: list[Write]) -> None:
        """Add the next moves to the ``writes`` of ``batch``, and after the last, the key-space records."""
        if self._moves and (batch.written or self._may_move):
            copies, size = moves.next_batch(self._moves, self.storage)
            writes += copies
            self._moves_bytes -= size
            self._count_moved(size)
        if self._moves:
            self._when_written, batch.written = batch.written, []
            return
        writes += self.space_writes
        batch.folded = self._host.folded()
        self.space_writes, self._measured_bytes, self.is_holding_back = [], 0, False
        if self.held_bytes or self._needless_bytes:
            self._count_moved(self.held_bytes)
            self.replaced_bytes += self._needless_bytes
            self._needless_bytes = 0

    def _count_moved(self, size: int) -> None:
        self.moved_bytes += size
        self.logged_bytes += size
        self.replaced_bytes += size
        self._room_bytes = max(0, self._room_bytes - size)
        self.held_bytes -= size

    def _written(self, batch: _Batch) -> None:
        self.is_writing = False
        if batch.sync:
            self._last_sync_ended_at = self._clock.now()
            self.last_sync_s = self._last_sync_ended_at - self._write_since
            self._counters.sync_s.observe(self.last_sync_s)
        self._finish(batch)

    def _finish(self, batch: _Batch) -> None:
        """Complete a stored batch: run its callbacks, and release the messages that waited for it."""
        if batch.writes is not None:
            self.flushed = batch.folded
            if batch.sync:
                self.durable = batch.folded
            self._host.flushed(batch.folded)
        for call in batch.written:
            call()
        if batch.after:
            self._host.is_durable(batch.after)
        if batch.learners:
            self._host.answer_learners(batch.learners)


@dataclass(slots=True)
class _Batch:
    """One atomic write, and the messages and callbacks that wait for it."""

    writes: list[Write] | None
    """The records to write. None if the batch only makes messages and callbacks wait for the previous one."""
    sync: bool
    folded: Slot
    """The last slot whose fold results are in storage after this batch."""
    after: list[Envelope]
    learners: list[SendEntries]
    written: list[Callable[[], None]]
