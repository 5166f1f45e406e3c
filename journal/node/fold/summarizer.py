"""The background pass over the folded log that writes its ``summaries``.

It follows the fold at a short distance, in small steps. Its position is stored with the summaries, so it also
covers whatever was folded without it: before a crash, while the disk was low, or by an earlier release.
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import field
from itertools import repeat
from typing import Final

import msgpack

from journal.commits import Change, Commit, commits, outcome_head
from journal.errors import RecordDamaged
from journal.node.fold.log_index import FoldedLog
from journal.space import Space
from journal.space.passes import DELETED, ROW, ROW_BITS, UNPLACED, FoldedSlot
from journal.space.record import HEAD_BYTES, VERSION, parse
from journal.storage import Write
from journal.storage.records import NUMBER, SUMMARIZED, SUMMARY, number_key, verify_checksum, with_checksum
from journal.types import Revision, Slot
from journal.util.lazy import dataclass

SMALL_SLOT, LARGEST_SLOT = 8, 256
"""Limits on the mean size of a run's slots, and on that of each: its revisions or its changes, if more."""
SHARED_SLOT_BYTES_MAX: Final = 32 * 1024
"""Limit on the bytes of a slot, beside the value of its only change, since a reader reads it whole."""
RUN_SLOTS_MIN: Final = 32
"""A shorter run costs less to read than its summary."""
RUN_SLOTS_MAX, RUN_TEXT_BYTES_MAX = 512, 256 * 1024
"""A run ends at this many slots, or bytes of keys, clients and labels."""
SOUGHT_BYTES: Final = 16
"""A value is sought in its entry by this many bytes, since a search prepares for all of its text."""
STEP_SLOTS, STEP_PUTS, STEP_BYTES = 64, 128, 256 * 1024
"""A step reads so many slots, or what so many puts superseded, in about a millisecond."""


def _decode_if_small(folded: FoldedSlot, size_max: int) -> tuple[list[Commit], list[Change]] | None:
    """Return the commits of a slot and all their changes; None if it is too large for a summary."""
    is_long = folded.size > SHARED_SLOT_BYTES_MAX
    revisions = folded.last + 1 - folded.first
    if revisions > (1 if is_long else size_max) or len(folded.outcome) > SHARED_SLOT_BYTES_MAX:
        return None  # known without decoding
    slot_commits = commits(folded.slot, folded.entry, folded.outcome)  # ``decoded`` would keep them in memory
    changes = [change for commit in slot_commits for change in commit.changes]
    if is_long and (len(changes) != 1 or folded.size - len(changes[0].value or b"") > SHARED_SLOT_BYTES_MAX):
        return None
    return (slot_commits, changes) if len(changes) <= size_max else None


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
    """The slots of a summary that is not stored yet. Most fields are those of ``Summary``, in log order."""

    first: Revision
    first_slot: Slot
    last: int = 0
    last_slot: int = 0
    outcome: bytes = b""
    """That of the last slot."""
    keys: list[bytes] = field(default_factory=list)
    rows: list[bytes] = field(default_factory=list)
    authors: dict[tuple[bytes, str], int] = field(default_factory=dict)
    unplaced: int = 0
    overwritten: list[tuple[bytes, int, bytes]] = field(default_factory=list)
    slots: int = 0
    text_bytes: int = 0
    puts: list[tuple[bytes, int]] = field(default_factory=list)
    """The key and revision of each put whose superseded version is not looked up yet."""
    looks_up_singly: bool = False
    """True once a step's worth of those versions could not be read together."""
    is_closed: bool = False

    def add(self, folded: FoldedSlot, slot_commits: list[Commit], changes: list[Change]) -> None:
        """Add a slot, given its commits and all their changes."""
        places = _value_places(folded.entry, changes)
        remaining = repeat((UNPLACED, 0)) if places is None else iter(places)
        self.unplaced += len(changes) if places is None else 0
        for revision, slot, time_ms, client, sequence, label, of_commit in slot_commits:
            if (author := self.authors.get((client, label))) is None:
                author = self.authors[client, label] = len(self.authors)
                self.text_bytes += len(client) + len(label)
            for key, value, lease in of_commit:
                self.rows.append(ROW.pack(slot, revision, *next(remaining), lease, time_ms, sequence, author))
                self.keys.append(key)
                self.text_bytes += len(key)
                if value is not None:
                    self.puts.append((key, revision))
        self.slots += 1
        self.last, self.last_slot, self.outcome = folded.last, folded.slot, folded.outcome

    @property
    def is_full(self) -> bool:
        return self.slots >= RUN_SLOTS_MAX or self.text_bytes >= RUN_TEXT_BYTES_MAX

    def record(self) -> Write:
        order = sorted(range(len(self.keys)), key=self.keys.__getitem__)
        places = [row << ROW_BITS | position for position, row in enumerate(order)]
        columns = msgpack.packb([*zip(*sorted(self.overwritten), strict=True)] or [(), (), ()])
        bounds = self.last, self.first_slot, self.last_slot, outcome_head(self.outcome).chain
        tables = sorted(self.keys), places, b"".join(self.rows), [*self.authors], self.unplaced, columns
        key = number_key(SUMMARY, self.last)
        return key, with_checksum(key, NUMBER.pack(self.first) + msgpack.packb([*bounds, *tables]))


