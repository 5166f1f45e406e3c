"""Stored indexes of runs of small slots, through which filtered readers get their changes and skip the rest.

In a quiet journal each offer has a slot to itself, and merely passing a slot in the log costs more than
decoding several changes. So the node stores one *summary* for each few hundred consecutive small slots: their
commits, by key, with each value replaced by its place in the log. It also has the versions that their puts
superseded, from which watches derive their events. Large slots get none: they are cheap to read for their
size, and summarizing them would slow a busy journal.

A summary is optional. Where one is missing or damaged, readers pass over the log (``log_index``). That
includes the slots of the run that was open when the node stopped. It is deleted after its last slot.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import field
from itertools import repeat
from typing import Any, Final, cast

import msgpack

from journal.commits import Change, Commit, commits
from journal.errors import RecordDamaged
from journal.node.fold.watches import Ranges
from journal.space import Folded, Space
from journal.space.passes import DELETED, ROW, ROW_BITS, UNPLACED
from journal.space.record import MODIFIED, VERSION, head_of
from journal.storage import Write
from journal.storage.records import NUMBER, SUMMARY, family_end, number_key, verify_checksum, with_checksum
from journal.types import Revision, Slot
from journal.util.lazy import dataclass
from journal.util.lru import SpanCache

SMALL_SLOT, LARGEST_SLOT = 8, 256
"""Limits on the mean size of a run's slots, and on that of each: its revisions or its changes, if more."""
SHARED_SLOT_BYTES_MAX: Final = 32 * 1024
"""Limit on the bytes of a slot with several offers or changes, since a reader of one reads it whole."""
RUN_SLOTS_MIN: Final = 32
"""A shorter run costs less to read than its summary."""
RUN_SLOTS_MAX, RUN_TEXT_BYTES_MAX = 512, 256 * 1024
"""A run ends at this many slots, or bytes of keys, clients and labels."""
SOUGHT_BYTES: Final = 16
"""A value is sought in its entry by this many bytes, since a search prepares for all of its text."""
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
    size: int
    """The memory that it may take."""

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


def _value_places(entry: bytes, changes: Iterable[Change]) -> list[tuple[int, int]] | None:
    """Return the start and size of each value in ``entry``; None unless it spells them all out, in order."""
    places, start = [], 0
    for change in changes:
        key, value, _lease = change
        if type(change) is not Change:  # a row cannot say that the offer both put and deleted the key
            return None
        if value is None:
            places.append((DELETED, 0))
            continue
        start = entry.find(value[:SOUGHT_BYTES], entry.find(key, start) + len(key))
        if start <= DELETED or not entry.startswith(value, start):
            return None
        places.append((start, len(value)))
        start += len(value)
    return places


@dataclass(slots=True)
class _Run:
    """The slots of a summary that is not stored yet. The fields are those of ``Summary``, in log order."""

    first: Revision
    first_slot: Slot
    last: int = 0
    last_slot: int = 0
    chain: bytes = b""
    keys: list[bytes] = field(default_factory=list)
    rows: list[bytes] = field(default_factory=list)
    authors: dict[tuple[bytes, str], int] = field(default_factory=dict)
    unplaced: int = 0
    overwritten: list[tuple[bytes, int, bytes]] = field(default_factory=list)
    slots: int = 0
    text_bytes: int = 0

    def add_rows(self, slot_commits: list[Commit], places: list[tuple[int, int]] | None, count: int) -> None:
        """Add the ``count`` changes of a slot, whose values are at ``places``."""
        remaining = repeat((UNPLACED, 0)) if places is None else iter(places)
        self.unplaced += count if places is None else 0
        for revision, slot, time_ms, client, sequence, label, changes in slot_commits:
            if (author := self.authors.get((client, label))) is None:
                author = self.authors[client, label] = len(self.authors)
                self.text_bytes += len(client) + len(label)
            for key, _value, lease in changes:
                self.rows.append(ROW.pack(slot, revision, *next(remaining), lease, time_ms, sequence, author))
                self.keys.append(key)
                self.text_bytes += len(key)

    def record(self) -> Write:
        order = sorted(range(len(self.keys)), key=self.keys.__getitem__)
        places = [row << ROW_BITS | position for position, row in enumerate(order)]
        columns = msgpack.packb([*zip(*sorted(self.overwritten), strict=True)] or [(), (), ()])
        bounds = self.last, self.first_slot, self.last_slot, self.chain
        tables = sorted(self.keys), places, b"".join(self.rows), [*self.authors], self.unplaced, columns
        key = number_key(SUMMARY, self.last)
        return key, with_checksum(key, NUMBER.pack(self.first) + msgpack.packb([*bounds, *tables]))


