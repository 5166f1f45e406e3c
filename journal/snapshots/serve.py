"""The sending side of a snapshot transfer: serves chunks from storage views. PURE except for storage reads.

The first request opens a view. Commits continue meanwhile, and the view costs only the disk space of
overwritten records. The requester picks the view's id, so a retry finds the same view and all chunks are
consistent. The number of views is limited and idle ones are closed; their requester must then start again.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from struct import Struct
from typing import NamedTuple

from journal.limits import Limits
from journal.paxos.membership import Membership
from journal.paxos.membership_history import MembershipHistory
from journal.paxos.messages import SnapshotAsk, SnapshotChunk, SnapshotRefused
from journal.snapshots.format import Header
from journal.snapshots.records import Digest, Record, Trailer, make_chunk, pack_record, walk
from journal.storage import Storage, View
from journal.storage.records import MEMBERSHIP, PROMISED, family_end, number_of, verify_checksum
from journal.storage.state import State, read_state
from journal.types import Ballot, NodeId, Slot

IN_USE_SHARE = 1 / 12
"""A snapshot read within the last ``IN_USE_SHARE * snapshot_idle_s`` seconds stays open even if its reader
seems caught up: a peer that is still installing a snapshot already reports its slot as chosen."""

_BALLOT = Struct(">QI")  # as in ``storage.log``


class SnapshotPart(NamedTuple):
    """One response to a client that is saving a snapshot."""

    header: Header
    records: bytes
    end: Trailer | None
    """The trailer, in the last part only."""


class Source:
    """Reads a snapshot from one storage view in key order, as chunks for a peer or for a file."""

    def __init__(self, view: View, state: State, first: Membership, window_slots_max: int) -> None:
        """``first`` is the cluster's first membership. The view is closed with ``close``."""
        self.state = state
        self._view = view
        self._first = first
        self._window = window_slots_max
        self._records: Iterator[Record] = iter(())
        self._position: bytes | None = None
        self._next_record: Record | None = None
        self._digest = Digest()
        self._is_being_read = False
        self._is_closed = False

    def chunk(self, after: bytes, bytes_max: int) -> tuple[bytes, bytes]:
        """Return (the packed records that follow the key ``after``, the packed ``Trailer`` if they are the
        last). Raises ``RecordDamaged`` rather than serving a corrupt record."""
        if self._position != after:
            self._records = walk(self._view, after, is_trimmed=True)
            self._next_record = next(self._records, None)
        self._position = None  # an unreadable record ends the iterator, so a retry must start a new one
        digest = self._digest
        packed: list[bytes] = []
        size = 0
        last = after
        while self._next_record is not None:
            key, value = self._next_record
            record = pack_record(key, value)
            if packed and size + len(record) > bytes_max:
                break
            verify_checksum(key, value)
            packed.append(record)
            size += len(record)
            last = key
            if key > digest.last:  # a retried chunk must not be hashed twice
                digest.add(key, record)
            self._next_record = next(self._records, None)
        self._position = last
        return b"".join(packed), b"" if self._next_record is not None else self._end().pack()

    def has_read(self, key: bytes) -> bool:
        """Return whether ``key`` is at or before the last record read."""
        return key <= self._digest.last

    def _end(self) -> Trailer:
        history = MembershipHistory([(Slot(1), self._first), *self._memberships()])
        next_slot = Slot(self.state.applied + 1)
        memberships: list[tuple[Slot, Membership]] = []
        for first, membership in history.entries:
            if first <= next_slot:
                memberships = []
            memberships.append((first, membership))
        return Trailer(
            self._digest.count,
            self._digest.digest(),
            self.state.applied,
            self.state.revision,
            self.state.chain,
            self._promised(),
            tuple(memberships),
        )

    def _memberships(self) -> Iterator[tuple[Slot, Membership]]:
        for key, raw in self._view.iterate(MEMBERSHIP, family_end(MEMBERSHIP)):
            yield Slot(number_of(key) + self._window), Membership.unpack(verify_checksum(key, raw))

    def _promised(self) -> Ballot:
        raw = self._view.get(PROMISED)
        if raw is None:
            return Ballot.ZERO
        round_, node = _BALLOT.unpack(verify_checksum(PROMISED, raw))
        return Ballot(round_, NodeId(node))

    @contextmanager
    def being_read(self) -> Iterator[Source]:
        """Defer ``close`` until the ``with`` block ends, since another thread may be reading the view."""
        assert not self._is_being_read, "one reader at a time"
        self._is_being_read = True
        try:
            yield self
        finally:
            self._is_being_read = False
            if self._is_closed:
                self.close()

    def close(self) -> None:
        self._is_closed = True
        if not self._is_being_read:
            self._records, self._next_record, self._position = iter(()), None, None
            self._view.close()


