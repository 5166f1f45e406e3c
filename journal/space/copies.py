"""Copies of the records of listed spans, with which uncached keys are read in one lookup a span. PURE.

The live keys of a listed span (``live``) lie among tombstones, often in a block of LevelDB each. Looking one
up costs ten times as much as an iterator's step through a young key space. So in the background, the records
of a span are also stored side by side.

A copy is never updated. Its span notes which keys have changed since, and those are looked up. That note is
stored and recovered with the rest of the span. Once it is long, the span is copied again. So it is after a
compaction of the first of these changes, because the old value may be a secret that has to leave the disk.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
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
LOOKUP_BYTES, KEY_BYTES = 6_144, 256
"""A lookup costs as much as this many bytes of a copy, in which each key counts as ``KEY_BYTES``."""
SAMPLE_STEP: Final = 8
"""One key in this many is tested, to estimate how many are cached."""
KEPT_MAX: Final = 8
"""The copies that stay in memory after they were read."""
DROPPED_TOGETHER: Final = 32
RENEW_DIVISOR, DROP_DIVISOR = 16, 2
"""A span is copied again once 1/N of its keys have changed. If more do meanwhile, its copy is dropped."""


def copy_key(start: bytes) -> bytes:
    return SPANS + b"=" + start


def read(reader: Reader, span: Span) -> dict[bytes, Stored]:
    """Return the records in the copy of ``span`` that are still current.

    There are none while the copy waits to be stored, or if it is damaged, which is left to the scrub.
    """
    key = copy_key(span.start)
    raw = None if span.copy is None else reader.get(key)
    if span.copy is None or raw is None:
        return {}
    try:
        revision, keys, payloads = msgpack.unpackb(verify_checksum(key, raw))
        records = plain.parse_all(keys, payloads) if revision == span.copy.revision else {}
    except (RecordDamaged, ValueError, TypeError):
        return {}
    _discard(records, span.copy.outdated)
    return records


class Copies:
    """Decides which spans are copied, and when."""

    def __init__(self, store: Callable[[Span, bytes | None], None]) -> None:
        """``store`` writes a span together with its copy, or with the deletion of that."""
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
        return RENEW_DIVISOR * len(span.copy.outdated) > keys or self._has_compacted_values(span)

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
        self.waiting.pop(span, None)
        self._too_large.discard(span)
        if span.copy is not None:
            self.size -= span.copy.size
            del self._copied[span]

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
        if not self.is_due(span):
            return 0
        if self.size - (span.copy.size if span.copy else 0) + size_max > bytes_max:
            if self._has_compacted_values(span):
                self.drop(span)
            self.review(span)
            return 0
        copied, payloads = read(reader, span), []
        for key in keys:
            payloads.append((copied.get(key) or current(key))[PAYLOAD])
            size += len(key) + len(payloads[-1])
            if size > size_max:
                self._too_large.add(span)
                self.drop(span)
                return size
        raw = with_checksum(copy_key(span.start), msgpack.packb([revision, keys, payloads]))
        self.remove(span)
        span.copy = Copy(revision, len(raw), set(), revision)
        self.add(span)
        self._store(span, raw)
        return size

    def shrink(self, bytes_max: float) -> None:
        """Drop a few of the oldest copies while all exceed ``bytes_max``. Their spans wait for new ones."""
        for span in list(islice(self._copied, DROPPED_TOGETHER)):
            if self.size > bytes_max:
                self.drop(span)
                self.review(span)

    def drop(self, span: Span) -> None:
        if span.copy is not None:
            self.size -= span.copy.size
            del self._copied[span]
            span.copy = None
            self._store(span, None)


class CopyReader:
    """Reads copies where they save work, and keeps the last few for the following pages of a scan."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._last: dict[bytes, tuple[Copy, dict[bytes, Stored]]] = {}
        """By the span's end, oldest first. There are no records if the copy was not worth reading."""

    def records(self, span: Span, wanted: Sequence[bytes], cache: dict[bytes, Stored]) -> dict[bytes, Stored]:
        """Return what ``read`` would; or nothing, if it costs less to look up the ``wanted`` keys."""
        copy, count = span.copy, len(span.keys or ())
        sample = wanted[::SAMPLE_STEP]
        uncached = 1 - sum(map(cache.__contains__, sample)) / len(sample)
        if copy is None or not uncached:
            return {}
        # A scan that has come from this span or the one before will probably go through all of it.
        lookups = uncached * (count if span.start in self._last or span.end in self._last else len(wanted))
        last_copy, records = self._last.pop(span.end, (None, {}))
        if last_copy is copy and records:
            _discard(records, copy.outdated)
        elif (lookups - 1) * LOOKUP_BYTES >= copy.size + KEY_BYTES * count:
            records = read(self._reader, span)
        else:
            records = {}
        self._last[span.end] = copy, records
        if len(self._last) > KEPT_MAX:
            del self._last[next(iter(self._last))]
        return records


def _discard(records: dict[bytes, Stored], keys: set[bytes]) -> None:
    for key in keys:
        records.pop(key, None)
