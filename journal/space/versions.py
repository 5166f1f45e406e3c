"""The versioned keys: current records, older versions, and the cache over storage. PURE.

Every key that exists has a *current* record: when it was created, when last modified, how often,
its lease and its value. A deletion leaves a *tombstone* as the current record. When a key is
modified, the record it had moves to *history*, under the revision that ended it, then the key. So
the present is one get or one ordered scan, and history is a queue: it grows at its end (the order
in which an LSM tree takes writes most cheaply) and compaction takes it away from its front. Of a
version that was made not long before, only the numbers move: its value is in the log (``older``).

The past is found along the key's own records. Each has an *ordinal*, counting the records of the
key, and carries a *trail*: the modification revisions of the records whose ordinals are its own
with low bits cleared (of 13 = 1101b: those of 8 = 1000b and 12 = 1100b). A record before which
``at`` lies is stepped back from to the one that ended where the first revision of its trail after
``at`` began; the stretch in which the answer lies halves with each step. So reading a key as of n
modifications ago takes log2(n) gets, and costs log2(n) / 2 numbers a record.

Compaction leaves no trace that a read could see: at or after the compaction revision no trail leads
to a record that ended before it, and a tombstone made before it counts as nothing, there or not.

Three layers answer a read, newest first: what was folded and is not in storage yet, a cache, and
storage, which has an older version of some keys for a while (``unstored``). Records are plain tuples
(``Stored``), because the fold makes one for every mutation.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Final

from journal.errors import RecordDamaged
from journal.space import plain
from journal.space.looked import between
from journal.space.older import OlderVersions, Page, PlaceOf, first_page
from journal.space.record import (
    ABSENT,
    BOUND_TO,
    CREATED,
    MODIFIED,
    ORDINAL,
    PAYLOAD,
    VERSION,
    Stored,
    decode,
    head_of,
    parse,
    unpack_trail,
    value_of,
)
from journal.space.unstored import Unsettled, Unstored
from journal.space.work import ROWS_TOGETHER, Steps
from journal.storage import Reader, Write
from journal.storage.checksum import crc32
from journal.storage.records import CHECKSUM, CURRENT, HISTORY, NUMBER, SWEPT, family_end, seal, unseal
from journal.storage.state import State
from journal.types import Revision, Slot
from journal.versions import Record as Record

TAKEN_IN_MAX: Final = 16_384
"""So many records of a slot that was folded aside go into the cache, which cannot be done in steps."""

Superseded = tuple[bytes, int, Stored]
"""(key, the revision that ended the record, the record)."""


class SlotChanges:
    """What the fold of one slot made of the keys. It is kept until it is in storage, and indexed only if
    somebody reads it."""

    __slots__ = (
        "_ended",
        "_keys",
        "changed",
        "floor",
        "older_bytes",
        "outcome",
        "revision",
        "slot",
        "superseded",
    )

    def __init__(
        self,
        slot: Slot,
        revision: int,
        changed: dict[bytes, Stored],
        superseded: list[Superseded],
        outcome: bytes,
    ) -> None:
        self.slot = slot
        self.revision = revision
        """The journal's after it."""
        self.changed = changed
        """The present version of each key that it changed."""
        self.superseded = superseded
        """The versions that it ended, in the order in which they ended."""
        self.outcome = outcome
        self.floor: int | None = None
        """Of its page, if it has one (``older``)."""
        self.older_bytes = 0
        """Of the versions that it ended and that are stored whole."""
        self._keys: list[bytes] | None = None
        self._ended: dict[tuple[bytes, int], Stored] | None = None

    def keys_in(self, start: bytes, end: bytes, keys_max: int | None = None) -> list[bytes]:
        if self._keys is None:
            self._keys = sorted(self.changed)
        return between(self._keys, start, end, keys_max)

    def ended(self, key: bytes, end: int) -> Stored:
        """Return the record of ``key`` that revision ``end``, of this fold, ended."""
        if self._ended is None:
            self._ended = {(key, end): record for key, end, record in self.superseded}
        return self._ended[key, end]


