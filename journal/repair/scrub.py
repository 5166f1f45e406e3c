"""The scrubber: a background scan of all records for corrupt and missing ones. PURE.

A corrupt record fails its checksum. A *missing* record leaves no trace of its own, but most records are
implied by others, and can be checked with one lookup:

===================  ==========================================================================
this record          implies
===================  ==========================================================================
an identifier        its value in the log
an outcome           the entry of its slot in the log, and the outcome of the previous slot
the state            the outcome of the applied slot, and the number of recent slots with a page
an older version     the key's current version (a tombstone is deleted with the versions it ended)
a slot's page        the current version of each key in it
a current version    the older version that it replaced, unless that is compacted
a current version    its entry in the index of live keys, if its span is listed
a lease binding      its key
a recent slot        the keys that it changed
===================  ==========================================================================

An *identifier* is a slot's ballot and checksum, an *outcome* its fold results, and its *page* the list of the
versions that it superseded.

Two losses go undetected. One is the current version of a key that has no lease and has not changed since the
last compaction or in the last ``FOLD_RECENT_BYTES_MAX`` of changes. The other is both records of a slot that
is accepted but not yet folded. ``docs/concepts/safety.md`` describes what detects these.
"""

from collections.abc import Iterator
from itertools import islice

import msgpack

from journal.commits import outcome_head
from journal.errors import RecordDamaged
from journal.space.older import first_page, unpack_page
from journal.space.record import MODIFIED, ORDINAL, decode, parse
from journal.space.spans import StoredIndex
from journal.space.unstored import missing_pages
from journal.storage import Storage, View
from journal.storage.log import trimmed_slot
from journal.storage.records import (
    ACCEPTED,
    BINDING,
    CURRENT,
    ENDED,
    HISTORY,
    IDENTIFIER,
    NUMBER,
    OUTCOME,
    RECENT,
    STAGED,
    STATE,
    number_key,
    number_of,
    verify_checksum,
)
from journal.storage.state import read_state, unpack_state
from journal.types import Slot

SCRUB_BYTES_PER_STEP = 1024 * 1024
ENDED_BYTES = 64
"""Approximate size of an entry in a slot's list of superseded versions. The scrub counts each as a record."""
LOOKUPS_PER_RECORD = 8
"""A step also ends after this many lookups for each record that it may check. One record can imply many."""


class _MeteredView:
    """A view that counts its lookups, and the bytes that they read."""

    def __init__(self, view: View) -> None:
        self.lookups = self.bytes = 0
        self._view = view

    def get(self, key: bytes) -> bytes | None:
        value = self._view.get(key)
        self.lookups += 1
        self.bytes += len(value or b"")
        return value

    def iterate(
        self, start: bytes, stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return self._view.iterate(start, stop, reverse=reverse)

    def close(self) -> None:
        self._view.close()


class Scrub:
    """Checks all stored records for corruption in key order, some at a time."""

    def __init__(self, storage: Storage) -> None:
        self.passes = 0
        """The number of completed scans of all records."""
        self._storage = storage
        self._cursor = b"\0"

    def step(self, records_max: int) -> list[RecordDamaged]:
        """Verify the next records, and return the errors found."""
        view = self._storage.view()
        try:
            return self.verify_next(view, records_max)
        finally:
            view.close()

    def verify_next(self, view: View, records_max: int) -> list[RecordDamaged]:
        """Verify the next records in the storage snapshot ``view``. May run in another thread."""
        errors: list[RecordDamaged] = []
        size = count = 0
        index, metered = StoredIndex(view), _MeteredView(view)
        for key, value in islice(view.iterate(self._cursor, None), records_max):
            self._cursor = key + b"\0"
            count += 1
            size += len(value)
            if key[:1] == STAGED:  # a staged snapshot is verified as a whole before it is used
                self._cursor = bytes([STAGED[0] + 1])
                break
            try:
                payload = verify_checksum(key, value)
                errors.extend(missing_records(metered, key, value, payload))
                if key[:1] == CURRENT:
                    errors.extend(index.errors(key[1:], parse(payload)))
            except RecordDamaged as error:
                if error.key == key:  # any other corrupt record is reported when the scan reaches it
                    errors.append(error)
            if key[:1] == ENDED:
                count += len(value) // ENDED_BYTES
            work = max(count, metered.lookups // LOOKUPS_PER_RECORD)
            if size + metered.bytes >= SCRUB_BYTES_PER_STEP or work >= records_max:
                break
        if count == 0:
            self.passes += 1
            self._cursor = b"\0"
        return errors


def missing_records(view: View, key: bytes, sealed: bytes, payload: bytes) -> Iterator[RecordDamaged]:
    """Yield an error for each record that the intact record ``key`` implies, but that is missing. Raises
    ``RecordDamaged`` if a record cannot be decoded."""
    family = key[:1]
    if family == IDENTIFIER:
        yield from _missing(view, ACCEPTED + key[1:], "its identifier exists")
    elif family == OUTCOME:
        yield from _missing(view, ACCEPTED + key[1:], "its slot is folded and not trimmed")
        slot = number_of(key)
        if slot > trimmed_slot(view) + 1:
            yield from _missing(view, number_key(OUTCOME, Slot(slot - 1)), "the next slot has one")
    elif family == STATE:
        state = unpack_state(sealed)
        if state.applied > trimmed_slot(view):
            yield from _missing(view, number_key(OUTCOME, state.applied), "its slot is the applied one")
        yield from missing_pages(view, state)
    elif family == HISTORY:
        yield from _missing(view, CURRENT + key[9:], "an older version of the key exists")
    elif family == ENDED:
        page, compacted = unpack_page(key, sealed), _compacted(view)
        for name, end in zip(page.keys, page.ends, strict=True):
            if end > compacted:
                yield from _missing(view, CURRENT + name, "an older version of the key exists")
    elif family == CURRENT:
        record = decode(key, sealed)
        if record[ORDINAL] > 1 and record[MODIFIED] > _compacted(view):
            older = HISTORY + NUMBER.pack(record[MODIFIED]) + key[1:]
            if view.get(older) is None and not _is_in_page(view, key[1:], record[MODIFIED]):
                yield RecordDamaged(older, "it is missing, though the version that replaced it exists")
    elif family == BINDING:
        yield from _missing(view, CURRENT + key[9:], "a lease is bound to it")
    elif family == RECENT:
        slot = number_of(key)
        _last, *keys = msgpack.unpackb(payload)
        if _is_after_compaction(view, slot):
            for changed in keys:
                yield from _missing(view, CURRENT + changed, f"slot {slot} changed it")


def _is_in_page(view: View, key: bytes, end: int) -> bool:
    """Return whether some slot's list of superseded versions has ``key``, replaced at revision ``end``."""
    page = first_page(view, end - 1)
    return page is not None and (key, end) in zip(page.keys, page.ends, strict=True)


def _missing(view: View, key: bytes, why: str) -> Iterator[RecordDamaged]:
    if view.get(key) is None:
        yield RecordDamaged(key, f"it is missing, though {why}")


def _compacted(view: View) -> int:
    state = read_state(view)
    return 0 if state is None else state.compacted


def _is_after_compaction(view: View, slot: Slot) -> bool:
    """Return whether all changes of ``slot`` are newer than the compacted revision. A compacted delete may
    have left no record."""
    key = number_key(OUTCOME, slot)
    sealed = view.get(key)
    return sealed is not None and outcome_head(verify_checksum(key, sealed)).before >= _compacted(view)
