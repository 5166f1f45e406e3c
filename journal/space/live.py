"""The index of live keys, with which a range is read without passing its deleted keys. PURE.

An iterator pays for every key that was deleted in its range: for the tombstone until compaction removes it,
and then for LevelDB's deletion marker. So where deletions are common, a *span* of the key space lists its
live keys (``spans``), and reads find those in the cache, or in a copy of the span (``copies``). Elsewhere
nothing is listed: creating a key costs the index nothing, and reads iterate. A read of the recent past adds
the keys that changed since (``recent``); one of an older revision iterates the ranges with later tombstones.

The index is derived and local to a node. It is in no snapshot, and no result depends on it.

**Sentinels.** LevelDB's iterator goes on to the next record, however many markers lie between, before it
notices the end of its range. So a listed span that follows an unlisted one begins with a *sentinel*, a
tombstone that stays. Another follows the last key, because the next family is that of the leases.
Backward scans need no sentinels of their own (``Versions.stored_backwards``).

**Recovery.** Spans that are split or joined are stored at once. A span whose keys have changed is stored
later, so that one write covers many changes. The header names the *checkpoint*, a revision that all stored
spans reflect, and a starting node looks up the keys that changed after it, which ``recent`` stores anyway.
That also covers slots folded by a release without this index. If it is not possible, or the index is missing
or damaged, all keys become one unlisted span, which is reindexed in the background. That is the migration: it
can be interrupted at any point, and until it ends reads are only slower.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Final

from journal.errors import RecordDamaged
from journal.space import dead_ranges, spans
from journal.space.copies import Copies, piece_key
from journal.space.moves import Move
from journal.space.range_set import between, part_of, resume_at
from journal.space.recent import RecentKeys
from journal.space.record import CREATED, MODIFIED, PAYLOAD, VERSION, Stored, Superseded
from journal.space.spans import Header, Row, Span
from journal.space.work import ROWS_TOGETHER, Steps
from journal.storage import Reader, Write
from journal.storage.records import SPANS, family_end
from journal.storage.state import State

LISTED_BYTES_MAX: Final = 128 * 1024 * 1024
"""The memory for listed keys. Beyond it no further span is listed, unless it has no live key."""
REPLAY_KEYS_MAX: Final = 8_192
"""The changed keys after which a span is stored, and so the keys that a starting node looks up."""
REPLAY_LISTED_BYTES: Final = 1_024
"""A large index waits for one changed key per this many listed bytes, if that is more. Otherwise scattered
changes would each rewrite a whole span."""
REPLAY_KEYS_PER_RANGE: Final = 2
"""Likewise it waits for this many changed keys per dead range that it would rewrite."""
REPLAY_KEY_BYTES: Final = 2_048
"""This many bytes of log count as one more changed key, because looking up a key reads its value."""
REINDEX_ROWS_MAX: Final = 1_024
REINDEX_BYTES_MAX: Final = 4 * 1024 * 1024
"""The records (``REINDEX_ROWS_MAX``), and their bytes, that one step of reindexing reads. The bytes include
the deleted values that its iterator passes."""
REINDEX_ROWS_PER_DELETION: Final = 4
"""A slot reindexes this many records for each key that it deletes, to keep up with a full pipeline."""
REINDEX_SLOT_ROWS_MAX: Final = 16_384
"""The most that one slot reindexes, since all later writes wait for it. The background does the rest."""
WEIGHTS_BYTES_MAX: Final = 8 * 1024 * 1024
"""The memory for the keys of large deleted values, which are remembered until their spans are reindexed."""
WEIGHTS_PER_RECORD: Final = 8
"""Passing this many times ``spans.DELETION_BYTES`` of deleted values costs as much as reading a record."""
PART_SPANS: Final = 32
"""The spans that one part of a read may pass, beyond those that its keys should fill."""
SORTED_TOGETHER: Final = 16 * ROWS_TOGETHER
"""Changed keys that one step of a fold sorts into created, deleted and overwritten ones."""

ReadRows = Callable[[bytes, bytes, int], Iterator[Row]]
"""Yields the first records of a range (start, end, how many at most), with all tombstones."""


class LiveKeys:
    """The spans that cover the key space, kept current as slots are folded."""

    def __init__(
        self, read_rows: ReadRows, cache: Callable[[bytes, Stored], None], recent: RecentKeys
    ) -> None:
        """Create the index of an empty key space. ``cache`` gets the records of newly listed keys."""
        self.needs_merge = False
        """True if LevelDB should compact all keys once (``Header``). Whoever has it do so resets this."""
        self._read_rows, self._cache = read_rows, cache
        self._recent = recent
        self._spans: list[Span] = []
        self._starts: list[bytes] = []
        self._listed_spans = self._listed_bytes = 0
        self._to_reindex: OrderedDict[Span, None] = OrderedDict()
        self._rows_ahead = 0  # see ``_keep_up``
        self._folding: list[bytes] = []
        """The keys that a half-folded slot creates or deletes, sorted. Reads must still see the latter."""
        self._weights: dict[bytes, int] = {}
        """For keys in unlisted spans, what their deleted values added to ``Span.dead``."""
        self._weights_bytes = 0
        self._changes = 0
        """The keys changed so far, the unit of ``REPLAY_KEYS_MAX``."""
        self._unsaved: OrderedDict[Span, tuple[int, int, int]] = OrderedDict()
        """The spans that differ from their records, each with (``_changes``, revision, its dead ranges) from
        before it did."""
        self._unsaved_ranges = 0
        self._narrowed: dict[Span, None] = {}
        """The spans that the current sweep of compacted records has changed (``narrow``)."""
        self._checkpoint = 0, 0
        """(``_changes``, revision) up to which the stored header says that all spans are stored."""
        self._due: dict[bytes, Span | bytes | None] = dict([spans.sentinel(spans.LAST_SENTINEL)])
        """What the next batch stores, by storage key: a span, a checksummed record, or None to delete."""
        self.copies = Copies(self._store_copy)
        self._replace(0, 0, [Span(b"", b"")])

    # -- reads ----------------------------------------------------------------------

    def next_part(
        self, start: bytes, end: bytes, since: int, keys_max: int, reverse: bool = False
    ) -> tuple[list[bytes] | None, bytes | None]:
        """Return (the keys of the first part of a range, the start of the next part or None). With
        ``reverse``, return the keys of its last part, and the end of the part before.

        The keys are ascending, at most ``keys_max``, and include all that are live or were deleted after
        revision ``since``, which must not be compacted. They are None if that part must be iterated.
        """
        if not self._listed_spans:
            return None, None
        passed = self._first_spans(start, end, PART_SPANS + 2 * keys_max // spans.SPAN_KEYS, reverse)
        is_listed, knows_deletions = passed[0].keys is not None, since >= self._recent.floor
        collect_deleted = _collect_deleted_backwards if reverse else _collect_deleted
        keys: list[bytes] = []
        deleted: list[bytes] = []
        has_recent_deletions = False
        following: bytes | None = None
        for span in passed:
            if is_listed != (span.keys is not None) or len(keys) + len(deleted) > keys_max:
                break
            following = _inside(span.start if reverse else span.end, start, end)
            iterated = None
            if span.deleted_at > since and knows_deletions:
                has_recent_deletions = True
            elif span.deleted_at > since:
                low, high = max(start, span.start), _inside(span.end, start, end) or end
                iterated = collect_deleted(span, since, low, high, deleted, keys_max)
            if iterated is not None:
                following, iterated_to = iterated
                if following == (end if reverse else start):
                    return None, _inside(iterated_to, start, end)
            if span.keys:
                keys += between(span.keys, *part_of(start, end, following, reverse), keys_max + 1, reverse)
            if iterated is not None or following is None:
                break
        if not is_listed:
            return None, following
        if has_recent_deletions:
            low, high = part_of(start, end, following, reverse)
            deleted += self._recent.keys_after(since, low, high, keys_max + 1, reverse)
            deleted += between(self._folding, low, high, keys_max + 1, reverse)
        keys = sorted({*keys, *deleted}) if deleted else sorted(keys) if reverse else keys
        if len(keys) <= keys_max:
            return keys, following
        if reverse:
            return keys[-keys_max:], resume_at(keys[-keys_max - 1], reverse)
        return keys[:keys_max], keys[keys_max]

    def _first_spans(self, start: bytes, end: bytes, count: int, reverse: bool) -> list[Span]:
        """Return up to ``count`` spans, in the order of a scan that begins at one end of the range."""
        if reverse:
            stop = bisect_left(self._starts, end) if end else len(self._spans)
            return self._spans[max(0, stop - count) : stop][::-1]
        first = bisect_right(self._starts, start) - 1
        return self._spans[first : first + count]

    def deletions_between(self, first: bytes, last: bytes) -> int:
        """Return an estimate of the deletions that an iterator passes from one key to another."""
        low, high = bisect_right(self._starts, first) - 1, bisect_right(self._starts, last)
        return sum([span.dead for span in self._spans[low:high]])

    def deletions_passed(self, since: int, start: bytes, end: bytes) -> int:
        """Return an estimate of the deletions, compacted ones too, in those listed spans of a range that a
        reader must iterate to find the tombstones after revision ``since``.

        Only the index knows of them, since an iterator passes LevelDB's markers without reporting them. A
        span's deletions are shared among its ranges of tombstones, and those count that lie wholly in the
        range and are iterated. Otherwise every small range would be blamed for its neighbors' deletions.
        """
        if since >= self._recent.floor:
            return 0
        count, last = 0, bisect_left(self._starts, end) if end else None
        for span in self._spans[bisect_right(self._starts, start) - 1 : last]:
            ranges = span.tombstones_after(since, start, end)
            inside = sum([start <= low < high and (not end or high < end) for low, high, *_rest in ranges])
            count += span.dead * inside // max(1, len(span.tombstones))
        return count

    def span_of(self, key: bytes) -> Span:
        return self._spans[bisect_right(self._starts, key) - 1]

    # -- changes --------------------------------------------------------------------

    def fold(
        self,
        changed: dict[bytes, Stored],
        superseded: Sequence[Superseded],
        before: int,
        moves: Iterable[Move],
    ) -> Steps[None]:
        """Note the new records of a slot that starts after revision ``before``. Until ``folded`` is called,
        reads may still ask about the state before the slot."""
        keys: list[bytes] = []  # created or deleted; a tombstone's ``CREATED`` is 0
        deleted: list[bytes] = []
        weights: dict[bytes, int] = {}
        items = iter(changed.items())
        for index in range(0, len(changed), SORTED_TOGETHER):
            if index:
                yield ROWS_TOGETHER
            more = [
                key for key, record in islice(items, SORTED_TOGETHER) if not 0 < record[CREATED] <= before
            ]
            keys += more
            deleted += [key for key in more if spans.follows_deletion(changed[key])]
        for index in range(0, len(superseded) if deleted else 0, SORTED_TOGETHER):
            if index:
                yield ROWS_TOGETHER
            for key, _end, record in superseded[index : index + SORTED_TOGETHER]:
                if len(record[PAYLOAD]) >= spans.DELETION_BYTES and spans.follows_deletion(changed[key]):
                    weights[key] = weights.get(key, 0) + len(record[PAYLOAD]) // spans.DELETION_BYTES
        for count, move in enumerate(moves, 1):
            if count % SORTED_TOGETHER == 0:
                yield ROWS_TOGETHER
            if spans.follows_deletion(changed[move.key]):
                weights[move.key] = weights.get(move.key, 0) + move.size // spans.DELETION_BYTES
        all_keys = iter(changed)
        for index in range(0, len(changed) if self.copies.size else 0, ROWS_TOGETHER):
            if index:
                yield ROWS_TOGETHER
            self._outdate(list(islice(all_keys, ROWS_TOGETHER)), changed, before)
        if deleted:
            yield from self._keep_up(len(deleted), sum(weights.values()))
        self._folding = keys = sorted(keys if self._listed_spans else deleted)
        for index in range(0, len(keys), ROWS_TOGETHER):
            if index:
                yield ROWS_TOGETHER
            self._update(keys[index : index + ROWS_TOGETHER], changed, weights, before)

    def _keep_up(self, deletions: int, weight: int) -> Steps[None]:
        """Reindex the share of ``deletions``. What a step does beyond that counts for later slots: small ones
        are folded by the hundred in one turn, and each would otherwise read a whole span. Large deleted
        values (``weight``) use that up, as they do a step."""
        rows_left = min(REINDEX_ROWS_PER_DELETION * deletions, REINDEX_SLOT_ROWS_MAX)
        rows_left -= max(0, self._rows_ahead - weight // WEIGHTS_PER_RECORD)
        while rows_left > 0 and self._to_reindex:
            rows = self.reindex(max(rows_left, 2 * spans.SPAN_KEYS))
            rows_left -= rows
            yield rows
        self._rows_ahead = max(0, -rows_left) if self._to_reindex else 0

    def folded(self, revision: int, keys: int, entry_bytes: int) -> list[Write]:
        """Return the writes to store with the slot that was just folded, and that changed ``keys`` keys."""
        self._folding = []
        if keys:
            self._changes += keys + entry_bytes // REPLAY_KEY_BYTES
        return self.writes(revision)

    def compacted(self, revision: int) -> None:
        """Forget the tombstones up to ``revision``, and join the spans that were split for them."""
        self.copies.compacted(revision)
        # A short list does no harm. Leaving those keeps this cheap where spans are many.
        crowded = [span for span in self._spans if len(span.tombstones) > 4 * spans.GAPS_KEPT]
        for span in crowded:
            span.compact(revision)
        for span in crowded:
            index = bisect_right(self._starts, span.start) - 1
            self._reshape(index, [self._spans[index]])

    def narrow(self, key: bytes, compacted: int) -> None:
        """Prepare for the removal of the compacted tombstone of ``key``. An iterator relies on the record at
        the end of a dead range to stop it, so a range that ends there is read, and replaced by exact ones."""
        span = self._spans[bisect_left(self._starts, key) - 1]
        if (index := dead_ranges.ending_at(span.tombstones, key)) is None:
            return
        first, _last, newest, count = span.tombstones[index]
        rows, end = self._read(first, key, REINDEX_ROWS_MAX) if newest > compacted else ([], key)
        exact = [
            (deleted, deleted, record[MODIFIED], 1)
            for deleted, record in rows
            if not record[VERSION] and record[MODIFIED] > compacted
        ]
        unread = [(end, key, newest, count)] if end != key else []
        span.tombstones[index : index + 1] = dead_ranges.merged(exact, 1) + unread
        self._narrowed[span] = None

    def swept(self) -> None:
        """Have the spans stored that ``narrow`` has changed."""
        self._due.update({spans.span_key(span.start): span for span in self._narrowed})
        self._narrowed.clear()

    def _update(
        self, keys: list[bytes], records: dict[bytes, Stored], weights: dict[bytes, int], before: int
    ) -> None:
        """Update the spans with the ``records`` of the sorted ``keys``, which changed after ``before``.
        ``weights``: for some keys, the further deletions that their large deleted values count as."""
        first = 0
        while first < len(keys):
            index = bisect_right(self._starts, keys[first]) - 1
            span = self._spans[index]
            last = bisect_left(keys, span.end, first) if span.end else len(keys)
            dead, growth = span.dead, span.update([(key, records[key]) for key in keys[first:last]])
            for key in filter(weights.__contains__, keys[first:last]) if weights else ():
                self._weigh(span, key, weights[key])
            first = last
            if span.keys is None and span.dead == dead:
                continue
            self._listed_bytes += growth
            self._note_change(span, before)
            if span.keys is None:
                if span.needs_reindex:
                    self._to_reindex[span] = None
            elif len(span.keys) <= spans.SPAN_KEYS // 2 or span.is_too_large:
                self._reshape(index, spans.divided(span, may_list=self._listed_bytes < LISTED_BYTES_MAX))

    def _note_change(self, span: Span, before: int) -> None:
        if span not in self._unsaved:
            self._unsaved[span] = self._changes, before, len(span.tombstones)
            self._unsaved_ranges += len(span.tombstones)
        self.copies.review(span)

    def _forget_changes(self, span: Span) -> None:
        self._unsaved_ranges -= self._unsaved.pop(span, (0, 0, 0))[2]
        self._narrowed.pop(span, None)

    def _outdate(self, keys: list[bytes], records: dict[bytes, Stored], before: int) -> None:
        """Note in the copies of their spans that ``keys`` changed after revision ``before``."""
        owners = [self._spans[following - 1] for following in map(partial(bisect_right, self._starts), keys)]
        for span in self.copies.outdate(zip(keys, owners, strict=True), records, before):
            self._note_change(span, before)

    def _weigh(self, span: Span, key: bytes, weight: int) -> None:
        span.dead += weight
        if span.keys is None:
            if self._weights_bytes >= WEIGHTS_BYTES_MAX:
                self._weights, self._weights_bytes = {}, 0
            if key not in self._weights:
                self._weights_bytes += len(key) + 2 * spans.KEY_OVERHEAD_BYTES
            self._weights[key] = self._weights.get(key, 0) + weight

    # -- reindexing ----------------------------------------------------------------

    @property
    def needs_reindex(self) -> bool:
        """True while a span waits to be reindexed. Its tombstones must stay until then: they show where keys
        were deleted, and LevelDB's markers do not."""
        return bool(self._to_reindex)

    def reindex(self, rows_max: int = REINDEX_ROWS_MAX) -> int:
        """Reindex the start of a waiting span; return the work, in records. Raises ``RecordDamaged``."""
        span = next(iter(self._to_reindex))
        rows, end = self._read(span.start, span.end, min(rows_max, REINDEX_ROWS_MAX))
        weights = {key: self._weights.pop(key) for key, _record in rows if key in self._weights}
        self._weights_bytes -= sum(map(len, weights)) + 2 * spans.KEY_OVERHEAD_BYTES * len(weights)
        pieces = spans.reindexed(span, rows, end, weights, self._listed_bytes / LISTED_BYTES_MAX)
        records = dict(rows)
        for key in (key for piece in pieces for key in piece.keys or ()):
            self._cache(key, records[key])
        if end != span.end:
            pieces.append(spans.unindexed(end, span.end))
        self._reshape(bisect_left(self._starts, span.start), pieces)
        return 1 + len(rows) + sum(weights.values()) // WEIGHTS_PER_RECORD

    def _read(self, start: bytes, end: bytes, rows_max: int) -> tuple[list[Row], bytes]:
        """Return the first records of a range, with all tombstones, and the key up to which they reach."""
        rows: list[Row] = []
        size = 0
        for row in self._read_rows(start, end, rows_max + 1):
            if len(row[0]) == spans.SENTINEL_BYTES:
                continue
            if len(rows) == rows_max or size > REINDEX_BYTES_MAX:
                return rows, row[0]
            rows.append(row)
            size += len(row[1][PAYLOAD]) + spans.DELETION_BYTES * self._weights.get(row[0], 0)
        return rows, end

    def _reshape(self, index: int, pieces: list[Span]) -> None:
        """Replace a span by ``pieces``, and join them with each other and its neighbors where possible."""
        low, high = max(0, index - 1), index + 2
        new = spans.joined([*self._spans[low:index], *pieces, *self._spans[index + 1 : high]])
        if new != self._spans[low:high]:
            self._replace(low, high, new)

    def _replace(self, low: int, high: int, new: list[Span]) -> None:
        """Replace a slice of the spans by ``new``, which cover the same keys and may include old ones."""
        old = self._spans[low:high]
        old_sentinels = self._sentinels(low, low + len(old) + 1)
        self._spans[low:high], self._starts[low:high] = new, [span.start for span in new]
        sentinels = self._sentinels(low, low + len(new) + 1)
        self._due.update(dict.fromkeys(sorted(old_sentinels - sentinels)))
        self._due.update(map(spans.sentinel, sorted(sentinels - old_sentinels)))
        kept = set(old).intersection(new)
        for span in old:
            if span not in kept:
                self._count(span, -1)
                self._to_reindex.pop(span, None)
                self._forget_changes(span)
                self.copies.remove(span)
                self._due[spans.span_key(span.start)] = None
        for span in new:
            if span not in kept:
                self._count(span, 1)
                self._due[spans.span_key(span.start)] = span
                if span.needs_reindex:
                    self._to_reindex[span] = None
                self.copies.add(span)

    def _count(self, span: Span, sign: int) -> None:
        if span.keys is not None:
            self._listed_spans += sign
            self._listed_bytes += sign * span.size

    def _sentinels(self, low: int, high: int) -> set[bytes]:
        """Return the storage keys of the sentinels of a slice of the spans."""
        return {
            spans.sentinel_key(self._starts[index])
            for index in range(max(1, low), min(high, len(self._spans)))
            if self._spans[index].keys is not None and self._spans[index - 1].keys is None
        }

    # -- storage --------------------------------------------------------------------

    def _store_copy(self, span: Span | None, pieces: Mapping[bytes, bytes | None]) -> None:
        self._due.update({piece_key(first): raw for first, raw in pieces.items()})
        if span is not None:
            self._due[spans.span_key(span.start)] = span

    def writes(self, revision: int) -> list[Write]:
        """Return the writes that are due, to be stored with or after the slot that ended at ``revision``."""
        if not self._due and not self._is_overdue(*self._checkpoint):
            return []
        self._checkpoint = self._changes, revision
        while self._unsaved:
            span, (changes, before, _ranges) = next(iter(self._unsaved.items()))
            if not self._is_overdue(changes, before):
                self._checkpoint = changes, before
                break
            self._forget_changes(span)
            self._due[spans.span_key(span.start)] = span
        writes: list[Write] = [
            (SPANS, Header(self._checkpoint[1], revision, self.needs_merge).with_checksum())
        ]
        for key, content in self._due.items():
            writes.append((key, spans.pack_span(content) if isinstance(content, Span) else content))
        self._due = {}
        return writes

    def _is_overdue(self, changes: int, revision: int) -> bool:
        """Return whether a restart could not catch up from that point, or only with too many lookups."""
        changes_max = max(
            REPLAY_KEYS_MAX,
            self._listed_bytes // REPLAY_LISTED_BYTES,
            REPLAY_KEYS_PER_RANGE * self._unsaved_ranges,
        )
        return self._changes - changes > changes_max or revision < self._recent.floor

    def restore(self, reader: Reader, state: State) -> int:
        """Load the stored spans. Return the revision after which the changed keys must go to ``catch_up``."""
        try:
            header = spans.read_header(reader)
            if header and state.recent_floor <= header.checkpoint and header.revision <= state.revision:
                self._replace(0, 1, spans.read_spans(reader))
                self._due, self._checkpoint, self.needs_merge = {}, (0, header.checkpoint), header.needs_merge
                return header.checkpoint
        except RecordDamaged:
            pass  # it is built again
        self.discard([key for key, _raw in reader.iterate(spans.span_key(b""), family_end(SPANS))])
        self.needs_merge = state.compacted > 0
        return state.revision

    def catch_up(self, records: dict[bytes, Stored]) -> None:
        """Note the current records of the keys that changed after the revision that ``restore`` returned."""
        keys = sorted(records)
        self._outdate(keys, records, self._checkpoint[1])
        self._update(keys, records, {}, self._checkpoint[1])
        self._changes += len(records)

    def repair(self, damaged_key: bytes) -> None:
        """Replace a damaged record: a copy by itself, anything else with the whole index."""
        if not damaged_key.startswith(piece_key(b"")):
            self.discard([damaged_key])
            return
        span = self.span_of(damaged_key[2:])
        self.copies.drop(span)
        self.copies.review(span)
        self._due[damaged_key] = None

    def discard(self, stored_keys: list[bytes]) -> None:
        """Reindex all keys. Also delete the spans' records ``stored_keys``, with their sentinels."""
        for key in stored_keys:
            if key != SPANS:
                self._due[key] = self._due[spans.sentinel_key(key[2:])] = None
        self._due.update([spans.sentinel(spans.LAST_SENTINEL)])
        self._replace(0, len(self._spans), [spans.unindexed(b"", b"")])


