"""Storage position records, for detecting a data directory that was restored from an old copy. PURE.

A *position* is a process start's random id and a count of synced batches. A node records its own recent
starts and each member's known positions (``journal.repair.old_copies``). Snapshots do not include them.
"""

from struct import Struct

from journal.errors import RecordDamaged
from journal.storage import Storage, Write
from journal.storage.records import (
    KNOWN,
    STARTS,
    family_end,
    number_key,
    number_of,
    verify_checksum,
    with_checksum,
)
from journal.types import NodeId

_ENTRY = Struct(">QQ")
_MAINTENANCE = 0
"""The run id under which batches are counted if an offline tool writes them while the node is stopped."""

Entries = tuple[tuple[int, int], ...]
"""(random id of a process start, number of synced batches), oldest first."""


def load_starts(storage: Storage) -> Entries:
    """Return this node's recent process starts, each with the number of synced batches at that time."""
    raw = storage.get(STARTS)
    return () if raw is None else entries(STARTS, raw)


def starts_write(starts: Entries) -> Write:
    return _write(STARTS, starts)


def maintenance_writes(storage: Storage) -> list[Write]:
    """Return the writes that an offline tool must add to its first batch, to record it as a separate run.

    Otherwise its batches would count as part of the node's last run, and an old copy of the directory could
    reach the batch count that peers recorded for that run.
    """
    try:
        starts = load_starts(storage)
    except RecordDamaged:
        return []  # the next start reports it
    is_needed = starts and starts[-1][0] != _MAINTENANCE
    return [starts_write((*starts, (_MAINTENANCE, storage.synced)))] if is_needed else []


def load_known(storage: Storage) -> dict[NodeId, Entries]:
    """Return each member's known count of synced batches per process start. Raises ``RecordDamaged``."""
    records = storage.iterate(KNOWN, family_end(KNOWN))
    return {NodeId(number_of(key)): entries(key, raw) for key, raw in records}


def known_write(node: NodeId, known: Entries) -> Write:
    return _write(number_key(KNOWN, node), known)


def forgotten_write(node: NodeId) -> Write:
    return number_key(KNOWN, node), None


def _write(key: bytes, positions: Entries) -> Write:
    return key, with_checksum(key, b"".join(_ENTRY.pack(*entry) for entry in positions))


def entries(key: bytes, sealed: bytes) -> Entries:
    """Decode a record of (process start id, synced batch count) pairs. Raises ``RecordDamaged``."""
    packed = verify_checksum(key, sealed)
    if len(packed) % _ENTRY.size:
        raise RecordDamaged(key, "it is not a valid storage position")
    return tuple((start, batches) for start, batches in _ENTRY.iter_unpack(packed))
