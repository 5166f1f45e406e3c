"""The receiving side of a snapshot transfer. PURE.

The receiver requests one chunk at a time, naming the last key that it has. So at most two chunks are in
memory (one is written while the next is fetched), and a lost request or response is simply retried. After a
network failure or a restart, the transfer resumes as long as the sender still has the view open.

Received records are *staged*: stored under the prefix ``STAGED``, where no reader sees them. The ``TRANSFER``
record holds the ``Phase``, which determines what happens after a restart:

* ``FETCHING``: continue after the last staged record.
* ``INSTALLING``: the snapshot is complete and verified. Redo the installation from the start (``install``).
* ``CLEARING``: the staged records are no longer needed. Delete them.
"""

import enum
from collections.abc import Iterator
from typing import NamedTuple

import msgpack

from journal.errors import ProtocolViolation, RecordDamaged
from journal.paxos.messages import SnapshotAsk, SnapshotChunk
from journal.snapshots.records import Digest, Record, Trailer, check_chunk, pack_record
from journal.storage import Reader, Storage, Write
from journal.storage.batches import in_batches
from journal.storage.records import STAGED, STATE, TRANSFER, family_end, verify_checksum, with_checksum
from journal.storage.state import unpack_state
from journal.types import NodeId
from journal.util.lazy import dataclass


class Phase(enum.IntEnum):
    FETCHING = 1
    INSTALLING = 2
    CLEARING = 3


class Transfer(NamedTuple):
    """The durable progress of a snapshot transfer (the ``TRANSFER`` record), from which a restart resumes."""

    phase: Phase
    source: NodeId = NodeId(0)
    view: int = 0
    end: Trailer | None = None
    """The snapshot's trailer, set in phase ``INSTALLING``."""

    def write(self) -> Write:
        end = b"" if self.end is None else self.end.pack()
        return TRANSFER, with_checksum(TRANSFER, msgpack.packb([self.phase, self.source, self.view, end]))


def read_transfer(reader: Reader) -> Transfer | None:
    """Return the transfer that was in progress before a restart, if any. Raises ``RecordDamaged``."""
    raw = reader.get(TRANSFER)
    if raw is None:
        return None
    try:
        phase, source, view, end = msgpack.unpackb(verify_checksum(TRANSFER, raw))
        return Transfer(Phase(phase), NodeId(source), view, Trailer.unpack(end) if end else None)
    except (ValueError, TypeError, ProtocolViolation) as error:
        raise RecordDamaged(TRANSFER, f"it does not decode: {error}") from error


@dataclass(slots=True)
class Fetch:
    """One snapshot download from node ``source``. ``after`` is the key of the last record received."""

    source: NodeId
    view: int
    after: bytes
    heard_at: float
    """The time at which the last chunk arrived."""
    ask_at: float
    """The time of the next request or retry. Infinite while received chunks must be written first."""
    unwritten: int = 0
    """The number of chunks received but not yet written to storage."""
    records: int = 0
    bytes: int = 0
    unanswered: int = 0

    def ask(self, now: float, retry_s: float) -> SnapshotAsk | None:
        """Return the request for the next snapshot chunk, if it is due."""
        if now < self.ask_at:
            return None
        self.ask_at = now + retry_s
        return SnapshotAsk(self.view, self.after)

    def take(self, chunk: SnapshotChunk, now: float) -> tuple[list[Write], Trailer | None] | None:
        """Return (the writes that store a snapshot chunk, the trailer if it is the last); None if it does not
        answer the current request. A corrupt chunk raises ``ProtocolViolation``, and counts as lost."""
        if chunk.view != self.view or chunk.after != self.after or self.ask_at == float("inf"):
            return None
        records = check_chunk(chunk)
        end = Trailer.unpack(chunk.end) if chunk.end else None
        self.heard_at, self.ask_at = now, float("inf")
        self.unanswered = 0
        self.records += len(records)
        self.bytes += len(chunk.records)
        if records:
            self.after = records[-1][0]
        return [(STAGED + key, value) for key, value in records], end


def last_staged(storage: Storage) -> bytes:
    """Return the key of the last snapshot record received and stored; empty if there is none."""
    for key, _value in storage.iterate(STAGED, family_end(STAGED), reverse=True):
        return key[len(STAGED) :]
    return b""


def staged(reader: Reader) -> Iterator[Record]:
    """Yield the snapshot records that were received but not installed, without their ``STAGED`` prefix."""
    for key, value in reader.iterate(STAGED, family_end(STAGED)):
        yield key[len(STAGED) :], value


class StagedVerifier:
    """Reads a fetched snapshot back from storage, a part at a time, and verifies it against its trailer."""

    def __init__(self, storage: Storage, end: Trailer) -> None:
        self._records = staged(storage)
        self._digest = Digest()
        self._end = end
        self._state: bytes | None = None

    def step(self, records_max: int) -> bool:
        """Verify a batch of up to ``records_max`` records; return True once the whole snapshot is verified.
        Raises ``ProtocolViolation`` or ``RecordDamaged`` if verification fails."""
        batch = next(in_batches(self._records, records_max), [])
        for key, value in batch:
            verify_checksum(key, value)
            self._digest.add(key, pack_record(key, value))
            if key == STATE:
                self._state = value
        if batch:
            return False
        self._conclude()
        return True

    def _conclude(self) -> None:
        end, digest = self._end, self._digest
        if (digest.count, digest.digest()) != (end.records, end.digest):
            raise ProtocolViolation(
                f"expected {end.records} records with checksum {end.digest.hex()[:16]}, got {digest.count}"
                f" with {digest.digest().hex()[:16]}"
            )
        if self._state is None:
            raise ProtocolViolation("a snapshot holds no state record")
        state = unpack_state(self._state)
        if (state.applied, state.revision, state.chain) != (end.slot, end.revision, end.chain):
            raise ProtocolViolation(f"a snapshot of slot {end.slot} holds the state of slot {state.applied}")
