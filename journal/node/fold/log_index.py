"""An in-memory index of the log by key, through which lagging filtered tails and watches share one pass.

The first reader to reach a part of the log decodes a *stretch* of slots, and leaves a sorted list of the keys
that changed there. Later readers find their keys in it by bisection, and decode only the slots that have
them. The decoded slots are cached too. Both caches are bounded and filled only by readers, so writes pay
nothing for them. Nor does a lone reader that wants a good part of the log fill them: that would cost it more
than the decoding, and a later reader that decodes those slots again has as much to send.

A lone reader that wants little *skims* instead, if it is the first to come that far: it decodes only the
slots in whose bytes its keys' prefix occurs.

Small slots are dear even to skim, so the node stores ``summaries`` of them. Where there is one, a reader gets
its commits from it, reads only the entries that have its values, and builds no index. Any reader caches the
long ones among those entries.

A reader advances in short *steps*. A step decodes about one stretch at most, but passes any number of cached
ones. A reader that has passed many stops short of decoding more: otherwise each reader of a crowd would end
one stretch ahead of the one before, and evict what the last of them still need.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator
from itertools import chain, takewhile
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

from journal.commits import Commit
from journal.node.fold.summaries import Summaries, Summary, in_ranges
from journal.node.fold.watches import Ranges
from journal.offers import UINT64_MAX, prefix_range
from journal.space.passes import (
    BYTES_PER_WORK,
    CHANGE_BYTES,
    INDEX_BITS,
    FoldedSlot,
    decode_some,
    keys_and_places,
    pick,
    read_on,
    read_rows,
)
from journal.types import Revision, Slot
from journal.util.lazy import dataclass
from journal.util.lru import LruCache, SpanCache

STRETCHES_BYTES_MAX: Final = 32 * 1024 * 1024
DECODED_BYTES_MAX: Final = 64 * 1024 * 1024
ENTRIES_BYTES_MAX: Final = 32 * 1024 * 1024
LONG_SLOTS_BYTES_MAX, LONG_SLOT_BYTES = 16 * 1024 * 1024, 16 * 1024
"""The size of the cache of long slots in summaries, and the least size of one."""
LEAD_BYTES_MAX: Final = DECODED_BYTES_MAX // 3
"""A step decodes nothing after it has passed stretches of this decoded size."""
STEP_WORK_MAX: Final = 6_000
"""The work of a step, and so the length of a stretch. A unit is a change decoded or a key range looked up."""
SAMPLE_CHANGES, SAMPLE_BYTES = 64, 128 * 1024
DENSE_DIVISOR: Final = 6
"""A reader wants a good part of the log if it wants 1/N of the first slots, up to either size."""
SKIM_RANGES_MAX, SKIM_BYTES_MAX = 4, 1024 * 1024
"""Limits on the key ranges of a reader that skims, since each costs a search, and on what a step skips."""
SKIMS_KEPT: Final = 64
LOOKUP_DIVISOR: Final = 3
"""If readers like this one together want over 1/N of a summary's changes, reading all entries is cheaper."""
UNPLACED_DIVISOR: Final = 8
"""They then do without a summary in which over 1/N of the changes need their slot decoded."""
SUMMARY_BYTES_PER_WORK: Final = 800
"""So a step passes under a third of what the summaries' cache holds, and a crowd does not evict its own."""
SEEK_WORK: Final = 16
"""The work of finding a summary or a single slot in storage."""
KEY_BYTES, STRETCH_BYTES, ENTRY_BYTES = 60, 600, 120
"""Python's memory overhead for a key in a stretch, for a stretch, and for a cached entry."""


@dataclass(slots=True)
class Step:
    """One read of a filtered reader: the matching commits after revision ``after``, up to ``last``."""

    after: Revision
    last: Revision
    until: Revision
    """The step goes no further than this."""
    bytes_left: int
    commits: list[Commit]
    work: int = 0
    passed_bytes: int = 0
    readers: int = 1
    """The filtered readers that are catching up, with this one."""

    @property
    def is_alone(self) -> bool:
        return self.readers == 1

    @property
    def is_over(self) -> bool:
        return self.last >= self.until or self.bytes_left <= 0

    @property
    def may_decode(self) -> bool:
        return self.last == self.after or (self.work < STEP_WORK_MAX and self.passed_bytes < LEAD_BYTES_MAX)

    def add(self, commit: Commit) -> None:
        self.commits.append(commit)
        self.last = commit.revision
        for key, value, _lease in commit.changes:
            self.bytes_left -= 64 + len(key) + len(value or b"")


