"""The records of how far storages had come: of this node's own starts, and what it knows of the members.
PURE.

These records are this node's own, as those of ``peers`` are: a snapshot of the space does not carry them.
"""

from __future__ import annotations

from struct import Struct

from journal.errors import RecordDamaged
from journal.storage import Storage, Write
from journal.storage.records import KNOWN, STARTS, family_end, number_key, number_of, seal, unseal
from journal.types import NodeId

_ENTRY = Struct(">QQ")
_MAINTENANCE = 0
"""In place of the random number of a start."""

Entries = tuple[tuple[int, int], ...]
"""(the random number of a start, synced batches), oldest first."""


def load_starts(storage: Storage) -> Entries:
    """Return the last starts of this node, each with the batches that were there at it."""
    sealed = storage.get(STARTS)
    return () if sealed is None else entries(STARTS, sealed)


def starts_write(starts: Entries) -> Write:
    return _write(STARTS, starts)


def maintenance_writes(storage: Storage) -> list[Write]:
    """Return what must go with the first batch that is written while the node does not run.

    Otherwise such batches would count as part of its last run, and an old copy could catch up with what the
    peers know of that run."""
    try:
        starts = load_starts(storage)
    except RecordDamaged:
        return []  # the next start reports it
    is_needed = starts and starts[-1][0] != _MAINTENANCE
    return [starts_write((*starts, (_MAINTENANCE, storage.synced)))] if is_needed else []


def load_known(storage: Storage) -> dict[NodeId, Entries]:
    """Return how far each member had come, after which start. Raises ``RecordDamaged``."""
    records = storage.iterate(KNOWN, family_end(KNOWN))
    return {NodeId(number_of(key)): entries(key, sealed) for key, sealed in records}


def known_write(node: NodeId, known: Entries) -> Write:
    return _write(number_key(KNOWN, node), known)


def forgotten_write(node: NodeId) -> Write:
    return number_key(KNOWN, node), None


def _write(key: bytes, said: Entries) -> Write:
    return key, seal(key, b"".join(_ENTRY.pack(*entry) for entry in said))


def entries(key: bytes, sealed: bytes) -> Entries:
    """Return what such a record says. Raises ``RecordDamaged``."""
    packed = unseal(key, sealed)
    if len(packed) % _ENTRY.size:
        raise RecordDamaged(key, "it is not a valid storage position")
    return tuple((start, batches) for start, batches in _ENTRY.iter_unpack(packed))
