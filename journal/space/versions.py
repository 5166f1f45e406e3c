"""The versioned keys: current records and older versions. PURE.

Every key that exists has a *current* record: its creation and modification revisions, version number,
lease and value. A deletion leaves a *tombstone* as the current record. When a key is modified, its
previous record moves to *history*, keyed by the revision that ended (superseded) it, then the key. So
a current read is one get or one ordered scan, and history is a queue: it grows at the end (the cheapest
write order for an LSM tree) and compaction removes from the front. For a recently written version
only the metadata moves, because its value is in the log (``older``).

Past versions are found by following the key's own records, as in a skip list. Each has an *ordinal*, its
position among the records of the key, and a *trail*: the modification revisions of the records whose ordinals
are its own with low bits cleared (for 13 = 1101b: those of 8 = 1000b and 12 = 1100b). From a record newer
than ``at``, a read takes the first trail revision after ``at`` and steps back to the record that this
revision ended. Each step halves the interval that contains the result. So reading a key as of n
modifications ago takes log2(n) gets, and the trail costs log2(n) / 2 numbers per record.

Compaction is invisible to reads: at or after the compaction revision no trail leads to a record that
ended before it, and an older tombstone is treated as absent whether or not it has been removed.

A read consults three layers, newest first: folded slots that are not yet flushed, a ``cache``, and
storage, which temporarily has an outdated version of some keys (``unstored``). Records are plain tuples
(``Stored``), because the fold creates one for every mutation.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from heapq import merge
from itertools import chain, islice
from typing import Final, override

from journal.errors import RecordDamaged
from journal.space import copies, plain
from journal.space.cache import RecordCache
from journal.space.live import LiveKeys
from journal.space.moves import Move
from journal.space.older import Heads, OlderVersions, Page, PlaceOf, first_page
from journal.space.range_set import between
from journal.space.recent import RecentKeys
from journal.space.record import (
    ABSENT,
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
from journal.space.record import Superseded as Superseded
from journal.space.spans import LAST_SENTINEL, SPAN_KEYS
from journal.space.unstored import DeferredWrites, UnsettledSlot
from journal.space.work import ROWS_TOGETHER, Steps
from journal.storage import Reader, Write
from journal.storage.checksum import crc32
from journal.storage.records import CHECKSUM, CURRENT, HISTORY, NUMBER, SWEPT, verify_checksum, with_checksum
from journal.storage.state import State
from journal.types import Slot
from journal.versions import Record as Record

CACHED_PER_SLOT_MAX: Final = 262_144
"""Limit on the new records that an incrementally folded slot copies to the cache, as that cannot pause.
Beyond it, emptying a full cache takes less time."""
ITERATED_DELETIONS_MAX: Final = 4
"""Listed keys that are neither cached nor copied are iterated, up to this many deletions per key."""
HISTORY_GET_BYTES: Final = 4_096
"""A lookup in the history decodes a block of LevelDB."""
TOMBSTONES_CACHED_MAX: Final = 16_384
"""The newest tombstones, which stay in the cache. Most deleted keys are never read again."""
READ_BYTES_MAX: Final = 4 * 1024 * 1024
"""Bytes of records after which ``Versions.rows`` and a step of compaction end."""


class SlotChanges:
    """The key changes of one folded slot, kept until they are flushed, and indexed on the first read."""

    __slots__ = (
        "_ended",
        "_keys",
        "changed",
        "floor",
        "moves",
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
        moves: dict[bytes, Move],
    ) -> None:
        self.slot = slot
        self.revision = revision
        """The journal's revision after the slot."""
        self.changed = changed
        """The new current record of each changed key."""
        self.superseded = superseded
        """The versions that the slot superseded, in order, except ``moves``."""
        self.moves = moves
        self.outcome = outcome
        self.floor: int | None = None
        """The revision after which the log holds values that this slot superseded; None if it holds none."""
        self.older_bytes = 0
        """Bytes of the superseded versions that are stored with their values, not left in the log."""
        self._keys: list[bytes] | None = None
        self._ended: dict[tuple[bytes, int], Stored] | None = None

    def keys_in(self, start: bytes, end: bytes, keys_max: int | None = None) -> list[bytes]:
        if self._keys is None:
            self._keys = sorted(self.changed)
        return between(self._keys, start, end, keys_max)

    def ended(self, key: bytes, end: int) -> tuple[Stored, bool]:
        """Return the record of ``key`` that revision ``end`` of this slot superseded, and whether it includes
        its value."""
        if (move := self.moves.get(key)) is not None and move.end == end:
            return move.head, False
        if self._ended is None:
            self._ended = {(key, end): record for key, end, record in self.superseded}
        return self._ended[key, end], True