class Summarizer:
    """Collects the changes of the latest run of small slots."""

    def __init__(self, space: Space) -> None:
        self._space = space
        self._run: _Run | None = None
        self._credit = 0  # by how much the latest slots were smaller than ``SMALL_SLOT``

    def add(self, entry: bytes, folded: Folded) -> Sequence[Write]:
        """Note the slot that was just folded. Return the summary to store, if a run ends."""
        revisions, changed = folded.revision - folded.before, self._space.changed.records
        if not revisions:
            return ()
        size_max = min(self._credit + SMALL_SLOT, LARGEST_SLOT)
        self._credit = 0
        if len(entry) + len(folded.outcome) > SHARED_SLOT_BYTES_MAX:
            size_max = 1 if sum(map(len, folded.verdicts)) == 1 else 0
        if revisions > size_max or len(changed) > size_max:  # known without decoding
            return self._finish()
        slot_commits = commits(folded.slot, entry, folded.outcome)
        changes = [change for commit in slot_commits for change in commit.changes]
        if len(changes) > size_max:
            return self._finish()
        self._credit = size_max - max(revisions, len(changes))
        run = self._run = self._run or _Run(folded.first_revision, folded.slot)
        try:
            run.add_rows(slot_commits, _value_places(entry, changes), len(changes))
        except struct.error:  # the fold accepts a time before 1970
            self._run = None
            return ()
        for key, end, old in folded.superseded:
            if old[VERSION] and (changed[key][VERSION] or changed[key][MODIFIED] > end):  # or it was deleted
                run.overwritten.append((key, end, head_of(old)))
        run.slots += 1
        run.last, run.last_slot, run.chain = folded.revision, folded.slot, folded.chain
        return self._finish() if run.slots >= RUN_SLOTS_MAX or run.text_bytes >= RUN_TEXT_BYTES_MAX else ()

    def _finish(self) -> Sequence[Write]:
        run, self._run = self._run, None
        if run is None or run.slots < RUN_SLOTS_MIN or run.last <= self._space.slots.base:
            return ()
        return [run.record()]


class Summaries:
    """Reads the stored summaries, through a cache that all readers share."""

    def __init__(self, space: Space) -> None:
        self._space = space
        self._cache: SpanCache[Summary] = SpanCache(CACHE_BYTES_MAX)

    def reaching(self, revision: Revision) -> Summary | None:
        """Return the summary that includes ``revision``, or else the next one, if there is a usable one."""
        if revision <= self._space.slots.base:  # no longer in the log, which the reader must be told
            return None
        if (summary := self._cache.covering(revision)) is not None:
            return summary
        for key, raw in self._space.reader.iterate(number_key(SUMMARY, revision), family_end(SUMMARY)):
            try:
                summary = self._load(verify_checksum(key, raw))
            except RecordDamaged:
                break
            # Slots that are folded again, after a rebuild, may get a second summary that ends elsewhere.
            return summary if summary is not None and summary.last >= revision else None
        return None

    def _load(self, payload: bytes) -> Summary | None:
        [first] = NUMBER.unpack_from(payload)
        if (summary := self._cache.starting_at(first)) is not None:
            return summary
        fields = msgpack.unpackb(payload[NUMBER.size :], use_list=False)
        last, first_slot, last_slot, chain, keys, places, rows, authors, unplaced, columns = fields
        # After a rollback, an earlier release leaves summaries in place, whatever it does to the log.
        if self._space.slots.chain_at(last_slot) != chain:
            return None
        size = len(payload) + KEY_BYTES * len(keys) + AUTHOR_BYTES * len(authors) + 2 * len(columns)
        tables = keys, array("Q", places), rows, authors, unplaced, columns
        summary = Summary(first, last, first_slot, last_slot, *tables, size)
        self._cache.add(summary, size)
        return summary