class Summarizer:
    """Divides the stored log into runs of small slots, and summarizes each. A snapshot needs a new one."""

    def __init__(self, space: Space, log: FoldedLog) -> None:
        self._space = space
        self._log = log
        self._run: _Run | None = None
        self._credit = 0  # by how much the latest slots were smaller than ``SMALL_SLOT``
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
            if run.last > self._space.slots.oldest_tail:
                return [*self._overlapped_by(run), run.record(), self._save(run.last_slot)]
        done = self._read if self._run is None else self._run.first_slot - 1
        return [self._save(done)] if done - self._saved >= RUN_SLOTS_MAX else []

    def _read_slots(self, flushed: Slot) -> None:
        """Add the next slots to the run, until it closes at the latest."""
        if self._read < self._space.slots.first - 1:
            self._read, self._run = self._space.slots.first - 1, None
        before, bytes_left = self._read, STEP_BYTES
        last = Slot(min(before + STEP_SLOTS, flushed))
        try:
            for folded in self._log.slots_from(Slot(before + 1), last):
                self._read, bytes_left = folded.slot, bytes_left - folded.size
                self._add(folded)
                if bytes_left <= 0 or (self._run is not None and self._run.is_closed):
                    break
        except RecordDamaged:  # its repair may never come
            self._read += 1
            self._close()
        if self._read == before:  # none made a revision. After one that did, damage ends them silently.
            self._read = last

    def _add(self, folded: FoldedSlot) -> None:
        size_max, self._credit = min(self._credit + SMALL_SLOT, LARGEST_SLOT), 0
        is_readable = folded.last > self._space.compacted
        if not is_readable or (decoded := _decode_if_small(folded, size_max)) is None:
            self._close()
            return
        slot_commits, changes = decoded
        self._credit = size_max - max(len(slot_commits), len(changes))
        run = self._run = self._run or _Run(folded.first, folded.slot)
        try:
            run.add(folded, slot_commits, changes)
        except struct.error:  # the fold accepts a time before 1970
            self._run = None
        if run.is_full:
            self._close()

    def _close(self) -> None:
        if self._run is None or self._run.slots < RUN_SLOTS_MIN:
            self._run = None
        else:
            self._run.is_closed = True

    def _look_up(self, run: _Run) -> None:
        """Add the versions that the run's next puts superseded. Readers take any other key as new, so a run
        with one that cannot be read is dropped."""
        count, bytes_max = (1, sys.maxsize) if run.looks_up_singly else (STEP_PUTS, STEP_BYTES)
        oldest = self._space.slots.oldest_tail
        puts = [put for put in run.puts[:count] if put[1] > oldest]
        try:
            heads = self._space.versions.superseded_by(puts, bytes_max) if puts else {}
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
