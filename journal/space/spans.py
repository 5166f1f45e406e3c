"""Spans of the key space, the units of the index of live keys (``live``): their rules and records. PURE.

A span is *listed* or *unlisted*. An unlisted one is read with a storage iterator, and only counts its
deletions. After too many it is *reindexed*: read once, and split into pieces. A piece with many deleted keys
becomes listed: it holds its live keys, so that reading it needs no iterator. It also knows where its
tombstones are (``dead_ranges``), so that a read of the past iterates only those that it needs.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import field
from itertools import pairwise
from typing import Final, NamedTuple

import msgpack

from journal.errors import RecordDamaged
from journal.limits import KEY_BYTES_MAX
from journal.space import dead_ranges
from journal.space.dead_ranges import DeadRange
from journal.space.range_set import between
from journal.space.record import HEAD, MODIFIED, ORDINAL, VERSION, Stored
from journal.storage import Reader
from journal.storage.records import CURRENT, SPANS, verify_checksum, with_checksum
from journal.storage.state import read_state
from journal.util.lazy import dataclass

SPAN_KEYS: Final = 256
"""The size of a new span, in records if it is unlisted and in live keys if it is listed."""
REINDEX_RATIO, LISTED_RATIO = 4, 5
"""A span is reindexed, and a piece of it listed, if it has fewer live keys than this per deleted one.
They differ, so that a span that stays unlisted is not reindexed again at the next deletion."""
DELETION_BYTES: Final = 512
"""This many bytes of a deleted value count as one more deletion. An iterator passes the value too, until
LevelDB merges it with its tombstone."""
GAPS_KEPT: Final = 7
"""The gaps that a span keeps between its dead ranges. Four times as many ranges may wait to be merged."""
DELETIONS_PER_GAP: Final = 512
"""The ranges of tombstones keep one more gap for this many deletions, since a gap may hold their markers."""
SPAN_RANGES: Final = 1_024
"""The size of a span in ranges of tombstones. It is split at twice as many, like one with too many keys."""
KEY_OVERHEAD_BYTES: Final = 48
"""The memory that a listed key takes in addition to its length."""

FORMAT: Final = 4
SENTINEL_BYTES: Final = KEY_BYTES_MAX + 1
SENTINEL_PAYLOAD: Final = HEAD.pack(0, 0, 0, 0, 1)
"""A tombstone of revision 0, which every release takes for an absent key."""
LAST_SENTINEL: Final = CURRENT + b"\xff" * SENTINEL_BYTES
"""The storage key of the sentinel after all keys."""

Row = tuple[bytes, Stored]


@dataclass(slots=True)
class Copy:
    """What a span knows of the stored copy of its records (``copies``)."""

    revision: int
    size: int
    firsts: list[bytes]
    """The first key of each of its pieces."""
    outdated: set[bytes]
    """The keys of the span that were created, overwritten or deleted after ``revision``."""
    intact_at: int
    """If there are any: a revision at which there were none yet."""


@dataclass(slots=True, eq=False)
class Span:
    """The range of keys from ``start`` up to ``end``; an empty ``end`` means no end."""

    start: bytes
    end: bytes
    live: int = 0
    """If unlisted: its live keys when it was last reindexed. Counting creations would slow them down."""
    dead: int = 0
    """Its deletions and re-creations (``follows_deletion``), weighed by size. If listed: an estimate."""
    keys: list[bytes] | None = None
    """If listed: its live keys, sorted."""
    deleted_at: int = 0
    """If listed: no tombstone in it is newer than this revision."""
    used: list[DeadRange] = field(default_factory=list)
    """If listed: roughly where keys were ever deleted, uncounted. Keys elsewhere need not stay listed."""
    tombstones: list[DeadRange] = field(default_factory=list)
    """If listed: ranges that hold all its tombstones after the compaction revision, and maybe older ones."""
    copy: Copy | None = None
    merged_to: int = 0
    """The length of ``tombstones`` after they were last merged. Not stored."""

    @property
    def needs_reindex(self) -> bool:
        return self.keys is None and REINDEX_RATIO * self.dead > self.live

    @property
    def size(self) -> int:
        """The bytes of memory that its list takes."""
        return sum(map(len, self.keys)) + KEY_OVERHEAD_BYTES * len(self.keys) if self.keys else 0

    @property
    def is_too_large(self) -> bool:
        return len(self.keys or ()) > 2 * SPAN_KEYS or self.merged_to > 2 * SPAN_RANGES

    def tombstones_after(
        self, revision: int, start: bytes, end: bytes, reverse: bool = False
    ) -> Iterator[DeadRange]:
        """Yield its ranges that may hold a tombstone from ``start`` up to ``end`` after ``revision``."""
        ranges = dead_ranges.overlapping(self.tombstones, start, end) if self.deleted_at > revision else []
        return (dead for dead in (reversed(ranges) if reverse else ranges) if dead[2] > revision)

    def update(self, rows: Sequence[Row]) -> int:
        """Note the current records of some of its keys; return the change of ``size``. For a listed span,
        noting a record twice is harmless."""
        keys, growth = self.keys, 0
        self.dead += sum([follows_deletion(record) for _key, record in rows])
        if keys is None:
            return 0
        for key, record in rows:
            index = bisect_left(keys, key)
            is_listed = index < len(keys) and keys[index] == key
            if record[VERSION]:
                if not is_listed:
                    keys.insert(index, key)
                    growth += len(key) + KEY_OVERHEAD_BYTES
            elif is_listed:
                del keys[index]
                growth -= len(key) + KEY_OVERHEAD_BYTES
        self.note_deletions(rows)
        return growth

    def note_deletions(self, rows: Sequence[Row]) -> None:
        """Add the deleted keys among ``rows`` to its dead ranges."""
        for key, record in rows:
            if follows_deletion(record):
                dead_ranges.add(self.used, key, 0, 0)
            if not record[VERSION] and record[MODIFIED]:
                dead_ranges.add(self.tombstones, key, record[MODIFIED], 1)
                self.deleted_at = max(self.deleted_at, record[MODIFIED])
        self.merge_ranges()

    def merge_ranges(self) -> None:
        """Merge its dead ranges, if they have become many."""
        if len(self.used) > 4 * GAPS_KEPT:
            self.used = dead_ranges.merged(self.used, GAPS_KEPT)
        if len(self.tombstones) > max(4 * GAPS_KEPT, 2 * self.merged_to):
            gaps = GAPS_KEPT + min(SPAN_RANGES, self.dead // DELETIONS_PER_GAP)
            self.tombstones = dead_ranges.merged(self.tombstones, gaps)
            self.merged_to = len(self.tombstones)

    def compact(self, revision: int) -> None:
        """Forget the ranges whose tombstones are all compacted at ``revision``."""
        self.tombstones = [dead for dead in self.tombstones if dead[2] > revision]
        self.merged_to = min(self.merged_to, len(self.tombstones))


def follows_deletion(record: Stored) -> bool:
    """Return whether ``record`` is a tombstone or the successor of one. A key that a slot deletes and creates
    again leaves none, but an iterator still steps over each of its old records."""
    return not record[VERSION] or record[VERSION] == 1 < record[ORDINAL]


def unindexed(start: bytes, end: bytes) -> Span:
    """Return an unlisted span of unknown contents, which needs reindexing."""
    return Span(start, end, live=0, dead=1)


def reindexed(
    span: Span, rows: Sequence[Row], end: bytes, weights: Mapping[bytes, int], memory_used: float
) -> list[Span]:
    """Return the pieces of an unlisted span up to ``end``, given all its records up to there (``rows``).
    ``weights``: for some keys, the further deletions that their large deleted values count as.
    ``memory_used``: the share of the memory for listed keys that is taken. Its second half is kept for
    pieces with more deletions than keys, which gain most."""
    cuts = _cuts([key for key, _record in rows], span.start, end, SPAN_KEYS)
    # The count also has what ``rows`` cannot show: keys that were deleted repeatedly, or are compacted.
    counted = span.dead if len(cuts) == 1 and end == span.end else 0
    pieces = []
    for low, high, part in cuts:
        keys = [key for key, record in rows[part] if record[VERSION]]
        tombstones = [row for row in rows[part] if not row[1][VERSION]]
        dead = max(counted, len(tombstones) + sum([weights.get(key, 0) for key, _record in rows[part]]))
        if keys and LISTED_RATIO * dead <= len(keys):
            pieces.append(Span(low, high, len(keys), dead))
        elif keys and (memory_used >= 1 or (memory_used >= 1 / 2 and dead <= len(keys))):
            pieces.append(Span(low, high, len(keys)))  # further deletions cause another attempt
        else:
            pieces.append(Span(low, high, 0, dead, keys))
            pieces[-1].note_deletions(tombstones)
    return pieces


def divided(span: Span, *, may_list: bool) -> list[Span]:
    """Split a listed span if it has grown too large. The pieces without deletions become unlisted."""
    if span.keys is None or not span.is_too_large:
        return [span]
    if len(span.keys) > 2 * SPAN_KEYS:
        cuts = _cuts(span.keys, span.start, span.end, SPAN_KEYS)
    else:  # the pieces need no more memory than the span
        cuts, may_list = _cuts([dead[0] for dead in span.tombstones], span.start, span.end, SPAN_RANGES), True
    pieces = []
    for low, high, _part in cuts:
        keys, used = between(span.keys, low, high), dead_ranges.clipped(span.used, low, high)
        if used and may_list:
            tombstones = dead_ranges.clipped(span.tombstones, low, high)
            deleted_at = max([dead[2] for dead in tombstones], default=0)
            pieces.append(Span(low, high, 0, 0, keys, deleted_at, used, tombstones))
        else:
            pieces.append(Span(low, high, len(keys)))
    listed = [piece for piece in pieces if piece.keys is not None]
    for piece in listed:  # shares, because ``joined`` adds them up again
        piece.dead = span.dead // len(listed)
    return pieces


def joined(spans: Sequence[Span]) -> list[Span]:
    """Return consecutive ``spans`` with small listed neighbors joined, so that their number can shrink."""
    result = [spans[0]]
    for span in spans[1:]:
        last = result[-1]
        if (
            last.keys is None
            or span.keys is None
            or len(last.keys) + len(span.keys) > SPAN_KEYS
            or len(last.tombstones) + len(span.tombstones) > SPAN_RANGES
        ):
            result.append(span)
            continue
        result[-1] = Span(
            last.start,
            span.end,
            dead=last.dead + span.dead,
            keys=last.keys + span.keys,
            deleted_at=max(last.deleted_at, span.deleted_at),
            used=last.used + span.used,
            tombstones=last.tombstones + span.tombstones,
            merged_to=max(last.merged_to, span.merged_to),
        )
        result[-1].merge_ranges()
    return result


def _cuts(keys: list[bytes], start: bytes, end: bytes, size: int) -> list[tuple[bytes, bytes, slice]]:
    """Cut a range into (start, end, its part of ``keys``), with about ``size`` of the keys in each."""
    inner = range(size, len(keys) - size // 2, size)
    bounds = [(start, 0), *((keys[index], index) for index in inner), (end, len(keys))]
    return [(low, high, slice(first, last)) for (low, first), (high, last) in pairwise(bounds)]


# -- records ----------------------------------------------------------------------------------


class Header(NamedTuple):
    """The index's first record, which ties the stored spans to the key space."""

    checkpoint: int
    """Every stored span reflects all changes up to this revision."""
    revision: int
    """No stored span reflects a change after this revision."""
    needs_merge: bool
    """True if storage may hold deletion markers that no span knows of, until LevelDB has compacted them."""

    def with_checksum(self) -> bytes:
        return with_checksum(SPANS, msgpack.packb([FORMAT, *self]))