class Versions(RecordCache):
    """The multi-version store of the key space. Revisions are assigned by the fold, not here."""

    def __init__(
        self,
        reader: Reader,
        *,
        cache_records_max: int,
        cache_bytes_max: int,
        late_bytes: int,
        place_of: PlaceOf,
        recent: RecentKeys | None = None,
    ) -> None:
        super().__init__(cache_records_max, cache_bytes_max)
        self._place_of = place_of
        self._read_from(reader)
        self._unflushed: deque[SlotChanges] = deque()
        self._uncached: deque[SlotChanges] = deque()  # the oldest of those; their records may be uncached
        self.unstored = DeferredWrites(late_bytes)
        self.live = LiveKeys(partial(self._rows, extra=()), self._keep, recent or RecentKeys())
        self._tombstones: deque[tuple[bytes, int]] = deque()  # each key with the revision that deleted it
        self._history_gets = 0
        self._cursor = HISTORY  # compaction has removed all history before it

    def restore(self, state: State) -> None:
        """Restore the flushed revision, the deferred writes and the compaction cursor from storage."""
        self.flushed_revision = state.revision
        self.unstored.restore(self._reader, state)
        raw = self._reader.get(SWEPT)
        if raw is not None:
            self._cursor = verify_checksum(SWEPT, raw)

    def read_from(self, reader: Reader) -> None:
        """Switch to ``reader``, which must hold the same records."""
        assert not self._unflushed, "what is not in storage is not in the reader either"
        self._read_from(reader)

    def _read_from(self, reader: Reader) -> None:
        self._reader = reader
        self._older = OlderVersions(reader, self._place_of)

    # -- current records --------------------------------------------------------

    def leave_in_storage(self, key: bytes, record: Stored) -> bool:
        """Drop the current ``record`` of ``key`` from memory if storage has it; return whether it does."""
        is_stored = record[MODIFIED] <= self.flushed_revision and key not in self.unstored.records
        if is_stored:
            self._uncache(key)
        return is_stored

    @override
    def _stored(self, key: bytes) -> Stored:
        if self._uncached:
            for slot in reversed(self._uncached):
                if key in slot.changed:
                    return slot.changed[key]
        record = self.unstored.records.get(key)
        if record is None:
            stored_key = CURRENT + key
            raw = self._reader.get(stored_key)
            record = ABSENT if raw is None else decode(stored_key, raw)
        return record

    def rows(
        self, start: bytes, end: bytes, rows_max: int, extra: Sequence[bytes] = (), *, since: int
    ) -> tuple[list[tuple[bytes, Stored]], bytes | None]:
        """Return up to ``rows_max`` (key, current record) pairs of the range in order, fewer if they are
        large, and the next key (None at the end). They include the tombstones after revision ``since``, which
        must not be compacted, and maybe older ones. ``extra``: sorted keys that may be only in the cache."""
        rows: list[tuple[bytes, Stored]] = []
        size = 0
        position: bytes | None = start
        while position is not None and len(rows) < rows_max:
            start, left = position, rows_max - len(rows)
            keys, position = self.live.next_part(start, end, since, left)
            others = between(extra, start, position or end)
            if keys is None:
                more = self._rows(start, position or end, left, others)
            else:
                more = self._looked_up(sorted({*keys, *others})[:left])
            for row in islice(more, left):
                rows.append(row)
                size += len(row[1][PAYLOAD])
                if size > READ_BYTES_MAX:
                    self.bytes_loaded += size
                    return rows, row[0] + b"\0"
        return rows, rows[-1][0] + b"\0" if rows and len(rows) == rows_max else None

    def _looked_up(self, listed: list[bytes]) -> Iterator[tuple[bytes, Stored]]:
        for part, copied in self.copied(listed):
            for key in part:
                yield key, self.young.get(key) or copied.get(key) or self.load(key)

    def _rows(
        self, start: bytes, end: bytes, rows_max: int, extra: Sequence[bytes]
    ) -> Iterator[tuple[bytes, Stored]]:
        overlay = merge(*(slot.keys_in(start, end, rows_max) for slot in self._unflushed), extra)
        changed = next(overlay, None)
        for stored_key, raw in self.stored(start, end):
            key = stored_key[1:]
            while changed is not None and changed < key:
                yield changed, self.current(changed)
                changed = _next_after(overlay, changed)
            if changed == key:
                yield key, self.current(key)
                changed = _next_after(overlay, key)
            else:
                yield key, self.unstored.records.get(key) or decode(stored_key, raw)
        while changed is not None:
            yield changed, self.current(changed)
            changed = _next_after(overlay, changed)

    def stored(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the range's raw (storage key, checksummed record) pairs. They may be outdated for
        ``outdated_keys``, and for the keys of ``unstored.records``."""
        return self._reader.iterate(CURRENT + start, CURRENT + end if end else LAST_SENTINEL)

    def stored_backwards(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Like ``stored``, in descending order.

        A backward iterator runs on to the record before the last one that it yields, over any number of
        deletion markers. So the range's first record is read forwards, and stops that iterator.
        """
        for first in self.stored(start, end):
            stop = CURRENT + end if end else LAST_SENTINEL
            return chain(self._reader.iterate(first[0] + b"\0", stop, reverse=True), [first])
        return iter(())

    def outdated_keys(self, start: bytes, end: bytes) -> set[bytes]:
        """Return the keys of the range that unflushed slots have changed."""
        return {key for slot in self._unflushed for key in slot.keys_in(start, end)}

    # -- the index of live keys -------------------------------------------------

    def catch_up_index(self, keys: Iterable[bytes]) -> None:
        """Bring the restored index up to date with ``keys``, which changed after it was stored."""
        self.live.catch_up({key: self._peek(key) for key in keys})

    def copy_span(self, revision: int, bytes_max: float) -> int:
        """Run ``Copies.copy_next``, without changing the cache."""
        return self.live.copies.copy_next(revision, self._reader, self._peek, bytes_max)

    def copied(self, listed: list[bytes]) -> Iterator[tuple[list[bytes], dict[bytes, Stored]]]:
        """Yield the sorted, ``listed`` keys in parts, each with the records that a copy has of them. That is
        none if they are cached. A slot that is being folded may have newer ones."""
        done = first = 0
        while self.live.copies.size and first < len(listed) >= copies.KEYS_MIN:
            span = self.live.span_of(listed[first])
            last = bisect_left(listed, span.end, first) if span.end else len(listed)
            if span.copy and copies.is_wanted(listed[first:last], self.young):
                if done < first:
                    yield listed[done:first], {}
                yield from copies.read(self._reader, span.copy, listed[first:last])
                done = last
            first = last
        if done < len(listed):
            yield listed[done:], {}

    def copied_backwards(self, listed: list[bytes]) -> Iterator[tuple[list[bytes], dict[bytes, Stored]]]:
        """Like ``copied``, but yield the ascending, ``listed`` keys in descending order."""
        for stop in range(len(listed), 0, -SPAN_KEYS):  # so that little is decoded ahead of a byte limit
            for part, copied in reversed(list(self.copied(listed[max(0, stop - SPAN_KEYS) : stop]))):
                yield part[::-1], copied

    def is_cheaper_to_iterate(self, listed: list[bytes]) -> bool:
        """Return whether an iterator would read the sorted, ``listed`` keys faster than lookups."""
        if len(listed) < 2 or any(
            key in self.young or key in self._old or self.live.span_of(key).copy for key in _sample(listed)
        ):
            return False
        return self.live.deletions_between(listed[0], listed[-1]) <= ITERATED_DELETIONS_MAX * len(listed)

    # -- older versions ---------------------------------------------------------

    def at(self, key: bytes, record: Stored, revision: int) -> Stored:
        """Return the record of ``key`` as of ``revision``, which must not be compacted, walking back through
        history from ``record`` if that is newer."""
        if record[MODIFIED] <= revision:
            return record
        record, has_value, end = self._walk_back(key, record, revision)
        if has_value or not record[VERSION]:
            return record
        if end > self.flushed_revision:
            return Move(key, end, record, 0).read(self._reader)
        return parse(record[PAYLOAD] + self._older.value(key, record[MODIFIED]))

    def head_at(self, key: bytes, record: Stored, revision: int) -> Stored:
        """Like ``at``, but the result may lack its value, so no log entry is read."""
        return self._walk_back(key, record, revision)[0]

    def superseded_at(self, key: bytes, revision: int) -> Stored:
        """Return the record of ``key`` that ``revision`` superseded, maybe without its value, in one step.
        There must be one, and ``revision`` must be after the compaction."""
        return self._ended(key, revision)[0]

    def superseded_between(self, first: int, last: int, bytes_max: int) -> Heads | None:
        """Like ``OlderVersions.between``, but None if ``last`` is not flushed. The result may lack what was
        superseded up to the compaction."""
        return self._older.between(first, last, bytes_max) if last <= self.flushed_revision else None

    def superseded_by(self, puts: Sequence[tuple[bytes, int]], bytes_max: int) -> Heads | None:
        """Like ``superseded_between``, for ``OlderVersions.superseded_by``. ``puts`` are oldest first."""
        return self._older.superseded_by(puts, bytes_max) if puts[-1][1] <= self.flushed_revision else None

    def presence_at(self, key: bytes, record: Stored, revision: int) -> Stored:
        """Return a record that is a tombstone or ``ABSENT`` exactly if ``key`` was absent at ``revision``."""
        if record[VERSION] and record[CREATED] <= revision:
            return record
        return self._walk_back(key, record, revision)[0]

    @property
    def history_bytes_decoded(self) -> int:
        """A running total, by which a reader of old versions bounds its work."""
        return self._older.bytes_decoded + self._history_gets * HISTORY_GET_BYTES

    def changes_after(self, key: bytes, revision: int) -> tuple[int, int]:
        """Return how often ``key`` changed after ``revision``, and when first. Reads no log entry."""
        current = self.current(key)
        record, _has_value, end = self._walk_back(key, current, revision)
        return current[ORDINAL] - record[ORDINAL], end

    def _walk_back(self, key: bytes, record: Stored, revision: int) -> tuple[Stored, bool, int]:
        """Return (the record as of ``revision``, whether it has its value, the revision superseding it)."""
        has_value, end = True, 0
        while record[MODIFIED] > revision:
            ordinal, payload = record[ORDINAL], record[PAYLOAD]
            bits = ordinal.bit_count()
            trail = list(unpack_trail(payload, bits - 1))
            trail.append(record[MODIFIED])
            # Find the first record of the trail that is too new, and its ordinal.
            index = bisect_right(trail, revision)
            ordinal = _without_low_bits(ordinal, bits - 1 - index)
            end = trail[index]
            if ordinal == 1:
                return ABSENT, True, end
            record, has_value = self._ended(key, end)
            if record[ORDINAL] != ordinal - 1:
                raise RecordDamaged(
                    HISTORY + NUMBER.pack(end) + key,
                    f"it is record {record[ORDINAL]} of its key, but the trail leads to record {ordinal - 1}",
                )
        return record, has_value, end

    def _ended(self, key: bytes, end: int) -> tuple[Stored, bool]:
        """Return the record of ``key`` superseded at revision ``end``, and whether it includes its value."""
        if end > self.flushed_revision:
            for slot in self._unflushed:
                if end <= slot.revision:
                    return slot.ended(key, end)
        stored_key = HISTORY + NUMBER.pack(end) + key
        raw = self._reader.get(stored_key)
        self._history_gets += 1
        if raw is not None:
            return decode(stored_key, raw), True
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
        is_overlay: bool = False,
    ) -> Steps[None]:
        """Make a folded slot's key changes visible to reads, and append their storage records to ``writes``.

        The fold has already put the changed records in the cache, unless ``is_overlay``: then they become
        visible only after the last step. ``floor``: the log will retain the values written after this
        revision, so history need not copy them (``older``). ``entry_bytes``: the size of the slot's entry.
        """
        changed = changes.changed
        page = Page(floor, 0, [], [], [])
        unstored: dict[bytes, Stored] = {}
        cached_bytes = yield from self._store_superseded(changes, page, unstored, writes)
        for key, move in changes.moves.items():
            if not changed[key][VERSION]:
                self._tombstones.append((key, move.end))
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
        slot = UnsettledSlot(changes.slot, changes.revision, entry_bytes, list(unstored), bool(page.keys))
        settled = self.unstored.folded(slot, unstored, replaced)
        if settled:
            writes += _records(settled)
        self._unflushed.append(changes)
        if is_overlay and len(changed) > CACHED_PER_SLOT_MAX:
            self._empty_cache()
            return
        if is_overlay:
            cached_bytes = self._add_to_cache(changed)
        self._young_bytes += sum([len(record[PAYLOAD]) for record in changed.values()]) - cached_bytes
        self.trim()

    def _store_superseded(
        self, changes: SlotChanges, page: Page, unstored: dict[bytes, Stored], writes: list[Write]
    ) -> Steps[int]:
        """Add a slot's superseded versions to ``page`` without their values, or else whole to ``writes``. Add
        their successors to ``unstored`` if the write may be deferred. Return the cache bytes superseded."""
        before = self._unflushed[-1].revision if self._unflushed else self.flushed_revision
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
            if record[MODIFIED] > page.floor and _is_overwritten(record, end, changed[key]):
                page.keys.append(key)
                page.ends.append(end)
                page.heads.append(head_of(record))
                page.size += size
            else:  # the log will not retain the value long enough, or the key was deleted or re-created
                stored_key = HISTORY + NUMBER.pack(end) + key
                writes.append((stored_key, with_checksum(stored_key, record[PAYLOAD])))
                changes.older_bytes += size
                if not changed[key][VERSION]:
                    self._tombstones.append((key, end))
        return cached_bytes

    def _empty_cache(self) -> None:
        """Clear the cache. Unflushed records are looked up in their slots until they are flushed."""
        self._uncache_all()
        self._uncached = self._unflushed.copy()

    def flushed(self, slot: Slot) -> None:
        """Record that the writes of all slots up to ``slot`` are in storage."""
        unflushed = self._unflushed
        while unflushed and unflushed[0].slot <= slot:
            self.flushed_revision = unflushed.popleft().revision
        while self._uncached and self._uncached[0].slot <= slot:
            self._uncached.popleft()
        self.unstored.flushed(slot)
        tombstones = self._tombstones
        while len(tombstones) > TOMBSTONES_CACHED_MAX and tombstones[0][1] <= self.flushed_revision:
            key, revision = tombstones.popleft()
            record = self.young.get(key) or self._old.get(key)
            if record and record[MODIFIED] == revision:
                self._uncache(key)

    def outcome(self, slot: Slot) -> bytes | None:
        """Return the fold's packed decisions for ``slot`` if they are still unflushed, else None."""
        if not self._unflushed or slot < self._unflushed[0].slot:
            return None
        index = slot - self._unflushed[0].slot
        if index >= len(self._unflushed):
            return None
        changes = self._unflushed[index]
        assert changes.slot == slot, (changes.slot, slot)
        return changes.outcome

    # -- compaction -------------------------------------------------------------

    def log_needed_after(self, compacted: int) -> int:
        """Return the revision after which the log must be retained, because it holds the values of versions
        that are visible to reads at or after ``compacted``."""
        page = first_page(self._reader, compacted)
        if page is not None:
            floor = page.floor
        else:  # pages that are still in memory are newer than any stored page
            floors = (slot.floor for slot in self._unflushed if slot.floor is not None)
            floor = next(floors, compacted)
        return min(floor, compacted)

    def is_compacting(self, compacted: int) -> bool:
        """Return whether storage may still hold history that no read at or after ``compacted`` can see."""
        return self._cursor < self._sweep_end(compacted)

    def settle_step(self, compacted: int, max_records: int) -> list[Write]:
        """Return about ``max_records`` deferred writes of key versions, from slots up to ``compacted``."""
        settled = self.unstored.settle(compacted, max_records)
        return [(CURRENT + key, with_checksum(CURRENT + key, record[PAYLOAD])) for key, record in settled]

    def compact_step(self, compacted: int, max_records: int) -> list[Write]:
        """Return deletions of records that no read can see any more, examining up to ``max_records``. A
        tombstone is deleted together with the record that it superseded, which always exists."""
        stop = self._sweep_end(compacted)
        if self._cursor >= stop:
            return []
        writes: list[Write] = []
        cursor, size = stop, 0
        for count, (stored_key, raw) in enumerate(self._reader.iterate(self._cursor, stop), 1):
            writes.append((stored_key, None))
            end, key = NUMBER.unpack_from(stored_key, 1)[0], stored_key[9:]
            record = self._peek(key)
            if not record[VERSION] and record[MODIFIED] == end:
                self.live.narrow(key, compacted)
                writes.append((CURRENT + key, None))
                self._uncache(key)
            size += len(raw) + len(record[PAYLOAD])
            if count == max_records or size > READ_BYTES_MAX:
                cursor = stored_key + b"\0"
                break
        self._cursor = cursor
        if self._cursor == stop:
            self.live.swept()
        writes.append((SWEPT, with_checksum(SWEPT, self._cursor)))
        return writes

    def _sweep_end(self, compacted: int) -> bytes:
        # Stop at the flushed revision, or the cursor would skip history that is not yet in storage.
        return HISTORY + NUMBER.pack(min(compacted, self.flushed_revision) + 1)


