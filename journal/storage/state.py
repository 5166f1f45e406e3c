"""The key space's state record: applied slot, revision and hash chain. PURE.

It is written in the same batch as the changes that it describes, so storage is always consistent with it.
"""

from typing import Final, NamedTuple, Protocol

import msgpack

from journal.errors import DataFolderError, RecordDamaged
from journal.storage.records import STATE, verify_checksum, with_checksum
from journal.types import Revision, Slot

FORMATS: Final = (1, 2)
"""The state record's formats. Format 1, used if no write is deferred, omits ``settled`` and ``pages``."""


class Reader(Protocol):
    def get(self, key: bytes) -> bytes | None: ...


class State(NamedTuple):
    """How far the stored key space has been folded and compacted. Stored in this order, after the format."""

    applied: Slot
    revision: Revision
    chain: bytes
    compacted: Revision
    forgotten_floor: int
    """Offers with a lower base revision may belong to an evicted session (``journal.space.sessions``)."""
    recent_floor: int
    """The index of recently changed keys covers all changes after this (``journal.space.recent``)."""
    settled: Slot
    """Key writes are stored for all slots up to this one; later ones may be deferred (``space.unstored``)."""
    pages: int
    """Count of superseded-version records (``older.Page``) after slot ``settled``, to detect a lost one."""

    def with_checksum(self) -> bytes:
        """Return the value to store under ``STATE``."""
        packed = [1, *self[:6]] if self.settled == self.applied else [2, *self]
        return with_checksum(STATE, msgpack.packb(packed))


def unpack_state(sealed: bytes) -> State:
    """Decode the state record. Raises ``RecordDamaged``, or ``DataFolderError`` for an unknown format."""
    try:
        form, *fields = msgpack.unpackb(verify_checksum(STATE, sealed))
        if form not in FORMATS:
            raise DataFolderError(f"the key space has format {form}; this version reads formats 1 and 2")
        return State._make(fields if form == 2 else [*fields, fields[0], 0])
    except (ValueError, TypeError, IndexError, KeyError) as error:
        raise RecordDamaged(STATE, f"it does not decode: {error}") from error


def read_state(reader: Reader) -> State | None:
    """Return the key space's state, or None if nothing has been folded yet."""
    raw = reader.get(STATE)
    return None if raw is None else unpack_state(raw)
