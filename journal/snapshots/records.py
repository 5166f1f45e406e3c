"""The records in a snapshot, their encoding, and the trailer that verifies them. PURE.

Records are packed back to back: key length and value length (4 bytes each, big-endian), key, value. Values
keep their on-disk checksum (``storage.records``), so corruption is detected end to end. ``Digest`` hashes the
packed bytes of all records, so it does not depend on chunk boundaries.
"""

from collections.abc import Iterable, Iterator
from hashlib import sha256
from struct import Struct
from typing import Final, NamedTuple

import msgpack

from journal.errors import ProtocolViolation
from journal.paxos.membership import Membership
from journal.paxos.messages import SnapshotChunk
from journal.space import older as ended
from journal.space.recent import first_record_after
from journal.space.unstored import present, settled_state
from journal.storage import Reader
from journal.storage.checksum import crc32
from journal.storage.records import (
    BINDING,
    CURRENT,
    HISTORY,
    LEASE,
    MEMBERSHIP,
    RECENT,
    SESSION,
    STATE,
    SWEPT,
    family_end,
    verify_checksum,
)
from journal.storage.state import read_state
from journal.types import Ballot, NodeId, Revision, Slot

FAMILIES: Final = tuple(sorted((BINDING, MEMBERSHIP, CURRENT, LEASE, RECENT, SESSION, HISTORY, SWEPT, STATE)))
"""The key prefixes of a snapshot's records: all that the fold depends on. That includes the deduplication
table (``SESSION``), or an offer decided before the snapshot could be applied again after it. The log and its
outcomes are excluded, since a partial log could not be served from."""

_LENGTHS = Struct(">II")
_CHUNK = Struct(">QI")  # view, length of ``after``
Record = tuple[bytes, bytes]
"""(key, checksummed value)."""


def walk(
    view: Reader, after: bytes = b"", families: Iterable[bytes] = FAMILIES, *, is_trimmed: bool = False
) -> Iterator[Record]:
    """Yield the records of a snapshot that follow the key ``after``, in key order.

    History starts at the compaction cursor, to spare LevelDB from scanning the tombstones before it. Versions
    whose values are stored only in the log (older ones, and current ones not yet written) are expanded into
    full records, because the receiver will not have that log. Raises ``RecordDamaged`` if one is unreadable.

    With ``is_trimmed``, the lists of keys that compacted slots changed are left out, and the state says that
    the others cover only the revisions from the compacted one on. ``space.recent`` says why that is safe.
    """
    begin = after + b"\0" if after else b""
    state = read_state(view) if is_trimmed else None
    compacted = Revision(0) if state is None else state.compacted
    for family in sorted(families):
        start, stop = max(family, begin), family_end(family)
        if family == HISTORY and (swept := view.get(SWEPT)) is not None:
            start = max(start, verify_checksum(SWEPT, swept))
        if family == RECENT and start < stop and state is not None and compacted > state.recent_floor:
            start = max(start, first_record_after(view, compacted, state.applied))
        if start < stop:
            yield from _family(view, family, start, stop, compacted)


def _family(
    view: Reader, family: bytes, start: bytes, stop: bytes, recent_floor: Revision
) -> Iterator[Record]:
    if family == HISTORY:
        return history(view, start)
    if family == CURRENT:
        return present(view, start)
    if family == STATE and (state := read_state(view)) is not None:
        state = state._replace(recent_floor=max(state.recent_floor, recent_floor))
        return iter([(STATE, settled_state(state).with_checksum())])
    return view.iterate(start, stop)


def history(view: Reader, start: bytes = HISTORY) -> Iterator[Record]:
    """Yield the superseded key versions from the storage key ``start`` on, each with its value."""
    state = read_state(view)
    if state is None:
        return view.iterate(start, family_end(HISTORY))
    return ended.history(view, start, state.compacted, state.revision)


def pack_record(key: bytes, value: bytes) -> bytes:
    return b"".join((_LENGTHS.pack(len(key), len(value)), key, value))


