"""The state record of the space: where it stands, in one record. PURE.

It is written in the same batch as what it speaks of, so storage is the space as of its slot, always.
"""

from __future__ import annotations

from typing import Final, NamedTuple, Protocol

import msgpack

from journal.errors import DataFolderError, RecordDamaged
from journal.storage.records import STATE, seal, unseal
from journal.types import Revision, Slot

FORMATS: Final = (1, 2)
"""Format 1 is of a space in which all is settled, and has not the fields that tell of that."""


class Reader(Protocol):
    def get(self, key: bytes) -> bytes | None: ...


class State(NamedTuple):
    """What the record holds, in its order, behind the format."""

    applied: Slot
    revision: Revision
    chain: bytes
    compacted: Revision
    forgotten_floor: int
    """See ``journal.space.sessions``."""
    recent_floor: int
    """See ``journal.space.recent``."""
    settled: Slot
    """Up to this slot the records of keys are those of the versions that it left (``space.unstored``)."""
    pages: int
    """Of how many slots after it there is a page (``journal.space.older``)."""

    def seal(self) -> bytes:
        """Return the value to store under ``STATE``."""
        packed = [1, *self[:6]] if self.settled == self.applied else [2, *self]
        return seal(STATE, msgpack.packb(packed))


def unpack_state(sealed: bytes) -> State:
    """Raises ``RecordDamaged``, or ``DataFolderError`` for a format that is not known here."""
    try:
        form, *fields = msgpack.unpackb(unseal(STATE, sealed))
        if form not in FORMATS:
            raise DataFolderError(f"the key space has format {form}; this version reads formats 1 and 2")
        return State._make(fields if form == 2 else [*fields, fields[0], 0])
    except (ValueError, TypeError, IndexError, KeyError) as error:
        raise RecordDamaged(STATE, f"it does not decode: {error}") from error


def read_state(reader: Reader) -> State | None:
    """Return the state of the space in ``reader``; None where nothing was folded."""
    sealed = reader.get(STATE)
    return None if sealed is None else unpack_state(sealed)
