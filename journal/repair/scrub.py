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
    LOG_FAMILIES,
    NUMBER,
    OUTCOME,
    RECENT,
    STAGED,
    STATE,
    family_end,
    number_key,
    number_of,
    verify_checksum,
)
from journal.storage.state import read_state, unpack_state
from journal.types import Slot

FIRST_KEY = b"\0"
SCRUB_BYTES_PER_STEP = 1024 * 1024
GROWING_FAMILIES = (*LOG_FAMILIES, ENDED, HISTORY, RECENT)
"""The families to whose end every commit adds."""
ENDED_BYTES = 64
"""Approximate size of an entry in a slot's list of superseded versions. The scrub counts each as a record."""
RECORD_BYTES = 11
"""The least that LevelDB stores for a record besides its value. Keys share their prefixes."""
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

    def __init__(self, storage: Storage, cursor: bytes = FIRST_KEY) -> None:
        self.passes = 0
        """The number of completed scans of all records."""
        self.cursor = cursor
        """The key at which the scan goes on."""
        self.step_bytes = 0
        """How much of the store's size the last step has covered, at least."""
        self._storage = storage
        self._last_key = b""
        """The last key of the cursor's family when the scan reached it. Later ones wait for the next pass, or
        it would never get past a growing log."""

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
        size = count = self.step_bytes = 0
        index, metered = StoredIndex(view), _MeteredView(view)
        for key, value in islice(view.iterate(self.cursor, None), records_max):
            self.cursor = key + b"\0"
            count += 1
            size += len(value)
            self.step_bytes += len(value) + RECORD_BYTES
            # A staged snapshot is verified as a whole before it is used.
            if key[:1] == STAGED or self._is_appended(view, key):
                self.cursor = family_end(key[:1])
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
            self.cursor, self._last_key = FIRST_KEY, b""
        return errors

    def _is_appended(self, view: View, key: bytes) -> bool:
        family = key[:1]
        if family not in GROWING_FAMILIES:
            return False
        if self._last_key[:1] != family:
            self._last_key, _value = next(view.iterate(key, family_end(family), reverse=True))
        return key > self._last_key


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