def unpack_records(data: bytes) -> list[Record]:
    """Return the records packed in ``data``. Raises ``ProtocolViolation``."""
    records: list[Record] = []
    position, size = 0, len(data)
    while position < size:
        if size - position < _LENGTHS.size:
            raise ProtocolViolation("packed records are truncated in a length field")
        key_bytes, value_bytes = _LENGTHS.unpack_from(data, position)
        position += _LENGTHS.size
        middle, end = position + key_bytes, position + key_bytes + value_bytes
        if end > size:
            raise ProtocolViolation("packed records are truncated in a record")
        records.append((data[position:middle], data[middle:end]))
        position = end
    return records


class Digest:
    """The running count and SHA-256 of a snapshot's records, which must be added in key order."""

    def __init__(self) -> None:
        self.count = 0
        self.last = b""
        """The key of the last record added."""
        self._hash = sha256()

    def add(self, key: bytes, packed: bytes) -> None:
        """Add a record, whose ``key`` must sort after all earlier ones. Raises ``ProtocolViolation``."""
        if key <= self.last:
            raise ProtocolViolation(f"record {key!r} of a snapshot comes after {self.last!r}")
        self.count += 1
        self.last = key
        self._hash.update(packed)

    def digest(self) -> bytes:
        return self._hash.digest()


class Trailer(NamedTuple):
    """A snapshot's trailer, sent with the last chunk: its record count, digest and position in the log."""

    records: int
    digest: bytes
    slot: Slot
    """The last slot folded into the snapshot."""
    revision: Revision
    chain: bytes
    ballot: Ballot
    """The sender's promised ballot, which is at or above any at which a slot up to ``slot`` was chosen."""
    memberships: tuple[tuple[Slot, Membership], ...]
    """The memberships in force after ``slot``, oldest first, each as (its first slot, membership)."""

    def history(self, first: Membership) -> tuple[tuple[Slot, Membership], ...]:
        """Return the memberships that Paxos needs to start at this snapshot. ``first``: the initial one."""
        return ((Slot(1), first), *(entry for entry in self.memberships if entry[0] > 1))

    def pack(self) -> bytes:
        packed: bytes = msgpack.packb(
            [
                self.records,
                self.digest,
                self.slot,
                self.revision,
                self.chain,
                list(self.ballot),
                [[first, membership.pack()] for first, membership in self.memberships],
            ]
        )
        return packed

    @staticmethod
    def unpack(data: bytes) -> Trailer:
        """Decode the output of ``pack``. Raises ``ProtocolViolation`` if ``data`` is malformed."""
        try:
            count, digest, slot, revision, chain, (round_, node), memberships = msgpack.unpackb(data)
            return Trailer(
                count,
                digest,
                Slot(slot),
                Revision(revision),
                chain,
                Ballot(round_, NodeId(node)),
                tuple((Slot(first), Membership.unpack(packed)) for first, packed in memberships),
            )
        except (ValueError, TypeError) as error:
            raise ProtocolViolation(f"the trailer of a snapshot does not decode: {error}") from error


def make_chunk(view: int, after: bytes, records: bytes, end: bytes) -> SnapshotChunk:
    return SnapshotChunk(view, after, records, end, _checksum(view, after, records, end))


def check_chunk(chunk: SnapshotChunk) -> list[Record]:
    """Return the records of a chunk. Raises ``ProtocolViolation`` if it is corrupt or out of order."""
    expected = _checksum(chunk.view, chunk.after, chunk.records, chunk.end)
    if chunk.checksum != expected:
        raise ProtocolViolation(
            f"a chunk of a snapshot has checksum {chunk.checksum:08x}, but its content gives {expected:08x}"
        )
    records = unpack_records(chunk.records)
    last = chunk.after
    for key, _value in records:
        if key <= last or key[:1] not in FAMILIES:
            raise ProtocolViolation(f"a chunk of a snapshot holds record {key!r} after {last!r}")
        last = key
    if not records and not chunk.end:
        raise ProtocolViolation("a chunk of a snapshot is empty")
    return records


def _checksum(view: int, after: bytes, records: bytes, end: bytes) -> int:
    head = crc32(after, crc32(_CHUNK.pack(view, len(after))))
    return crc32(end, crc32(records, head))
