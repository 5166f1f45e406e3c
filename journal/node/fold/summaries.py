"""Stored indexes of runs of small slots, through which filtered readers get their changes and skip the rest.

In a quiet journal each offer has a slot to itself, and merely passing a slot in the log costs more than
decoding several changes. So the node stores one *summary* for each few hundred consecutive small slots: their
commits, by key, with most values replaced by their place in the log. It also has the versions that their puts
superseded, from which watches derive their events. A *small* slot has few changes, however *long* its
entry is. Large slots get no summary: they are cheap to read for their size, and summarizing them would slow a
busy journal.

The ``summarizer`` writes them in the background. A summary is optional: where one is missing or damaged,
readers pass over the log (``log_index``), and a damaged one is written again. It is deleted with its first
slot, since it may hold values.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from operator import itemgetter
from typing import Any, Final, cast

import msgpack

from journal.errors import RecordDamaged
from journal.node.fold.watches import Ranges
from journal.offers import UINT64_MAX
from journal.space import Space
from journal.space.passes import DELETED, INLINE, ROW, SMALL_ENTRY_BYTES
from journal.storage.records import NUMBER, SUMMARY, family_end, number_key, verify_checksum
from journal.types import Revision, Slot
from journal.util.lazy import dataclass
from journal.util.lru import SpanCache

CACHE_BYTES_MAX: Final = 32 * 1024 * 1024
KEY_BYTES, AUTHOR_BYTES = 48, 150
"""Python's memory overhead for a key in a summary, and for a client with its label."""


@dataclass(slots=True)
class Summary:
    """The changes of the revisions ``first`` to ``last``."""

    first: Revision
    last: Revision
    first_slot: Slot
    last_slot: Slot
    keys: tuple[bytes, ...]
    """Sorted, with one entry for each change."""
    places: array[int]
    """For each of ``keys``: its index in ``rows`` and, in the low ``ROW_BITS``, its own index."""
    rows: bytes
    """A ``ROW`` for each change, in log order."""
    authors: tuple[tuple[bytes, str], ...]
    """The clients and labels to which the rows refer."""
    unplaced: int
    """The number of rows whose slot must be decoded."""
    overwritten: bytes | list[list[Any]]
    """The versions that puts superseded, by key. Three columns, packed until needed: key, end and head."""
    values: bytes
    """Short values that the fold computed, that are a small part of a long entry, or that follow one."""
    needs_small_entries: bool
    """False if each value is in ``values``, or is over ``SMALL_ENTRY_BYTES``."""
    size: int
    """The memory that it may take."""
    gap_from: int = UINT64_MAX
    """No stored summary lies between this revision and ``first``, so a crowd searches storage only once."""

    def heads_in(self, start: bytes, end: bytes) -> Iterable[tuple[tuple[bytes, int], bytes]]:
        """Return the items of ``older.Heads`` for the live versions that puts superseded in a key range."""
        if isinstance(self.overwritten, bytes):
            self.overwritten = msgpack.unpackb(self.overwritten)
        keys, ends, heads = cast("list[list[Any]]", self.overwritten)
        low = bisect_left(keys, start)
        high = bisect_left(keys, end, low)
        return zip(zip(keys[low:high], ends[low:high]), heads[low:high]) if low < high else ()  # noqa: B905


def in_ranges(keys: Sequence[bytes], numbers: array[int], ranges: Ranges) -> list[int]:
    """Return, sorted, the ``numbers`` that belong to those of the sorted ``keys`` that are in ``ranges``."""
    selected: list[int] = []
    for start, end in ranges:
        low = bisect_left(keys, start)
        selected += numbers[low : bisect_left(keys, end, low) if end else None]
    selected.sort()
    return selected


def _needs_small_entries(rows: bytes) -> bool:
    places = map(itemgetter(2, 3), ROW.iter_unpack(rows))
    return any(start != DELETED and start < INLINE and size <= SMALL_ENTRY_BYTES for start, size in places)


class Summaries:
    """Reads the stored summaries, through a cache that all readers share."""

    def __init__(self, space: Space) -> None:
        self.on_damage: Callable[[RecordDamaged], None] = lambda error: None
        self._space = space
        self._cache: SpanCache[Summary] = SpanCache(CACHE_BYTES_MAX)

    def reaching(self, revision: Revision) -> Summary | None:
        """Return the summary that includes ``revision``, or else the next one, if there is a usable one."""
        if revision <= self._space.slots.base:  # no longer in the log, which the reader must be told
            return None
        if (summary := self._cache.covering(revision)) is not None:
            return summary
        summary = self._cache.starting_at(self._cache.first_after(revision) or 0)
        if summary is not None and summary.gap_from <= revision:
            return summary
        for key, raw in self._space.reader.iterate(number_key(SUMMARY, revision), family_end(SUMMARY)):
            try:
                summary = self._load(verify_checksum(key, raw))
            except RecordDamaged as damage:
                self.on_damage(damage)
                break
            # If the summarizer lost its position, a cached summary may start there but end earlier.
            if summary is None or summary.last < revision:
                break
            summary.gap_from = min(summary.gap_from, revision)
            return summary
        return None

    def _load(self, payload: bytes) -> Summary | None:
        [first] = NUMBER.unpack_from(payload)
        if (summary := self._cache.starting_at(first)) is not None:
            return summary
        fields = msgpack.unpackb(payload[NUMBER.size :], use_list=False)
        last, first_slot, last_slot, chain, keys, places, rows, authors, unplaced, columns, *values = fields
        # Data of 1.0.0: after a rollback it leaves summaries in place, whatever it does to the log.
        if self._space.slots.chain_at(last_slot) != chain:
            return None
        size = len(payload) + KEY_BYTES * len(keys) + AUTHOR_BYTES * len(authors) + 2 * len(columns)
        tables = keys, array("Q", places), rows, authors, unplaced, columns, b"".join(values)
        summary = Summary(first, last, first_slot, last_slot, *tables, _needs_small_entries(rows), size)
        self._cache.add(summary, size)
        return summary
