"""Rebuilds a corrupt key space by replaying the node's own log. PURE except for its writes.

A corrupt record's contents are unknown, and other records may have been derived from it. So the whole key
space is deleted and the log, which has its own checksums and hash chain, is folded again. If the log is
trimmed or corrupt, the node continues like a lagging one: it learns the rest or fetches a snapshot.

**Why the applied slot may decrease.** It only marks the prefix of the log that is known to be chosen. With a
lower one, the node is in the same state as after a long partition: the records above it are still accepted
values. The promise, the accepted values and their identifiers are untouched, so its votes are unchanged.

The ``REBUILD`` marker is fsynced before anything is deleted, and removed in the last batch. After a crash in
between, the next start finds it and restarts the rebuild.
"""

from itertools import islice

import msgpack

from journal.errors import DataFolderError, RecordDamaged
from journal.limits import Limits
from journal.repair.replay import RECORDS_PER_BATCH, Replay
from journal.space import Space
from journal.storage import Storage
from journal.storage.log import LogStore
from journal.storage.positions import maintenance_writes
from journal.storage.records import (
    CURRENT,
    OUTCOME,
    REBUILD,
    SPACE_FAMILIES,
    SPANS,
    STATE,
    SUMMARY,
    family_end,
    number_of,
    verify_checksum,
    with_checksum,
)
from journal.storage.state import read_state
from journal.types import Slot


def is_key_space_damage(error: RecordDamaged) -> bool:
    """Return whether ``error`` concerns a record that replaying the log would restore."""
    return error.key[:1] in SPACE_FAMILIES


def check_space(storage: Storage) -> None:
    """Raise ``RecordDamaged`` if key space records exist but the record of the applied slot is missing.
    Otherwise the key space would be mistaken for an empty one, and the log applied to it a second time."""
    if storage.get(STATE) is not None:
        return
    for family in (OUTCOME, CURRENT):  # always written in the same batch as a state record
        if next(iter(storage.iterate(family, family_end(family))), None) is not None:
            raise RecordDamaged(STATE, "it is missing, though other key space records exist")


def needs_rebuild(storage: Storage) -> bool:
    return storage.get(REBUILD) is not None


async def mark(storage: Storage) -> None:
    """Durably mark the key space for a rebuild, recording the slot up to which the log is known chosen."""
    if needs_rebuild(storage):
        return
    packed: bytes = msgpack.packb([_folded(storage)])
    await storage.write([(REBUILD, with_checksum(REBUILD, packed)), *maintenance_writes(storage)], sync=True)


def _folded(storage: Storage) -> Slot:
    """Return the last slot that an intact record shows to have been folded."""
    try:
        state = read_state(storage)
        if state is not None:
            return state.applied
    except RecordDamaged, DataFolderError:
        pass
    # An outcome is written in the same batch as the state record that marks its slot as folded.
    for key, stored in storage.iterate(OUTCOME, family_end(OUTCOME), reverse=True):
        try:
            verify_checksum(key, stored)
        except RecordDamaged:
            continue
        return number_of(key)
    return Slot(0)


async def rebuild(storage: Storage, limits: Limits) -> tuple[Slot, Slot]:
    """Delete the key space and replay the log, as ``mark`` requested; return the (new, previous) applied
    slot. Raises ``StorageFailed``, or ``RecordDamaged`` if the marker itself is corrupt."""
    stored = storage.get(REBUILD)
    assert stored is not None
    [folded] = msgpack.unpackb(verify_checksum(REBUILD, stored))
    if maintenance := maintenance_writes(storage):  # Data of 1.0.0: it wrote the mark without them
        await storage.write(maintenance, sync=False)
    for family in (*SPACE_FAMILIES, SPANS, SUMMARY):
        start, stop = family, family_end(family)
        while keys := [key for key, _value in islice(storage.iterate(start, stop), RECORDS_PER_BATCH)]:
            await storage.write([(key, None) for key in keys], sync=False)
            start = keys[-1] + b"\0"  # or LevelDB would step over the markers of all earlier batches
    space = Space.load(
        storage, cache_records_max=limits.space_cache_records_max, log_reach_bytes=limits.log_reach_bytes
    )
    log, replay = LogStore(storage, limits), Replay(space, storage)
    while space.applied < folded:
        try:
            entries = log.read(Slot(space.applied + 1), folded, limits.learn_bytes_max)
        except RecordDamaged:
            break
        if not entries:
            break
        for entry in entries:
            await replay.fold(entry.slot, entry.value)
    await replay.flush()
    await storage.write([(REBUILD, None)], sync=True)
    return space.applied, Slot(folded)