class Versions:
    """The keys of the space. It does not know what a revision means, only the fold does."""

    def __init__(
        self,
        reader: Reader,
        *,
        cache_records_max: int,
        cache_bytes_max: int,
        late_bytes: int,
        place_of: PlaceOf,
    ) -> None:
        self._place_of = place_of
        self._read_from(reader)
        self._cache_records_max = cache_records_max
        self._cache_bytes_max = cache_bytes_max
        # The cache: two generations, each key in one of them at most. What is used moves to the young one;
        # what is too much goes from the old one, a record at a time; when none is left there, the young
        # one becomes old. No bookkeeping on a hit, no look at many records at once.
        self.young: dict[bytes, Stored] = {}
        self._old: dict[bytes, Stored] = {}
        self._young_bytes = 0  # of payloads; a little more where tombstones were put anew
        self._old_bytes = 0
        self._unflushed: deque[SlotChanges] = deque()
        self._uncached: deque[SlotChanges] = deque()  # the first of those, whose records the cache may lack
        self.unstored = Unstored(late_bytes)
        self._flushed_revision = 0
        self._cursor = HISTORY  # compaction has removed all history before it

    def restore(self, state: State) -> None:
        """Say where storage stands, and find out how far compaction has come, and what is unstored."""
        self._flushed_revision = state.revision
        self.unstored.restore(self._reader, state)
        sealed = self._reader.get(SWEPT)
        if sealed is not None:
            self._cursor = unseal(SWEPT, sealed)

    def read_from(self, reader: Reader) -> None:
        """Read from ``reader`` from now on, which holds the same."""
        assert not self._unflushed, "what is not in storage is not in the reader either"
        self._read_from(reader)

    def _read_from(self, reader: Reader) -> None:
        self._reader = reader
        self._older = OlderVersions(reader, self._place_of)

    # -- current records --------------------------------------------------------

    def current(self, key: bytes) -> Stored:
        """Return the current record of ``key``, maybe a tombstone or ``ABSENT``."""
        return self.young.get(key) or self.load(key)

    def load(self, key: bytes) -> Stored:
        """Like ``current``, for a key that is not in ``young``."""
        record = self._old.pop(key, None)
        if record is None:
            record = self._stored(key)
        else:
            self._old_bytes -= len(record[PAYLOAD])
        self.young[key] = record
        self._young_bytes += len(record[PAYLOAD])
        return record

    def _stored(self, key: bytes) -> Stored:
        """Return the current record of ``key``, if it is not in the cache."""
        if self._uncached:
            for slot in reversed(self._uncached):
                if key in slot.changed:
                    return slot.changed[key]
        record = self.unstored.records.get(key)
        if record is None:
            stored_key = CURRENT + key
            sealed = self._reader.get(stored_key)
            record = ABSENT if sealed is None else decode(stored_key, sealed)
        return record

    def rows(
        self, start: bytes, end: bytes, rows_max: int, extra: Sequence[bytes] = ()
    ) -> tuple[list[tuple[bytes, Stored]], bytes | None]:
        """Return the first (key, current record) of the range in order, tombstones too, and the key from
        which on there may be more.

        ``extra`` are more keys of the range, sorted, that may be in the cache only.
        """
        found = list(islice(self._rows(start, end, rows_max, extra), rows_max))
        return found, found[-1][0] + b"\0" if len(found) == rows_max else None

    def _rows(
        self, start: bytes, end: bytes, rows_max: int, extra: Sequence[bytes]
    ) -> Iterator[tuple[bytes, Stored]]:
        overlay = merge(*(slot.keys_in(start, end, rows_max) for slot in self._unflushed), extra)
        stop = CURRENT + end if end else family_end(CURRENT)
        changed = next(overlay, None)
        for stored_key, sealed in self._reader.iterate(CURRENT + start, stop):
            key = stored_key[1:]
            while changed is not None and changed < key:
                yield changed, self.current(changed)
                changed = _next_after(overlay, changed)
            if changed == key:
                yield key, self.current(key)
                changed = _next_after(overlay, key)
            else:
                yield key, self.unstored.records.get(key) or decode(stored_key, sealed)
        while changed is not None:
            yield changed, self.current(changed)
            changed = _next_after(overlay, changed)

    def stored(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield (storage's key, sealed record) of the range as storage has it: of some keys there is
        ``news``."""
        return self._reader.iterate(CURRENT + start, CURRENT + end if end else family_end(CURRENT))

    def news(self, start: bytes, end: bytes, stored: Iterable[bytes]) -> set[bytes]:
        """Return the keys of the range that storage may not have as they are: of those ``stored`` in it, and
        of those that are not."""
        news = {key for slot in self._unflushed for key in slot.keys_in(start, end)}
        unstored = self.unstored.records
        return news.union(unstored.keys() & stored) if unstored else news

    # -- older versions ---------------------------------------------------------

    def at(self, key: bytes, record: Stored, revision: int) -> Stored:
        """Return the record of ``key`` as of ``revision``; ``record`` is a later one, or it itself.

        ``revision`` must not be below the compaction revision.
        """
        if record[MODIFIED] <= revision:
            return record
        record, is_whole, _end = self._walk_back(key, record, revision)
        if is_whole or not record[VERSION]:
            return record
        return parse(record[PAYLOAD] + self._older.value(key, record[MODIFIED]))

    def changes_after(self, key: bytes, revision: int) -> tuple[int, int]:
        """Return how often ``key`` has changed after ``revision``, and when first. It reads no log entry."""
        current = self.current(key)
        record, _is_whole, end = self._walk_back(key, current, revision)
        return current[ORDINAL] - record[ORDINAL], end

    def _walk_back(self, key: bytes, record: Stored, revision: int) -> tuple[Stored, bool, int]:
        """Return the record as of ``revision``, whether it has its value, and the revision that ended it."""
        is_whole, end = True, 0
        while record[MODIFIED] > revision:
            ordinal, payload = record[ORDINAL], record[PAYLOAD]
            bits = ordinal.bit_count()
            trail = list(unpack_trail(payload, bits - 1))
            trail.append(record[MODIFIED])
            # The first of the trail that is too new, and what its ordinal is.
            index = bisect_right(trail, revision)
            ordinal = _without_low_bits(ordinal, bits - 1 - index)
            end = trail[index]
            if ordinal == 1:
                return ABSENT, True, end
            record, is_whole = self._ended(key, end)
            if record[ORDINAL] != ordinal - 1:
                raise RecordDamaged(
                    HISTORY + NUMBER.pack(end) + key,
                    f"it is record {record[ORDINAL]} of its key, but the trail leads to record {ordinal - 1}",
                )
        return record, is_whole, end

    def _ended(self, key: bytes, end: int) -> tuple[Stored, bool]:
        """Return the record of ``key`` that revision ``end`` ended, and whether it has its value."""
        if end > self._flushed_revision:
            for slot in self._unflushed:
                if end <= slot.revision:
                    return slot.ended(key, end), True
        stored_key = HISTORY + NUMBER.pack(end) + key
        sealed = self._reader.get(stored_key)
        if sealed is not None:
            return decode(stored_key, sealed), True
        head = self._older.head(key, end)
        if head is None:
            raise RecordDamaged(stored_key, "it is missing, though a later record leads to it")
        return parse(head), False

    # -- writing ----------------------------------------------------------------

    def commit(
        self,
        changes: SlotChanges,
        writes: list[Write],
        *,
        floor: int,
        entry_bytes: int,
        is_aside: bool = False,
    ) -> Steps[None]:
        """Take in what a fold made of the keys, and append its records to ``writes``.

        The fold has put what it changed into ``young`` already, each in the place of what it found there;
        but not if it ``is_aside``: then nobody sees any of it before all is done.
        ``floor``: the log has the values that were put after it, and keeps them (``older``).
        ``entry_bytes``: of what was folded.
        """
        changed = changes.changed
        page = Page(floor, 0, [], [], [])
        unstored: dict[bytes, Stored] = {}
        cached_bytes = yield from self._end(changes, page, unstored, writes)
        if page.keys:
            changes.floor = floor
            writes.append(page.record(changes.revision))
        replaced: list[bytes] = []
        if len(unstored) < len(changed):
            items, waiting = iter(changed.items()), self.unstored.records
            for _ in range(0, len(changed), ROWS_TOGETHER):
                stored = [item for item in islice(items, ROWS_TOGETHER) if item[0] not in unstored]
                writes += _records(stored)
                replaced += [key for key, _record in stored if key in waiting]
                yield ROWS_TOGETHER
        slot = Unsettled(changes.slot, changes.revision, entry_bytes, list(unstored), bool(page.keys))
        settled = self.unstored.folded(slot, unstored, replaced)
        if settled:
            writes += _records(settled)
        self._unflushed.append(changes)
        if is_aside and len(changed) > TAKEN_IN_MAX:
            self._empty_cache()
            return
        if is_aside:
            cached_bytes = self._take_in(changed)
        self._young_bytes += sum([len(record[PAYLOAD]) for record in changed.values()]) - cached_bytes
        self.trim()

    def _end(
        self, changes: SlotChanges, page: Page, unstored: dict[bytes, Stored], writes: list[Write]
    ) -> Steps[int]:
        """Put the versions that a slot ended into its ``page``, or append them whole to ``writes``; and what
        took their places into ``unstored``, where it may wait. Return the bytes of those that were cached."""
        before = self._unflushed[-1].revision if self._unflushed else self._flushed_revision
        changed, superseded = changes.changed, changes.superseded
        index, cached_bytes = 0, 0
        while index < len(superseded):
            index, size = plain.end(superseded, index, before, changed, page, unstored)
            cached_bytes += size
            page.size += size
            if index == len(superseded):
                break
            key, end, record = superseded[index]
            index += 1
            if index % ROWS_TOGETHER == 0:
                yield ROWS_TOGETHER
            size = len(record[PAYLOAD])
            if record[MODIFIED] <= before:
                cached_bytes += size
            if record[MODIFIED] > page.floor and _is_put_over(record, end, changed[key]):
                page.keys.append(key)
                page.ends.append(end)
                page.heads.append(head_of(record))
                page.size += size
            else:  # the log does not have it for long enough, or the key was deleted, or is created anew
                stored_key = HISTORY + NUMBER.pack(end) + key
                writes.append((stored_key, seal(stored_key, record[PAYLOAD])))
                changes.older_bytes += size
        return cached_bytes

    def _take_in(self, changed: dict[bytes, Stored]) -> int:
        """Put ``changed`` into the cache; return the bytes of what it had of these keys as young."""
        for key in changed.keys() & self._old.keys():
            self._old_bytes -= len(self._old.pop(key)[PAYLOAD])
        young = self.young
        cached_bytes = sum([len(young[key][PAYLOAD]) for key in changed.keys() & young.keys()])
        young.update(changed)
        return cached_bytes

    def _empty_cache(self) -> None:
        """Forget all that is cached. What is not in storage yet is looked up in its slot until it is."""
        self.young, self._young_bytes = {}, 0
        self._old, self._old_bytes = {}, 0
        self._uncached = self._unflushed.copy()

    def trim(self) -> None:
        """Keep the cache within its bounds. Not while somebody holds ``young``."""
        if not self._evict():
            self._old, self._old_bytes = self.young, self._young_bytes
            self.young, self._young_bytes = {}, 0
            self._evict()

    def _evict(self) -> bool:
        """Drop old records until the cache is within its bounds; return whether it is.

        What is not in storage yet stays, as young: the cache is all that has it.
        """
        young, old, flushed = self.young, self._old, self._flushed_revision
        while (
            len(young) + len(old) > self._cache_records_max
            or self._young_bytes + self._old_bytes > self._cache_bytes_max
        ):
            if not old:
                return False
            key, record = old.popitem()
            size = len(record[PAYLOAD])
            self._old_bytes -= size
            if record[MODIFIED] > flushed:
                young[key] = record
                self._young_bytes += size
        return True

    def flushed(self, slot: Slot) -> None:
        """Say that the writes of every fold up to ``slot`` are in storage."""
        unflushed = self._unflushed
        while unflushed and unflushed[0].slot <= slot:
            self._flushed_revision = unflushed.popleft().revision
        while self._uncached and self._uncached[0].slot <= slot:
            self._uncached.popleft()
        self.unstored.flushed(slot)

    def outcome(self, slot: Slot) -> bytes | None:
        """Return the outcome record of ``slot``, if it is not in storage yet."""
        if not self._unflushed or slot < self._unflushed[0].slot:
            return None
        index = slot - self._unflushed[0].slot
        if index >= len(self._unflushed):
            return None
        found = self._unflushed[index]
        assert found.slot == slot, (found.slot, slot)
        return found.outcome

    # -- compaction -------------------------------------------------------------

    def log_needed_after(self, compacted: int) -> int:
        """Return the revision after which the log has values of versions that a reader at or after
        ``compacted`` can see."""
        page = first_page(self._reader, compacted)
        if page is not None:
            floor = page.floor
        else:  # those in memory are later
            floors = (slot.floor for slot in self._unflushed if slot.floor is not None)
            floor = next(floors, compacted)
        return min(floor, compacted)

    def is_compacting(self, compacted: int) -> bool:
        """Whether storage still holds what no read at or after ``compacted`` can see."""
        return self._cursor < self._sweep_end(compacted)

    def settle_step(self, compacted: int, max_records: int) -> list[Write]:
        """Return the records of unstored versions that compaction has come to, about ``max_records``."""
        settled = self.unstored.settle(compacted, max_records)
        return [(CURRENT + key, seal(CURRENT + key, record[PAYLOAD])) for key, record in settled]

    def compact_step(self, compacted: int, max_records: int) -> list[Write]:
        """Return removals of what no read can see any more, looking at up to ``max_records``.

        A tombstone goes together with the record that it ended: there always is one.
        """
        stop = self._sweep_end(compacted)
        if self._cursor >= stop:
            return []
        found = list(islice(self._reader.iterate(self._cursor, stop), max_records))
        writes: list[Write] = []
        for stored_key, _sealed in found:
            writes.append((stored_key, None))
            end, key = NUMBER.unpack_from(stored_key, 1)[0], stored_key[9:]
            record = self._peek(key)
            if not record[VERSION] and record[MODIFIED] == end:
                writes.append((CURRENT + key, None))
                self._uncache(key)
        self._cursor = found[-1][0] + b"\0" if len(found) == max_records else stop
        writes.append((SWEPT, seal(SWEPT, self._cursor)))
        return writes

    def _uncache(self, key: bytes) -> None:
        """Drop a deleted key from the cache: names that are used once would fill it."""
        if key in self.young:
            self._young_bytes -= len(self.young.pop(key)[PAYLOAD])
        elif key in self._old:
            self._old_bytes -= len(self._old.pop(key)[PAYLOAD])

    def _sweep_end(self, compacted: int) -> bytes:
        # History that is not in storage yet would be passed over unseen.
        return HISTORY + NUMBER.pack(min(compacted, self._flushed_revision) + 1)

    def _peek(self, key: bytes) -> Stored:
        """Like ``current``, but leaves the cache as it is."""
        return self.young.get(key) or self._old.get(key) or self._stored(key)


def without_history(writes: list[Write], compacted: int) -> tuple[list[Write], int]:
    """Return ``writes`` without the values of older versions that no read can see any more, and the bytes
    of those that stay. The records themselves stay: by them ``compact_step`` finds the tombstones."""
    kept: list[Write] = []
    left = 0
    for key, sealed in writes:
        if sealed is not None and key[:1] == HISTORY:
            if NUMBER.unpack_from(key, 1)[0] <= compacted:
                sealed = seal(key, head_of(decode(key, sealed)))
            else:
                left += len(sealed) - CHECKSUM.size
        kept.append((key, sealed))
    return kept, left


def _is_put_over(record: Stored, end: int, present: Stored) -> bool:
    """Whether the key went on after ``record``, which revision ``end`` ended: it was neither deleted then, as
    far as ``present`` tells, nor created anew."""
    return present[MODIFIED] != end or present[CREATED] == record[CREATED]


def _without_low_bits(ordinal: int, count: int) -> int:
    """Return ``ordinal`` with its ``count`` lowest one bits cleared."""
    for _ in range(count):
        ordinal &= ordinal - 1
    return ordinal


def _records(versions: Iterable[tuple[bytes, Stored]]) -> list[Write]:
    """Return the records of present versions. As ``seal`` makes them, without a call for each."""
    pack_checksum = CHECKSUM.pack
    writes: list[Write] = []
    for key, record in versions:
        stored_key = b"k" + key
        payload = record[PAYLOAD]
        writes.append((stored_key, pack_checksum(crc32(payload, crc32(stored_key))) + payload))
    return writes


def shown(record: Stored) -> Record:
    """Return a live record as readers see it."""
    return Record(
        Revision(record[CREATED]),
        Revision(record[MODIFIED]),
        record[VERSION],
        record[BOUND_TO],
        value_of(record),
    )


def _next_after(keys: Iterator[bytes], key: bytes) -> bytes | None:
    """Return the next of sorted ``keys`` that is not ``key`` again."""
    for found in keys:
        if found != key:
            return found
    return None
