"""Crash-safe replacement of the key space with a fetched snapshot. PURE.

The marker (``TRANSFER`` in phase ``INSTALLING``) is durable before the first step. From then on the node *is*
at the snapshot's slot: its core starts there, and the stored key space is invalid until the last step. The
steps only delete replaced records and copy staged ones, and the staged records are kept until the end. So the
installation is idempotent, and restarts from the beginning after a crash. This module only produces the
writes; the node's single writer stores them in order.

It deletes the whole key space, and the log up to the snapshot's slot. Merely accepted values must go too,
because a log record at or below the applied slot is trusted to be the chosen one (``paxos.effects``). It
keeps the promise, and the values accepted above that slot.
"""

from collections.abc import Iterator
from itertools import islice

from journal.limits import Limits
from journal.snapshots.fetch import Phase, Transfer, staged
from journal.snapshots.records import FAMILIES, Trailer
from journal.storage import Storage, Write
from journal.storage.batches import in_batches
from journal.storage.log import trimmed_write
from journal.storage.records import ENDED, LOG_FAMILIES, SPANS, STAGED, STATE, SUMMARY, family_end, number_key
from journal.storage.usage import Sized


def installation(storage: Storage, end: Trailer, records_max: int) -> Iterator[list[Write]]:
    """Yield the write batches that replace the key space with a fetched snapshot. Store each before taking
    the next. Fsync the last: it completes the new key space, and records the phase ``CLEARING``."""
    for start, stop in replaced_ranges(end):
        yield from removals(storage, start, stop, records_max)
    state: bytes | None = None
    for batch in in_batches(staged(storage), records_max):
        if batch[-1][0] == STATE:  # its key sorts last
            state = batch.pop()[1]
        yield list(batch)
    assert state is not None, "what is installed was checked before"
    yield [(STATE, state), trimmed_write(end.slot), Transfer(Phase.CLEARING).write()]


def has_room_to_install(storage: Storage, disk: Sized, limits: Limits) -> bool:
    """Return whether the disk has space for a second copy of the fetched snapshot, besides the old data."""
    free = storage.free_bytes()
    return free is None or free > disk.bytes_in(STAGED, family_end(STAGED)) + limits.disk_reserve_bytes


def replaced_ranges(end: Trailer) -> list[tuple[bytes, bytes]]:
    """Return the storage ranges that installing a snapshot deletes: the key space, and the log up to it."""
    whole = [(family, family_end(family)) for family in (*FAMILIES, ENDED, SPANS, SUMMARY)]
    return whole + [(family, number_key(family, end.slot + 1)) for family in LOG_FAMILIES]


def removals(storage: Storage, start: bytes, stop: bytes, records_max: int) -> Iterator[list[Write]]:
    """Yield batches that delete every record from ``start`` up to ``stop``."""
    keys = (key for key, _value in storage.iterate(start, stop))
    while batch := list(islice(keys, records_max)):
        yield [(key, None) for key in batch]


def clearing(storage: Storage, records_max: int) -> Iterator[list[Write]]:
    """Yield batches that delete the temporary copy of a fetched snapshot (the ``STAGED`` records)."""
    yield from removals(storage, STAGED, family_end(STAGED), records_max)