class _Stretch(NamedTuple):
    """The keys that the revisions ``first`` to ``last`` changed."""

    first: Revision
    last: Revision
    keys: list[bytes]
    """Sorted, with one entry for each change."""
    places: array[int]
    """For each of ``keys``: its revision less ``first`` and, in the low bits, its index in the commit."""
    slots: array[int]
    """The slot of each revision."""
    decoded_bytes: int


def _sample(slots: Iterator[FoldedSlot]) -> list[FoldedSlot]:
    sample, revisions, size = [], 0, 0
    for folded in slots:
        sample.append(folded)
        revisions += folded.last + 1 - folded.first
        size += folded.size
        if revisions >= SAMPLE_CHANGES or size >= SAMPLE_BYTES:
            break
    return sample


def _is_dense(sample: list[FoldedSlot], ranges: Ranges) -> bool:
    """Return whether a good part of the changes in ``sample`` are in ``ranges``."""
    changes = [*chain.from_iterable([commit.changes for folded in sample for commit in folded.decoded()])]
    keys = sorted([change.key for change in changes[:SAMPLE_CHANGES]])
    count = sum(
        [(bisect_left(keys, end) if end else len(keys)) - bisect_left(keys, start) for start, end in ranges]
    )
    return count > 0 and count * DENSE_DIVISOR >= len(keys)


def _prefix_of(start: bytes, end: bytes) -> bytes:
    """Return a prefix that all keys of a range have."""
    if prefix_range(start) == (start, end):
        return start
    shared = takewhile(lambda pair: pair[0] == pair[1], zip(start, end, strict=False))
    return start[: len([*shared])]


def _rare_prefixes(sample: list[FoldedSlot], ranges: Ranges) -> tuple[bytes, ...]:
    """Return the prefixes of ``ranges`` if skimming for them would skip most of ``sample``; else none."""
    if not sample or len(ranges) > SKIM_RANGES_MAX:
        return ()
    prefixes = tuple([_prefix_of(start, end) for start, end in ranges])
    return prefixes if 2 * sum([folded.mentions(prefixes) for folded in sample]) < len(sample) else ()


def _pass_on(slots: Iterator[FoldedSlot], prefixes: tuple[bytes, ...], step: Step) -> None:
    """Advance ``step`` through ``slots`` without the index; with ``prefixes``, by skimming."""
    passed, last = read_on(slots, prefixes, step.until, step.bytes_left, SKIM_BYTES_MAX)
    low, high = [bisect_right(passed, end, key=attrgetter("revision")) for end in (step.last, step.until)]
    step.commits += passed[low:high]
    step.last = min(last, step.until)


class FoldedLog(Protocol):
    """The folded slots that made revisions. Methods may raise ``RecordDamaged``."""

    def slot_of(self, revision: Revision) -> Slot: ...

    def slots_from(self, first: Slot, last: Slot | None) -> Iterator[FoldedSlot]: ...

    def slot_at(self, slot: int) -> FoldedSlot: ...

    def entry_at(self, slot: int) -> bytes: ...

    def small_entries(self, first: int, last: int) -> tuple[dict[int, bytes], int]:
        """Return those entries of summarized slots that are best read together, and the bytes skipped."""
        ...


class _LongSlots:
    """Reads single slots, and caches the long ones, from which each reader of a crowd may want one change."""

    def __init__(self, log: FoldedLog) -> None:
        self._log = log
        self._cache: LruCache[int, bytes | FoldedSlot] = LruCache(LONG_SLOTS_BYTES_MAX)

    def entry_at(self, slot: int) -> bytes:
        if not isinstance(entry := self._cache.get(slot), bytes):
            entry = self._log.entry_at(slot)
            if len(entry) >= LONG_SLOT_BYTES:
                self._cache.put(slot, entry, len(entry))
        return entry

    def slot_at(self, slot: int) -> FoldedSlot:
        if not isinstance(folded := self._cache.get(slot), FoldedSlot):
            folded = self._log.slot_at(slot)
            if folded.size >= LONG_SLOT_BYTES:
                changes = sum([len(commit.changes) for commit in folded.decoded()])  # which it keeps
                self._cache.put(slot, folded, 2 * folded.size + CHANGE_BYTES * changes)
        return folded