def _inside(bound: bytes, start: bytes, end: bytes) -> bytes | None:
    """Return ``bound`` if it divides the range, else None."""
    return bound if start < bound and (not end or bound < end) else None


def _collect_deleted(
    span: Span, since: int, start: bytes, end: bytes, deleted: list[bytes], keys_max: int
) -> tuple[bytes, bytes] | None:
    """Add to ``deleted`` the keys of a range of ``span`` that may have a tombstone after ``since``, until it
    has over ``keys_max``, or until a part must be iterated to find them. Return that part's start and end.

    The part excludes the last key of its dead range, which is looked up next. An iterator stops at that
    record, and would otherwise run on over the markers behind it.
    """
    for first, last, _newest, _count in span.tombstones_after(since, start, end):
        if (low := max(first, start)) < last:
            return low, last
        deleted.append(last)
        if len(deleted) > keys_max:
            break
    return None


def _collect_deleted_backwards(
    span: Span, since: int, start: bytes, end: bytes, deleted: list[bytes], keys_max: int
) -> tuple[bytes, bytes] | None:
    """Like ``_collect_deleted``, from the end of the range. Return the iterated part's end and start.

    Here the last key of a dead range is looked up first. The iterator's seek stops at that record.
    """
    for first, last, _newest, _count in span.tombstones_after(since, start, end, reverse=True):
        if not end or last < end:
            deleted.append(last)
        if (low := max(first, start)) < (high := min(last, end or last)):
            return high, low
        if len(deleted) > keys_max:
            break
    return None
