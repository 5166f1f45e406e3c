"""The background pass over the folded log that writes its ``summaries``.

It follows the fold at a short distance, in small steps. Its position is stored with the summaries, so it also
covers whatever was folded without it: before a crash, while the disk was low, or by an earlier release.
"""

import struct
import sys
from contextlib import suppress
from dataclasses import field
from itertools import repeat
from typing import Final

import msgpack

from journal.commits import OUTCOME_HEAD, Change, Commit, commits
from journal.entries import UNREADABLE
from journal.errors import RecordDamaged
from journal.node.fold.log_index import FoldedLog
from journal.space import Space
from journal.space.passes import DELETED, INLINE, ROW, ROW_BITS, UNPLACED
from journal.space.record import HEAD_BYTES, VERSION, parse
from journal.storage import Write
from journal.storage.log import GONE
from journal.storage.records import (
    NUMBER,
    OUTCOME,
    SUMMARIZED,
    SUMMARY,
    number_key,
    number_of,
    verify_checksum,
    with_checksum,
)
from journal.types import Revision, Slot
from journal.util.lazy import dataclass

SMALL_SLOT, LARGEST_SLOT = 8, 256
"""Limits on the mean size of a run's slots, and on that of each: its revisions or its changes, if more."""
LONG_BYTES, OUTCOME_BYTES_MAX = 16 * 1024, 1024 * 1024
"""An entry or outcome over the first size is long. A slot's outcome must not exceed the second."""
RUN_SLOTS_MIN: Final = 64
"""A shorter run costs less to read than its summary, unless it reached one of the next limits."""
RUN_SLOTS_MAX, RUN_TEXT_BYTES_MAX = 512, 256 * 1024
"""A run ends at this many slots, or bytes of keys, clients, labels and values."""
RUN_SPAN_MAX: Final = 2_048
"""A run also ends after this many slots, counting those without a revision: a start reads it again."""
SOUGHT_BYTES: Final = 16
"""A value is sought in its entry by this many bytes, since a search prepares for all of its text."""
INLINE_BYTES_MAX, INLINE_DIVISOR = 2_048, 4
"""A summary holds a value up to this size if the entry lacks it, or if the entry is long and the value is at
most 1/N of its bytes per change."""
FOLLOWING_DIVISOR: Final = 16
"""A summary holds the short values after a long entry, until their entries total 1/N of its size.
Where long entries recur, LevelDB puts small ones into their blocks, so reading those reads the long ones too.
"""
MISSED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Limit on the bytes of an entry that are searched for values that it lacks."""
STEP_SLOTS, STEP_PUTS, STEP_BYTES = 64, 128, 256 * 1024
"""Limits on what a step reads: slots, or the versions that puts superseded, and their bytes."""


def _is_too_large(outcome: bytes) -> bool:
    """Return whether an outcome rules out a summary, without decoding the million keys that it may list."""
    if LONG_BYTES < len(outcome) <= OUTCOME_BYTES_MAX:
        try:
            msgpack.unpackb(memoryview(outcome)[OUTCOME_HEAD.size :], max_array_len=LARGEST_SLOT)
        except ValueError:
            return True
    return len(outcome) > OUTCOME_BYTES_MAX


def _inline_limit(entry_bytes: int, changes: int, allowance: int) -> tuple[int, int]:
    """Return up to which size a summary holds the values that are in an entry, and the ``allowance`` of
    entry bytes that is left for the following slots."""
    if entry_bytes > LONG_BYTES:
        return entry_bytes // (INLINE_DIVISOR * changes or 1), max(
            allowance, entry_bytes // FOLLOWING_DIVISOR
        )
    return (entry_bytes, allowance - entry_bytes) if entry_bytes <= allowance else (-1, 0)


def _value_places(
    entry: bytes, changes: list[Change], inline_max: int, values: bytearray
) -> list[tuple[int, int]] | None:
    """Return the start and size of each value, in ``entry`` or else appended to ``values``; None if the slot
    must be decoded."""
    places, position, missed_bytes, held = [], 0, 0, bytearray()
    for change in changes:
        key, value, _lease = change
        if type(change) is not Change:  # a row cannot say that the offer both put and deleted the key
            return None
        if value is None:
            places.append((DELETED, 0))
            continue
        start = entry.find(value[:SOUGHT_BYTES], entry.find(key, position) + len(key))
        if is_found := start > DELETED and entry.startswith(value, start):
            position = start + len(value)
        elif (missed_bytes := missed_bytes + len(entry)) > MISSED_BYTES_MAX:
            return None
        if len(value) <= INLINE_BYTES_MAX and (not is_found or len(value) <= inline_max):
            start = INLINE + len(values) + len(held)
            held += value
        elif not is_found:
            return None
        places.append((start, len(value)))
    values += held
    return places


@dataclass(slots=True)
class _Run:
    """The slots of a summary that is not stored yet. Most fields are those of ``Summary``, in log order."""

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
    values: bytearray = field(default_factory=bytearray)
    slots: int = 0
    text_bytes: int = 0
    puts: list[tuple[bytes, int]] = field(default_factory=list)
    """The key and revision of each put whose superseded version is not looked up yet."""
    looks_up_singly: bool = False
    """True once a step's worth of those versions could not be read together."""
    is_closed: bool = False

    def add_rows(self, slot_commits: list[Commit], places: list[tuple[int, int]] | None, count: int) -> None:
        """Add the ``count`` changes of a slot, whose values are at ``places``."""
        remaining = repeat((UNPLACED, 0)) if places is None else iter(places)
        self.unplaced += count if places is None else 0
        for revision, slot, time_ms, client, sequence, label, changes in slot_commits:
            if (author := self.authors.get((client, label))) is None:
                author = self.authors[client, label] = len(self.authors)
                self.text_bytes += len(client) + len(label)
            for key, value, lease in changes:
                self.rows.append(ROW.pack(slot, revision, *next(remaining), lease, time_ms, sequence, author))
                self.keys.append(key)
                self.text_bytes += len(key)
                if value is not None:
                    self.puts.append((key, revision))

    def record(self) -> Write:
        order = sorted(range(len(self.keys)), key=self.keys.__getitem__)
        places = [row << ROW_BITS | position for position, row in enumerate(order)]
        columns = msgpack.packb([*zip(*sorted(self.overwritten), strict=True)] or [(), (), ()])
        bounds = self.last, self.first_slot, self.last_slot, self.chain
        tables = sorted(self.keys), places, b"".join(self.rows), [*self.authors], self.unplaced, columns
        key = number_key(SUMMARY, self.last)
        return key, with_checksum(
            key, NUMBER.pack(self.first) + msgpack.packb([*bounds, *tables, self.values])
        )