def without_history(writes: list[Write], compacted: int) -> tuple[list[Write], int]:
    """Return ``writes`` with the values of compacted versions stripped, and the bytes of the remaining older
    versions. The stripped records are kept, because ``compact_step`` finds the tombstones through them."""
    kept: list[Write] = []
    left = 0
    for key, raw in writes:
        if raw is not None and key[:1] == HISTORY:
            if NUMBER.unpack_from(key, 1)[0] <= compacted:
                raw = with_checksum(key, head_of(decode(key, raw)))
            else:
                left += len(raw) - CHECKSUM.size
        kept.append((key, raw))
    return kept, left


def _sample(keys: list[bytes]) -> list[bytes]:
    """Return two of ``keys``, but not the first or last, which the end of a page has looked up."""
    return [keys[len(keys) // 3], keys[len(keys) * 2 // 3]]


def _is_overwritten(record: Stored, end: int, present: Stored) -> bool:
    """Return whether revision ``end`` overwrote ``record``, rather than deleting or re-creating the key, as
    far as the key's current record (``present``) shows."""
    return present[MODIFIED] != end or present[CREATED] == record[CREATED]


def _without_low_bits(ordinal: int, count: int) -> int:
    """Return ``ordinal`` with its ``count`` lowest one bits cleared."""
    for _ in range(count):
        ordinal &= ordinal - 1
    return ordinal


def _records(versions: Iterable[tuple[bytes, Stored]]) -> list[Write]:
    """Return the storage records of current versions. Inlines ``with_checksum`` to save a call per record."""
    pack_checksum = CHECKSUM.pack
    writes: list[Write] = []
    for key, record in versions:
        stored_key = b"k" + key
        payload = record[PAYLOAD]
        writes.append((stored_key, pack_checksum(crc32(payload, crc32(stored_key))) + payload))
    return writes


def public_record(record: Stored) -> Record:
    return tuple.__new__(Record, (*record[:PAYLOAD], value_of(record)))  # a third of the constructor's time


def _next_after(keys: Iterator[bytes], key: bytes) -> bytes | None:
    """Return the next of the sorted ``keys``, skipping duplicates of ``key``."""
    for candidate in keys:
        if candidate != key:
            return candidate
    return None
