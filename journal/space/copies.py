"""Copies of the records of listed spans, from which many uncached keys are read at once. PURE.

The live keys of a listed span (``live``) lie among tombstones, often in a block of LevelDB each. Looking one
up costs ten times as much as an iterator's step through a young key space. So in the background, the records
of a span are also stored side by side, in *pieces* that are small enough to read for a short page.

A copy is never updated. Its span notes which keys have changed since, and those are looked up. That note is
stored and recovered with the rest of the span. Once it is long, the span is copied again. So it is after a
compaction of the first of these changes, because the old value may be a secret that has to leave the disk.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

import msgpack

from journal.errors import RecordDamaged
from journal.space import plain
from journal.space.range_set import between
from journal.space.record import MODIFIED, PAYLOAD, Stored
from journal.space.spans import Copy, Span
from journal.storage import Reader
from journal.storage.records import SPANS, verify_checksum, with_checksum

KEYS_MIN: Final = 8
"""A span with fewer keys is not copied."""
AVERAGE_BYTES_MAX: Final = 5_120
"""Nor is one whose records are larger than this on average. A lookup then adds little to reading one."""
PIECE_KEYS, PIECE_BYTES = 64, 24 * 1024
LOOKUP_BYTES, KEY_BYTES = 8_192, 256
"""A lookup costs as much as this many bytes of a copy, in which each key counts as ``KEY_BYTES``. A copy is
renewed once the lookups of its outdated keys cost more than reading it. So a change rewrites this much."""
DROP_DIVISOR: Final = 2
"""A copy is dropped if more than 1/N of its keys have changed."""
SAMPLE_STEP: Final = 8
"""One key in this many is tested, to tell whether all are cached."""
DROPPED_TOGETHER: Final = 32


def piece_key(first: bytes) -> bytes:
    return SPANS + b"=" + first


def is_wanted(keys: list[bytes], cache: dict[bytes, Stored]) -> bool:
    """Return whether ``keys`` are better read from a copy than from ``cache``."""
    return not all(map(cache.__contains__, keys[::SAMPLE_STEP]))


def read(reader: Reader, copy: Copy, keys: list[bytes]) -> Iterator[tuple[list[bytes], dict[bytes, Stored]]]:
    """Yield the sorted ``keys`` of a span in parts, each with the records of its piece that are current."""
    first = 0
    while first < len(keys):
        index = max(1, bisect_right(copy.firsts, keys[first]))
        last = bisect_left(keys, copy.firsts[index], first) if index < len(copy.firsts) else len(keys)
        yield keys[first:last], _read_piece(reader, copy, piece_key(copy.firsts[index - 1]))
        first = last


def _read_piece(reader: Reader, copy: Copy, stored_key: bytes) -> dict[bytes, Stored]:
    """Return nothing while the piece waits to be stored, or if it is damaged, which is left to the scrub."""
    try:
        revision, keys, payloads = msgpack.unpackb(verify_checksum(stored_key, reader.get(stored_key) or b""))
        records = plain.parse_all(keys, payloads) if revision == copy.revision else {}
    except RecordDamaged, ValueError, TypeError:
        return {}
    for key in copy.outdated.intersection(records) if copy.outdated else ():
        del records[key]
    return records


def _pieces(revision: int, keys: list[bytes], payloads: list[bytes]) -> dict[bytes, bytes]:
    """Return the stored records of a copy, by their first keys."""
    pieces, first, size = {}, 0, 0
    for last, (key, payload) in enumerate(zip(keys, payloads, strict=True), 1):
        size += len(key) + len(payload)
        if size >= PIECE_BYTES or last - first == PIECE_KEYS or last == len(keys):
            packed = msgpack.packb([revision, keys[first:last], payloads[first:last]])
            pieces[keys[first]] = with_checksum(piece_key(keys[first]), packed)
            first, size = last, 0
    return pieces


class Copies:
    """Decides which spans are copied, and when."""

    def __init__(self, store: Callable[[Span | None, Mapping[bytes, bytes | None]], None]) -> None:
        """``store`` writes a span, if any, and pieces by their first keys. None deletes a piece."""
        self.size = 0
        """The bytes of all copies."""
        self.waiting: OrderedDict[Span, None] = OrderedDict()
        self._copied: OrderedDict[Span, None] = OrderedDict()
        self._too_large: set[Span] = set()
        """These are tried again when they are split or joined."""
        self._compacted = 0
        self._store = store

    def is_due(self, span: Span) -> bool:
        """Return whether ``span`` should be copied."""
        keys = len(span.keys or ())
        if span.copy is None:
            return keys >= KEYS_MIN and span not in self._too_large
        is_slow = LOOKUP_BYTES * len(span.copy.outdated) > span.copy.size + KEY_BYTES * keys
        return is_slow or self._has_compacted_values(span)

    def _has_compacted_values(self, span: Span) -> bool:
        return span.copy is not None and bool(span.copy.outdated) and span.copy.intact_at < self._compacted

    def compacted(self, revision: int) -> None:
        self._compacted = revision
        self.waiting.update(dict.fromkeys(filter(self._has_compacted_values, self._copied)))

    def add(self, span: Span) -> None:
        if span.copy is not None:
            self.size += span.copy.size
            self._copied[span] = None
        self.review(span)

    def remove(self, span: Span) -> None:
        """Forget a span that is split or joined, and delete its copy."""
        self.waiting.pop(span, None)
        self._too_large.discard(span)
        self._store(None, self._take_copy(span))

    def outdate(
        self, keys: Iterable[tuple[bytes, Span]], records: dict[bytes, Stored], after: int
    ) -> list[Span]:
        """Note that ``keys``, each with its span, got ``records`` after a revision; return those spans."""
        changed: dict[Span, None] = {}
        for key, span in keys:
            if span.copy is None:
                continue
            # A start replays some changes that the copy has. Once compacted, a deletion has no revision.
            modified = records[key][MODIFIED]
            if modified > span.copy.revision or (not modified and between(span.keys or (), key, key + b"\0")):
                if not span.copy.outdated:
                    span.copy.intact_at = max(after, span.copy.revision)
                span.copy.outdated.add(key)
                changed[span] = None
        return list(changed)

    def review(self, span: Span) -> None:
        """Drop the copy of a span that has changed, or have the span wait for a new one, if that is due."""
        if span.copy is not None and DROP_DIVISOR * len(span.copy.outdated) > len(span.keys or ()):
            self.drop(span)
        if self.is_due(span):
            self.waiting[span] = None

    def copy_next(
        self, revision: int, reader: Reader, current: Callable[[bytes], Stored], bytes_max: float
    ) -> int:
        """Copy the span that has waited longest, at the present ``revision``; return the bytes read. It waits
        again if all copies might exceed ``bytes_max``."""
        span, _ = self.waiting.popitem(last=False)
        keys = span.keys or []
        size, size_max = 0, AVERAGE_BYTES_MAX * len(keys)
        if len(keys) < KEYS_MIN:
            self.drop(span)
        if not self.is_due(span):
            return 0
        if self.size - (span.copy.size if span.copy else 0) + size_max > bytes_max:
            if self._has_compacted_values(span):
                self.drop(span)
            self.review(span)
            return 0
        payloads = []
        for part, copied in [(keys, {})] if span.copy is None else read(reader, span.copy, keys):
            for key in part:
                payloads.append((copied.get(key) or current(key))[PAYLOAD])
                size += len(key) + len(payloads[-1])
                if size > size_max:
                    self._too_large.add(span)
                    self.drop(span)
                    return size
        pieces = _pieces(revision, keys, payloads)
        self._store(span, {**self._take_copy(span), **pieces})
        span.copy = Copy(revision, sum(map(len, pieces.values())), list(pieces), set(), revision)
        self.add(span)
        return size

    def shrink(self, bytes_max: float) -> None:
        """Drop a few of the oldest copies while all exceed ``bytes_max``. Their spans wait for new ones."""
        for span in list(islice(self._copied, DROPPED_TOGETHER)):
            if self.size > bytes_max:
                self.drop(span)
                self.review(span)

    def drop(self, span: Span) -> None:
        if span.copy is not None:
            self._store(span, self._take_copy(span))

    def _take_copy(self, span: Span) -> dict[bytes, None]:
        """Take the copy from ``span``, if it has one; return the deletions of its pieces."""
        copy, span.copy = span.copy, None
        if copy is None:
            return {}
        self.size -= copy.size
        del self._copied[span]
        return dict.fromkeys(copy.firsts)