class Server:
    """Serves snapshots to peers and clients, keeping one storage view open for each requester."""

    def __init__(self, storage: Storage, limits: Limits, first: Membership, window_slots_max: int) -> None:
        self._storage = storage
        self._limits = limits
        self._first = first
        self._window = window_slots_max
        self._open: dict[NodeId, tuple[int, Source]] = {}
        self._last_used_at: dict[NodeId, float] = {}
        self._finished: set[NodeId] = set()

    def source(self) -> Source | None:
        """Open a snapshot of the current state, which the caller must close; None if nothing is folded."""
        view = self._storage.view()
        state = read_state(view)
        if state is None:
            view.close()
            return None
        return Source(view, state, self._first, self._window)

    def open_for(self, asker: NodeId, ask: SnapshotAsk, now: float) -> Source | SnapshotRefused:
        """Return the snapshot that a request continues or begins, to pass to ``chunk``; or a refusal."""
        view, source = self._open.get(asker, (None, None))
        if source is None or view != ask.view:
            if ask.after:
                return SnapshotRefused(ask.view, True, "the view is no longer open")
            self._close(asker)  # the requester has restarted its transfer
            if self._finished and len(self._open) >= self._limits.snapshot_views_max:
                self._close(min(self._finished, key=self._last_used_at.__getitem__))
            if len(self._open) >= self._limits.snapshot_views_max:
                limit = self._limits.snapshot_views_max
                return SnapshotRefused(ask.view, False, f"snapshot_views_max={limit} is reached")
            source = self.source()
            if source is None:
                return SnapshotRefused(ask.view, False, "nothing is folded here yet")
            self._open[asker] = ask.view, source
        elif not source.has_read(ask.after):
            return SnapshotRefused(ask.view, True, "the view has not been read that far")
        self._last_used_at[asker] = now
        return source

    def chunk(self, source: Source, ask: SnapshotAsk) -> SnapshotChunk:
        """Return the chunk for a request. Slow, so it may run in another thread. Raises ``StorageError`` if
        the local storage fails."""
        records, end = source.chunk(ask.after, self._limits.snapshot_chunk_bytes_max)
        return make_chunk(ask.view, ask.after, records, end)

    def answer(self, asker: NodeId, ask: SnapshotAsk, now: float) -> SnapshotChunk | SnapshotRefused:
        """Return the requested snapshot chunk, read in the calling thread, or a refusal."""
        source = self.open_for(asker, ask, now)
        return self.chunk(source, ask) if isinstance(source, Source) else source

    def finished(self, asker: NodeId) -> None:
        """Note that a client has its last chunk. Its view stays open for retries, but may be evicted."""
        if asker in self._open:
            self._finished.add(asker)

    def caught_up(self, known: Mapping[NodeId, Slot], enough: int, now: float) -> None:
        """Close the idle snapshots of peers whose progress (``known``) has reached both ``enough`` and the
        snapshot's slot. They no longer need it or the log that it retains, and others may be waiting."""
        in_use_s = self._limits.snapshot_idle_s * IN_USE_SHARE
        for asker, (_view, source) in list(self._open.items()):
            has_caught_up = known.get(asker, 0) >= max(source.state.applied, enough)
            if has_caught_up and now - self._last_used_at[asker] >= in_use_s:
                self._close(asker)

    def tick(self, now: float) -> None:
        """Close the views that have had no request for ``snapshot_idle_s``."""
        for asker in [
            asker for asker, used in self._last_used_at.items() if now - used >= self._limits.snapshot_idle_s
        ]:
            self._close(asker)

    @property
    def open(self) -> int:
        return len(self._open)

    @property
    def oldest_slot(self) -> Slot | None:
        """The slot of the oldest snapshot being served. The log after it must be kept for the receiver."""
        return min((source.state.applied for _view, source in self._open.values()), default=None)

    def close(self) -> None:
        for asker in list(self._open):
            self._close(asker)

    def _close(self, asker: NodeId) -> None:
        _view, source = self._open.pop(asker, (0, None))
        self._last_used_at.pop(asker, None)
        self._finished.discard(asker)
        if source is not None:
            source.close()