class LogIndex:
    """Selects the commits that changed some key ranges. The errors of ``log`` pass through."""

    def __init__(self, log: FoldedLog, summaries: Summaries) -> None:
        self._log = log
        self._summaries = summaries
        self._stretches: SpanCache[_Stretch] = SpanCache(STRETCHES_BYTES_MAX)
        self._decoded: LruCache[tuple[int, int], list[Commit]] = LruCache(DECODED_BYTES_MAX)
        """The commits of stretches and of single slots, by their first and last slot."""
        self._entries: LruCache[Revision, tuple[dict[int, bytes], int]] = LruCache(ENTRIES_BYTES_MAX)
        """The small entries of summaries and their size, by first revision."""
        self._long_slots = _LongSlots(log)
        self._skimmed: deque[range] = deque(maxlen=SKIMS_KEPT)
        """The revisions that were skimmed last. Whoever else comes that way builds the index."""

    def covers(self, revision: Revision) -> bool:
        return self._stretches.covering(revision) is not None

    def select(self, ranges: Ranges, step: Step) -> None:
        """Advance ``step`` by at least one revision, adding the commits that changed ``ranges``. Their other
        changes, and other commits, may be left out."""
        while not step.is_over:
            first = Revision(step.last + 1)
            stretch = self._stretches.covering(first)
            if stretch is None:
                if not step.may_decode:
                    return
                summary = self._summaries.reaching(first)
                if summary is None or summary.first > first:
                    last_slot = None if summary is None else Slot(summary.first_slot - 1)
                    stretch = self._read_log(last_slot, ranges, step)
                elif self._skip(summary, ranges, step):
                    continue
                else:
                    stretch = self._read_log(None, ranges, step, wants_many=True)
                if stretch is None:
                    return
            self._collect(stretch, ranges, step)
            step.work += len(ranges)
            step.passed_bytes += stretch.decoded_bytes
            if step.last < stretch.last or step.work >= 2 * STEP_WORK_MAX:
                return

    def _read_log(
        self, last_slot: Slot | None, ranges: Ranges, step: Step, *, wants_many: bool = False
    ) -> _Stretch | None:
        """Index the step's next slots, or advance a lone reader through them and return None."""
        first = Revision(step.last + 1)
        slots = self._log.slots_from(self._log.slot_of(first), last_slot)
        sample = _sample(slots) if step.is_alone and not wants_many else []
        slots = chain(sample, slots)
        is_skimmed = any(first in skimmed for skimmed in self._skimmed)
        if not is_skimmed and (prefixes := _rare_prefixes(sample, ranges)):
            _pass_on(slots, prefixes, step)
            if self._skimmed and self._skimmed[-1].stop == first:
                first = Revision(self._skimmed.pop().start)
            self._skimmed.append(range(first, step.last + 1))
        elif step.is_alone and (wants_many or _is_dense(sample, ranges)):
            _pass_on(slots, (), step)
        else:
            return self._build(slots, step)
        return None

    def commit_at(self, revision: Revision, step: Step) -> Commit | None:
        """Return the commit of ``revision``; None if that takes decoding which ``step`` cannot afford."""
        slot_commits = self._commits_of(self._log.slot_of(revision), step)
        return None if slot_commits is None else slot_commits[revision - slot_commits[0].revision]

    def _skip(self, summary: Summary, ranges: Ranges, step: Step) -> bool:
        """Advance ``step`` through ``summary`` by reading only the slots that changed ``ranges``, as far as
        its bytes reach. Return False if decoding them all is cheaper."""
        places = in_ranges(summary.keys, summary.places, ranges)
        is_dense = len(places) * step.readers * LOOKUP_DIVISOR > len(summary.keys)
        if is_dense and summary.unplaced * UNPLACED_DIVISOR > len(summary.keys):
            return False
        last = min(summary.last, step.until)
        if places:
            is_in_a_row = summary.needs_small_entries and (is_dense or self._entries.get(summary.first))
            entries = self._entries_of(summary, step) if is_in_a_row else {}
            seeks = summary.needs_small_entries and len(entries) < len(places)
            step.work += len(places) * (SEEK_WORK if seeks else 1)
            last, step.bytes_left = read_rows(
                summary, places, entries, self._long_slots, step.last, last, step.bytes_left, step.commits
            )
        step.work += SEEK_WORK + len(ranges) + summary.size // SUMMARY_BYTES_PER_WORK
        if step.is_alone and last == summary.last:
            self._entries.pop(summary.first)
        step.last = last
        return True

    def _entries_of(self, summary: Summary, step: Step) -> dict[int, bytes]:
        """Return the small entries of ``summary``, which are read only once, and charge ``step``."""
        if (cached := self._entries.get(summary.first)) is None:
            entries, skipped_bytes = self._log.small_entries(summary.first_slot, summary.last_slot)
            cached = entries, STRETCH_BYTES + sum(map(len, entries.values())) + ENTRY_BYTES * len(entries)
            step.work += len(entries) + skipped_bytes // BYTES_PER_WORK
            self._entries.put(summary.first, cached, cached[1])
        step.passed_bytes += cached[1] * (DECODED_BYTES_MAX // ENTRIES_BYTES_MAX)
        return cached[0]

    def _collect(self, stretch: _Stretch, ranges: Ranges, step: Step) -> None:
        """Advance ``step`` to the end of ``stretch``, or as far as it gets."""
        first, end = stretch.first, min(stretch.last, step.until)
        places = in_ranges(stretch.keys, stretch.places, ranges)
        del places[: bisect_left(places, (step.last + 1 - first) << INDEX_BITS)]
        del places[bisect_left(places, (end + 1 - first) << INDEX_BITS) :]
        whole = self._decoded.get((stretch.slots[0], stretch.slots[-1])) if places else None
        index = 0
        while index < len(places):
            offset = places[index] >> INDEX_BITS
            if (run := whole or self._commits_of(stretch.slots[offset], step)) is None:
                step.last = Revision(first + offset - 1)
                return
            skipped = run[0].revision - first
            index, step.bytes_left = pick(run, skipped, places, index, step.bytes_left, step.commits)
            step.last = step.commits[-1].revision
            if step.bytes_left <= 0:
                return
        step.last = end

    def _commits_of(self, slot: int, step: Step) -> list[Commit] | None:
        run = self._decoded.get((slot, slot))
        if run is None and step.may_decode:
            run, _size = self._decode(iter([self._log.slot_at(slot)]), 0, step)
            step.work += SEEK_WORK
        return run

    def _decode(self, slots: Iterator[FoldedSlot], until: int, step: Step) -> tuple[list[Commit], int]:
        """Decode and cache a stretch of ``slots`` at most, and charge ``step``; return the size too."""
        run, size, work = decode_some(slots, until, STEP_WORK_MAX)
        self._decoded.put((run[0].slot, run[-1].slot), run, size)
        step.work += work
        return run, size

    def _build(self, unindexed: Iterator[FoldedSlot], step: Step) -> _Stretch:
        """Index the slots from that of the step's next revision, up to the next stretch at most."""
        following = self._stretches.first_after(step.last)
        until = UINT64_MAX if following is None else following - 1
        run, decoded_bytes = self._decode(unindexed, until, step)
        keys, places = keys_and_places(run)
        order = sorted(range(len(keys)), key=keys.__getitem__)
        stretch = _Stretch(
            run[0].revision,
            run[-1].revision,
            list(map(keys.__getitem__, order)),
            array("Q", map(places.__getitem__, order)),
            array("Q", map(attrgetter("slot"), run)),
            decoded_bytes,
        )
        size = STRETCH_BYTES + KEY_BYTES * len(keys) + sum(map(len, keys)) + 8 * len(run)
        self._stretches.add(stretch, size)
        return stretch