def read_header(reader: Reader) -> Header | None:
    """Return the index's header; None if there is none in this format. Raises ``RecordDamaged``."""
    raw = reader.get(SPANS)
    if raw is None:
        return None
    try:
        form, *fields = msgpack.unpackb(verify_checksum(SPANS, raw))
        return Header(*fields) if form == FORMAT else None
    except (ValueError, TypeError) as error:
        raise RecordDamaged(SPANS, f"it does not decode: {error}") from error


def span_key(start: bytes) -> bytes:
    return SPANS + b":" + start


def pack_span(span: Span) -> bytes:
    copy = span.copy
    copied = copy and (copy.revision, copy.size, copy.firsts, sorted(copy.outdated), copy.intact_at)
    fields = span.end, span.live, span.dead, span.keys, span.deleted_at, span.used, span.tombstones, copied
    return with_checksum(span_key(span.start), msgpack.packb(fields))


def unpack_span(key: bytes, raw: bytes) -> Span:
    """Decode a span's record. Raises ``RecordDamaged``."""
    try:
        end, live, dead, keys, deleted_at, *lists, copy = msgpack.unpackb(verify_checksum(key, raw))
        used, tombstones = (
            [(first, last, newest, count) for first, last, newest, count in ranges] for ranges in lists
        )
        if copy is not None:
            revision, size, firsts, outdated, intact_at = copy
            copy = Copy(revision, size, firsts, set(outdated), intact_at)
        return Span(key[2:], end, live, dead, keys, deleted_at, used, tombstones, copy)
    except (ValueError, TypeError) as error:
        raise RecordDamaged(key, f"it does not decode: {error}") from error