class Summarizer:
    """Divides the stored log into runs of small slots, and summarizes each.

    Create a new one after installing a snapshot.
    """

    def __init__(self, space: Space, log: FoldedLog) -> None:
        self._space = space
        self._log = log
        self._run: _Run | None = None
        self._credit = 0  # by how much the latest slots were smaller than ``SMALL_SLOT``
        self._allowance = 0  # see ``_inline_limit``
        self._saved = 0  # the slot up to which no restart needs to look again
        if (raw := space.reader.get(SUMMARIZED)) is not None:
            with suppress(RecordDamaged):
                [self._saved] = NUMBER.unpack(verify_checksum(SUMMARIZED, raw))
        self._read = self._saved

    def lag(self, flushed: Slot) -> int:
        """Return how many of the slots up to ``flushed`` are not read yet."""
        return max(0, flushed - max(self._read, self._space.slots.first - 1))

    def is_due(self, flushed: Slot) -> bool:
        """Return whether ``step`` has work, with the fold's results stored up to ``flushed``."""
        return self.lag(flushed) > 0 or (self._run is not None and self._run.is_closed)

    def step(self, flushed: Slot) -> list[Write]:
        """Do a step that ``is_due``; return the records to store."""
        run = self._run
        if run is None or not (run.is_closed or len(run.puts) >= STEP_PUTS):
            self._read_slots(flushed)
        elif run.puts:
            self._look_up(run)
        else:
            self._run = None
            if run.last > self._space.compacted and run.first > self._space.slots.base:
                return [*self._overlapped_by(run), run.record(), self._save(run.last_slot)]
        done = self._read if self._run is None else self._run.first_slot - 1
        return [self._save(done)] if done - self._saved >= RUN_SLOTS_MAX else []

    def rewind(self, last: Revision) -> list[Write]:
        """Go back to write the summary that ended at ``last`` again; return the record of the position."""
        space = self._space
        if space.slots.base < last <= space.revision:
            before = space.reader.iterate(SUMMARIZED, number_key(SUMMARY, last), reverse=True)
            covered = max(number_of(next(before, (SUMMARIZED, b""))[0]), space.slots.base)
            slot = space.slots.of_revision(Revision(covered + 1)) - 1
            if slot < self._read:
                self._read, self._run, self._saved = slot, None, min(slot, self._saved)
        return [self._save(self._saved)]

    def _read_slots(self, flushed: Slot) -> None:
        """Add the next slots to the run, until it closes at the latest."""
        if self._read < self._space.slots.first - 1:
            self._read, self._run = self._space.slots.first - 1, None
        bytes_left = STEP_BYTES
        for slot in range(self._read + 1, min(self._read + STEP_SLOTS, flushed) + 1):
            self._read = slot
            try:
                bytes_left -= self._add(Slot(slot))
            except RecordDamaged:  # its repair may never come
                self._close()
                break
            except (*UNREADABLE, struct.error):  # such as a time before 1970, which the fold accepts
                self._run = None  # it may have a part of the slot
                break
            if (run := self._run) is not None and slot - run.first_slot >= RUN_SPAN_MAX:
                run.is_closed = True
            if bytes_left <= 0 or (run is not None and run.is_closed):
                break

    def _add(self, slot: Slot) -> int:
        """Add ``slot`` to the run, or close the run before it. Return the bytes read."""
        if slot in self._space.slots.with_huge_outcomes:
            self._credit = 0
            self._close()
            return 0
        if (outcome := self._space.slots.outcome(slot)) is None:
            raise RecordDamaged(number_key(OUTCOME, slot), GONE)
        chain, before, after = OUTCOME_HEAD.unpack_from(outcome)
        if after == before:
            return len(outcome)
        size_max, self._credit = min(self._credit + SMALL_SLOT, LARGEST_SLOT), 0
        if before < self._space.compacted or after - before > size_max or _is_too_large(outcome):
            self._close()
            return len(outcome)
        entry = self._log.entry_at(slot)
        size = len(entry) + len(outcome)
        if self._run is None and after - before > 1 and len(entry) > LONG_BYTES:
            return size  # most likely a part of a bulk load
        slot_commits = commits(slot, entry, outcome)
        changes = [change for commit in slot_commits for change in commit.changes]
        if len(changes) > size_max:
            self._close()
            return size
        self._credit = size_max - max(after - before, len(changes))
        run = self._run = self._run or _Run(before + 1, slot)
        inline_max, self._allowance = _inline_limit(len(entry), len(changes), self._allowance)
        run.add_rows(slot_commits, _value_places(entry, changes, inline_max, run.values), len(changes))
        run.slots += 1
        run.last, run.last_slot, run.chain = after, slot, chain
        run.is_closed = run.slots >= RUN_SLOTS_MAX or run.text_bytes + len(run.values) >= RUN_TEXT_BYTES_MAX
        return size

    def _close(self) -> None:
        if self._run is None or self._run.slots < RUN_SLOTS_MIN:
            self._run = None
        else:
            self._run.is_closed = True

    def _look_up(self, run: _Run) -> None:
        """Add the versions that the run's next puts superseded. Readers take any other key as new, so a run
        is dropped unless all can be read."""
        if run.puts[0][1] <= self._space.slots.oldest_tail:
            # That version may be deleted already, so a new run begins after the compaction.
            self._read, self._run = run.first_slot - 1, None
            return
        count, bytes_max = (1, sys.maxsize) if run.looks_up_singly else (STEP_PUTS, STEP_BYTES)
        puts = run.puts[:count]
        try:
            heads = self._space.versions.superseded_by(puts, bytes_max)
        except RecordDamaged:
            heads = None
        if heads is not None:
            del run.puts[:count]
            run.overwritten += [
                (*put, head[:HEAD_BYTES]) for put in puts if (head := heads.get(put)) and parse(head)[VERSION]
            ]
        elif run.looks_up_singly:
            self._run = None
        else:
            run.looks_up_singly = True

    def _overlapped_by(self, run: _Run) -> list[Write]:
        """Return deletions of the summaries that end within ``run``, from before the position was lost."""
        stored = self._space.reader.iterate(number_key(SUMMARY, run.first), number_key(SUMMARY, run.last))
        return [(key, None) for key, _raw in stored]

    def _save(self, slot: int) -> Write:
        self._saved = slot
        return SUMMARIZED, with_checksum(SUMMARIZED, NUMBER.pack(slot))
