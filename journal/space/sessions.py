"""Client sessions for exactly-once semantics: the verdicts of the offer ids already decided. PURE.

A session holds one client's *floor* (the client has acknowledged the verdict of every sequence number below
it) and the verdicts of the sequence numbers from there on. A repeated id gets its original verdict.
(Viewstamped Replication Revisited, section 4.1, keeps one request per client; a window of them lets a
client keep many offers in flight.)

Memory is bounded by each client's window, the number of clients, their idle time, and the total bytes of
all verdicts. When a bound is exceeded, the longest-idle session is evicted, and the *forgotten floor*
preserves the guarantee. An offer's ``base`` is the journal revision that its client knew when it first sent
it. If the client has no session and ``base`` is below the forgotten floor, an evicted session may have
decided the offer, so it is refused as ``Expired`` and never applied a second time.

    Proof: an offer is folded at a revision >= its base, and the session's ``revision`` is raised to that.
    Eviction raises the forgotten floor above the session's revision, hence above the base of every offer
    that the session decided. A returning client gets a new session without the old verdicts. That session
    records the forgotten floor at its creation (``opened``), and offers whose base is below it stay
    expired. Otherwise a delayed duplicate of an offer that the old session decided would be treated as new.

    Why the floor cannot be lower: a client whose last offer was rejected can be evicted at the current
    revision, and then the floor is above every possible base until the next commit. It may seem safe to
    admit a base equal to the current revision: an accepted offer has a lower base, and a rejected one would
    be checked against the same keys again. But the same id need not carry the same offer. A client that
    abandons an offer sends a withdrawal under its id. The withdrawal is rejected, which guarantees to the
    client that the offer is not in the history and never will be. Once the session is evicted, only the floor
    prevents a delayed copy of the original offer from being applied. So the floor stays, and the leader
    advances the revision up to it (``journal.node.requests.floor``).

Each batch has one record, under (client, slot, batch), with its verdicts and the session's state after it.
Records are deleted as the session's floor passes them; the newest is kept.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from itertools import accumulate
from struct import Struct
from typing import Any

import msgpack

from journal.errors import RecordDamaged
from journal.limits import FOLD_SESSION_BYTES_MAX, FOLD_SESSION_IDLE_REVISIONS_MAX, FOLD_SESSIONS_MAX
from journal.offers import EXPIRED, Verdict, verdict_from_raw, verdict_to_raw
from journal.storage import Write
from journal.storage.records import SESSION, with_checksum

_PLACE = Struct(">QI")  # slot, batch
_UNPACKED_MAX = 2
"""So few verdicts take no less memory when they are packed."""
_BUCKET_BITS = 9
"""Batches with gaps in their sequence numbers are found by all but this many low bits of a number."""


class _PackedVerdicts:
    """A batch's verdicts in about the bytes that the sessions' limit counts. Objects take far more."""

    __slots__ = ("_data", "_starts")

    def __init__(self, raw_verdicts: Sequence[Any]) -> None:
        packed = list(map(msgpack.Packer().pack, raw_verdicts))
        self._data = b"".join(packed)
        self._starts = array("I", accumulate(map(len, packed), initial=0))

    def __getitem__(self, index: int) -> Verdict:
        return verdict_from_raw(msgpack.unpackb(self._data[self._starts[index] : self._starts[index + 1]]))


_Verdicts = Sequence[Verdict] | _PackedVerdicts


class _Chunk:
    """The verdicts of one batch of offers. Ranges replace lists if possible: most batches have consecutive
    sequence numbers, all accepted at consecutive revisions, and so take constant memory."""

    __slots__ = ("last", "record", "sequences", "size", "verdicts")

    def __init__(self, record: bytes, sequences: Sequence[int], verdicts: _Verdicts, size: int) -> None:
        self.record = record
        self.sequences = sequences if isinstance(sequences, range) else array("Q", sequences)
        self.verdicts = verdicts
        self.size = size
        self.last = sequences[-1] if sequences else -1

    @property
    def buckets(self) -> set[int]:
        return {sequence >> _BUCKET_BITS for sequence in self.sequences}


class Session:
    """The remembered verdicts of one client, for the sequence numbers from ``floor`` to ``last``."""

    __slots__ = ("_dense", "_firsts", "_sparse", "chunks", "floor", "last", "opened", "revision", "size")

    def __init__(self, floor: int, opened: int) -> None:
        self.floor = floor
        self.opened = opened
        """An offer whose base revision is below this may belong to an evicted session of this client."""
        self.last = -1
        self.revision = 0
        self.size = 0
        self.chunks: list[_Chunk] = []  # not a deque, which takes 600 bytes: most sessions have one chunk
        # Verdicts by sequence: chunks of consecutive sequences never overlap, so a bisection of
        # their first ones finds them; the others are listed by bucket.
        self._firsts: list[int] = []
        self._dense: list[_Chunk] = []
        self._sparse: dict[int, list[_Chunk]] = {}

    def find(self, sequence: int) -> Verdict | None:
        """Return the verdict of ``sequence``: ``EXPIRED`` if already acknowledged, None if undecided."""
        if sequence > self.last:
            return None
        if sequence < self.floor:
            return EXPIRED
        index = bisect_right(self._firsts, sequence) - 1
        if index >= 0:
            chunk = self._dense[index]
            if sequence <= chunk.last:
                return chunk.verdicts[sequence - chunk.sequences[0]]
        for chunk in self._sparse.get(sequence >> _BUCKET_BITS, ()):
            if (
                sequence <= chunk.last
                and chunk.sequences[index := bisect_left(chunk.sequences, sequence)] == sequence
            ):
                return chunk.verdicts[index]
        return None

    def add(self, chunk: _Chunk) -> None:
        self.chunks.append(chunk)
        self.size += chunk.size
        if isinstance(chunk.sequences, range):
            first = chunk.sequences[0]
            index = bisect_left(self._firsts, first)
            self._firsts.insert(index, first)
            self._dense.insert(index, chunk)
        else:
            for bucket in chunk.buckets:
                self._sparse.setdefault(bucket, []).append(chunk)

    def drop_acknowledged(self) -> list[_Chunk]:
        """Remove and return the oldest chunks, up to the first that has a verdict from ``floor`` on."""
        dropped = []
        for chunk in self.chunks:
            if chunk.last >= self.floor:
                break
            dropped.append(chunk)
            self.size -= chunk.size
            if isinstance(chunk.sequences, range):
                index = bisect_left(self._firsts, chunk.sequences[0])
                del self._firsts[index], self._dense[index]
            else:
                for bucket in chunk.buckets:
                    self._sparse[bucket].remove(chunk)
                    if not self._sparse[bucket]:
                        del self._sparse[bucket]
        del self.chunks[: len(dropped)]
        return dropped


class Sessions:
    """All client sessions, longest idle first."""

    def __init__(self, forgotten_floor: int = 0) -> None:
        self.forgotten_floor = forgotten_floor
        # Not a dict, which finds its first item by stepping over all that were removed before it.
        self._sessions: OrderedDict[bytes, Session] = OrderedDict()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._sessions)

    def __contains__(self, client: bytes) -> bool:
        return client in self._sessions

    def get(self, client: bytes) -> Session | None:
        return self._sessions.get(client)

    def items(self) -> Iterable[tuple[bytes, Session]]:
        return self._sessions.items()

    def find(self, client: bytes, sequence: int, base: int | None = None) -> Verdict | None:
        """Return the verdict of an offer id, or None. With ``base``, return ``EXPIRED`` if an evicted
        session may have decided it."""
        session = self._sessions.get(client)
        verdict: Verdict | None = None
        oldest = self.forgotten_floor
        if session is not None:
            verdict, oldest = session.find(sequence), session.opened
        if verdict is None and base is not None and base < oldest:
            return EXPIRED
        return verdict

    # -- used by the fold -------------------------------------------------------

    def forget_idle(self, revision: int, writes: list[Write]) -> None:
        """Evict the sessions that have been idle for ``FOLD_SESSION_IDLE_REVISIONS_MAX`` revisions."""
        oldest = revision - FOLD_SESSION_IDLE_REVISIONS_MAX
        while self._sessions:
            client, session = next(iter(self._sessions.items()))
            if session.revision >= oldest:
                return
            self._forget(client, writes)

    def open(self, client: bytes, acked: int, base: int, writes: list[Write]) -> Session | None:
        """Return the client's session, created if needed, and drop its verdicts below ``acked``. Return None
        if the batch's ``base`` revision is so old that an evicted session may have decided its offers."""
        session = self._sessions.get(client)
        if session is None:
            if base < self.forgotten_floor:
                return None
            session = self._sessions[client] = Session(acked, self.forgotten_floor)
            while len(self._sessions) > FOLD_SESSIONS_MAX:
                self._forget(next(iter(self._sessions)), writes)
        elif base < session.opened:
            return None
        elif acked > session.floor:
            session.floor = acked
            for chunk in session.drop_acknowledged():
                self._bytes -= chunk.size
                writes.append((chunk.record, None))
        return session

    def close(
        self,
        client: bytes,
        place: tuple[int, int],
        revision: int,
        last: int,
        sequences: Sequence[int],
        verdicts: Sequence[Verdict],
        writes: list[Write],
    ) -> None:
        """Record a batch's ``verdicts``, one for each of the increasing ``sequences``.

        ``place`` is (slot, index of the batch); ``last`` is the batch's highest sequence number, whether
        decided now or earlier; ``revision`` is the journal's revision after the batch.
        """
        session = self._sessions.pop(client)
        self._sessions[client] = session  # now the least idle
        session.revision = revision
        if last > session.last:
            session.last = last
        dense, first_revision = _compress(sequences, verdicts)
        raw_verdicts = [] if first_revision else [verdict_to_raw(verdict) for verdict in verdicts]
        payload = msgpack.packb(
            [
                session.floor,
                session.last,
                revision,
                [sequences[0], len(sequences)] if dense is not None else list(sequences),
                dense is not None,
                first_revision or raw_verdicts,
                session.opened,
            ]
        )
        record = b"%c%c%b%b" % (SESSION, len(client), client, _PLACE.pack(*place))
        writes.append((record, with_checksum(record, payload)))
        kept: _Verdicts = verdicts
        if first_revision:
            kept = range(first_revision, first_revision + len(verdicts))
        elif len(verdicts) > _UNPACKED_MAX:
            kept = _PackedVerdicts(raw_verdicts)
        chunk = _Chunk(record, sequences if dense is None else dense, kept, len(payload))
        session.add(chunk)
        self._bytes += chunk.size
        while self._bytes > FOLD_SESSION_BYTES_MAX:
            self._forget(next(iter(self._sessions)), writes)

    def _forget(self, client: bytes, writes: list[Write]) -> None:
        session = self._sessions.pop(client)
        self._bytes -= session.size
        self.forgotten_floor = max(self.forgotten_floor, session.revision + 1)
        writes.extend((chunk.record, None) for chunk in session.chunks)

    # -- restoring --------------------------------------------------------------

    def restore(self, records: list[tuple[bytes, bytes]]) -> None:
        """Rebuild the sessions from their stored records, given as (record key, verified payload)."""
        place = slice(-_PLACE.size, None)  # big-endian, so the bytes sort like (slot, batch)
        for key, payload in sorted(records, key=lambda record: record[0][place]):
            client = key[2 : 2 + key[1]]
            try:
                floor, last, revision, sequences, is_dense, verdicts, opened = msgpack.unpackb(payload)
                chunk = _restored(key, sequences, is_dense, verdicts, len(payload))
            except (ValueError, TypeError, OverflowError) as error:
                raise RecordDamaged(key, f"it does not decode: {error}") from error
            session = self._sessions.pop(client, None) or Session(floor, opened)
            self._sessions[client] = session
            session.floor, session.last, session.revision = floor, last, revision
            session.add(chunk)
            self._bytes += chunk.size