def read_spans(reader: Reader) -> list[Span]:
    """Return all stored spans in order. Raises ``RecordDamaged``, also if they do not cover all keys."""
    spans: list[Span] = []
    expected = span_key(b"")
    for key, raw in reader.iterate(expected, SPANS + b";"):
        if key != expected:
            break
        spans.append(unpack_span(key, raw))
        if not spans[-1].end:
            return spans
        expected = span_key(spans[-1].end)
    raise RecordDamaged(expected, "it is missing between others")


class StoredIndex:
    """Checks the stored index against the stored keys, which must be given in order."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._checkpoint = self._compacted = 0
        self._span: Span | None = None

    def errors(self, key: bytes, record: Stored) -> Iterator[RecordDamaged]:
        """Yield an error if the index would hide ``record``, the current one of ``key``, from a read."""
        span = self._span
        if span is None or b"" < span.end <= key:
            span = self._span = self._span_of(key)
        if span.keys is None:
            return
        created, modified, version = record[:3]
        if version and created <= self._checkpoint and not between(span.keys, key, key + b"\0"):
            yield RecordDamaged(span_key(span.start), f"it does not list the live key {key!r}")
        elif (
            not version
            and self._compacted < modified <= self._checkpoint
            and not any(span.tombstones_after(modified - 1, key, key + b"\0"))
        ):
            yield RecordDamaged(span_key(span.start), f"it lacks the deletion of {key!r} at {modified}")
        elif (
            span.copy and span.copy.revision < modified <= self._checkpoint and key not in span.copy.outdated
        ):
            yield RecordDamaged(span_key(span.start), f"it lacks the change of {key!r} at {modified}")

    def _span_of(self, key: bytes) -> Span:
        """Return the span of ``key``. A missing or damaged one hides nothing, since a start discards it."""
        with suppress(RecordDamaged):
            if (header := read_header(self._reader)) and (state := read_state(self._reader)):
                self._checkpoint, self._compacted = header.checkpoint, state.compacted
                for stored_key, raw in self._reader.iterate(
                    span_key(b""), span_key(key + b"\0"), reverse=True
                ):
                    span = unpack_span(stored_key, raw)
                    return Span(key, b"") if b"" < span.end <= key else span
        return Span(key, b"")


def sentinel_key(start: bytes) -> bytes:
    """Return the storage key of the sentinel at the start of a span. It is too long to be that of any key."""
    zeros = len(start) - len(start.rstrip(b"\0"))  # or starts that differ only in these would share one
    return CURRENT + start.ljust(KEY_BYTES_MAX, b"\0") + bytes([zeros % 256])


def sentinel(stored_key: bytes) -> tuple[bytes, bytes]:
    return stored_key, with_checksum(stored_key, SENTINEL_PAYLOAD)


def is_sentinel(stored_key: bytes) -> bool:
    return len(stored_key) == len(LAST_SENTINEL)