def _compress(sequences: Sequence[int], verdicts: Sequence[Verdict]) -> tuple[range | None, int]:
    """Return a batch's compact form: (its sequence numbers as a range, or None if they have gaps; its first
    revision if all offers were accepted, else 0)."""
    if not sequences:
        return None, 0
    count = len(sequences)
    first, last = sequences[0], sequences[-1]
    dense = range(first, last + 1) if last - first + 1 == count else None
    first_verdict, last_verdict = verdicts[0], verdicts[-1]
    # A batch's accepted offers have consecutive revisions, so a span of ``count`` means all were accepted.
    if type(first_verdict) is int and type(last_verdict) is int and last_verdict - first_verdict + 1 == count:
        return dense, first_verdict
    return dense, 0


def _restored(record: bytes, sequences: Any, is_dense: bool, verdicts: Any, size: int) -> _Chunk:
    if is_dense:
        sequences = range(sequences[0], sequences[0] + sequences[1])
    if type(verdicts) is int:
        return _Chunk(record, sequences, range(verdicts, verdicts + len(sequences)), size)
    decoded = [verdict_from_raw(raw) for raw in verdicts]  # which also validates them
    return _Chunk(
        record, sequences, _PackedVerdicts(verdicts) if len(decoded) > _UNPACKED_MAX else decoded, size
    )
