"""An in-memory index of the log by key, through which lagging filtered tails and watches share one pass.

The first reader to reach a part of the log decodes a *stretch* of slots, and leaves a sorted list of the keys
that changed there. Later readers find their keys in it by bisection, and decode only the slots that have
them. The decoded slots are cached too. Both caches are bounded and filled only by readers, so writes pay
nothing for them. Nor does a lone reader that wants a good part of the log fill them: that would cost it more
than the decoding, and a later reader that decodes those slots again has as much to send.

A reader advances in short *steps*. A step decodes about one stretch at most, but passes any number of cached
ones. A reader that has passed many stops short of decoding more: otherwise each reader of a crowd would end
one stretch ahead of the one before, and evict what the last of them still need.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, groupby
from typing import Final, NamedTuple

from journal.commits import Commit, commits
from journal.types import Revision, Slot
from journal.util.lazy import dataclass
from journal.util.lru import LruCache

STRETCHES_BYTES_MAX: Final = 32 * 1024 * 1024
DECODED_BYTES_MAX: Final = 64 * 1024 * 1024
LEAD_BYTES_MAX: Final = DECODED_BYTES_MAX // 3
"""A step decodes nothing after it has passed stretches of this decoded size."""
STEP_WORK_MAX: Final = 6_000
"""The work of a step, and so the length of a stretch. A unit is a change decoded or a key range looked up."""
SAMPLE_CHANGES, SAMPLE_BYTES = 64, 128 * 1024
DENSE_DIVISOR: Final = 6
"""A reader wants a good part of the log if it wants 1/N of the first slots, up to either size."""
SLOT_WORK, BYTES_PER_WORK = 8, 512
CHANGE_BYTES, KEY_BYTES, STRETCH_BYTES = 350, 60, 600
"""Python's memory overhead for a decoded change, for a key in a stretch, and for a stretch."""
_INDEX_BITS: Final = 32
_INDEX_MASK: Final = (1 << _INDEX_BITS) - 1

Ranges = Sequence[tuple[bytes, bytes]]
"""Half-open key ranges that do not overlap. An empty end means no end."""


@dataclass(slots=True)
class FoldedSlot:
    """A slot that made the revisions ``first`` to ``last``: its log entry and the fold's recorded results."""

    slot: Slot
    first: Revision
    last: Revision
    entry: bytes
    outcome: bytes
    size: int
    """Size of the entry plus its recorded results (``outcome``): a small entry may compute large values."""
    offset: int = 0
    """In the buffer of recent slots: the total size of all slots given to tails so far, including this."""
    commits: list[Commit] | None = None

    def decoded(self) -> list[Commit]:
        if self.commits is None:
            self.commits = commits(self.slot, self.entry, self.outcome)
        return self.commits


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
    is_alone: bool = False
    """True if no other filtered reader is catching up."""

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
    slot_lasts: array[int]
    """For each of ``slots``, its last revision."""
    decoded_bytes: int

    def places_of(self, ranges: Ranges) -> list[int]:
        """Return the places of the changes in ``ranges``, in log order."""
        keys = self.keys
        places: list[int] = []
        for start, end in ranges:
            low = bisect_left(keys, start)
            places += self.places[low : bisect_left(keys, end, low) if end else None]
        places.sort()
        return places


def _sample(slots: Iterator[FoldedSlot]) -> list[FoldedSlot]:
    sample, changes, size = [], 0, 0
    for folded in slots:
        sample.append(folded)
        changes += sum([len(commit.changes) or 1 for commit in folded.decoded()])
        size += folded.size
        if changes >= SAMPLE_CHANGES or size >= SAMPLE_BYTES:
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


def _pass_on(slots: Iterator[FoldedSlot], step: Step) -> None:
    """Add all commits of ``slots`` to ``step``, until it is over."""
    passed: list[Commit] = []
    for folded in slots:
        passed += folded.decoded()
        step.bytes_left -= folded.size
        if folded.last >= step.until or step.bytes_left <= 0:
            break
    first = passed[0].revision
    step.commits += passed[step.last + 1 - first : step.until + 1 - first]
    step.last = step.commits[-1].revision


class LogIndex:
    """Selects the commits that changed some key ranges.

    ``slots_from(first, last)`` yields the slots that made revisions; ``slot_of`` finds a revision's slot.
    Their errors pass through.
    """

    def __init__(
        self,
        slots_from: Callable[[Slot, Slot | None], Iterator[FoldedSlot]],
        slot_of: Callable[[Revision], Slot],
    ) -> None:
        self._slots_from = slots_from
        self._slot_of = slot_of
        self._firsts: list[Revision] = []  # of the stretches, sorted
        self._stretches: LruCache[Revision, _Stretch] = LruCache(STRETCHES_BYTES_MAX, self._forget)
        self._decoded: LruCache[int, list[Commit]] = LruCache(DECODED_BYTES_MAX)

    def covers(self, revision: Revision) -> bool:
        return self._stretch_of(revision) is not None

    def select(self, ranges: Ranges, step: Step) -> None:
        """Advance ``step`` by at least one revision, adding the commits that changed ``ranges``. Their other
        changes, and other commits, may be left out."""
        while not step.is_over:
            stretch = self._stretch_of(Revision(step.last + 1))
            if stretch is None:
                if not step.may_decode:
                    return
                slots = self._slots_from(self._slot_of(Revision(step.last + 1)), None)
                sample = _sample(slots) if step.is_alone else []
                if _is_dense(sample, ranges):
                    _pass_on(chain(sample, slots), step)
                    return
                stretch = self._build(chain(sample, slots), step)
            self._collect(stretch, ranges, step)
            step.work += len(ranges)
            step.passed_bytes += stretch.decoded_bytes
            if step.last < stretch.last or step.work >= 2 * STEP_WORK_MAX:
                return

    def commit_at(self, revision: Revision, step: Step) -> Commit | None:
        """Return the commit of ``revision``; None if that takes decoding which ``step`` cannot afford."""
        slot_commits = self._commits_of(self._slot_of(revision), step)
        return None if slot_commits is None else slot_commits[revision - slot_commits[0].revision]

    def _stretch_of(self, revision: Revision) -> _Stretch | None:
        index = bisect_right(self._firsts, revision)
        stretch = self._stretches.get(self._firsts[index - 1]) if index else None
        return stretch if stretch is not None and revision <= stretch.last else None

    def _forget(self, first: Revision) -> None:
        del self._firsts[bisect_left(self._firsts, first)]

    def _collect(self, stretch: _Stretch, ranges: Ranges, step: Step) -> None:
        """Advance ``step`` to the end of ``stretch``, or as far as it gets."""
        first, end = stretch.first, min(stretch.last, step.until)
        places = stretch.places_of(ranges)
        del places[: bisect_left(places, (step.last + 1 - first) << _INDEX_BITS)]
        slot_commits: list[Commit] = []
        slot_first = slot_last = 0
        for offset, same_commit in groupby(places, _INDEX_BITS.__rrshift__):
            revision = first + offset
            if revision > end:
                break
            if revision > slot_last:
                decoded = self._commits_of(stretch.slots[bisect_left(stretch.slot_lasts, revision)], step)
                if decoded is None:
                    step.last = Revision(revision - 1)
                    return
                slot_commits, slot_first, slot_last = decoded, decoded[0].revision, decoded[-1].revision
            commit = slot_commits[revision - slot_first]
            if len(changes := commit.changes) > 1:
                commit = Commit(*commit[:-1], tuple([changes[place & _INDEX_MASK] for place in same_commit]))
            step.add(commit)
            if step.bytes_left <= 0:
                return
        step.last = end

    def _commits_of(self, slot: int, step: Step) -> list[Commit] | None:
        slot_commits = self._decoded.get(slot)
        if slot_commits is None and step.may_decode:
            folded = next(self._slots_from(Slot(slot), Slot(slot)))
            slot_commits = folded.decoded()
            self._keep(folded, slot_commits, sum([len(commit.changes) for commit in slot_commits]), step)
        return slot_commits

    def _keep(self, folded: FoldedSlot, slot_commits: list[Commit], changes: int, step: Step) -> int:
        """Cache a decoded slot and charge ``step`` for it; return its size."""
        changes = max(changes, len(slot_commits))
        size = folded.size + CHANGE_BYTES * changes
        self._decoded.put(folded.slot, slot_commits, size)
        step.work += SLOT_WORK + changes + folded.size // BYTES_PER_WORK
        return size

    def _build(self, unindexed: Iterator[FoldedSlot], step: Step) -> _Stretch:
        """Index the slots from that of the step's next revision, up to the next stretch at most."""
        following = bisect_right(self._firsts, step.last)
        last_max = self._firsts[following] - 1 if following < len(self._firsts) else None
        work_max = step.work + STEP_WORK_MAX
        keys: list[bytes] = []
        places: list[int] = []
        slots, slot_lasts = array("Q"), array("Q")
        first, decoded_bytes = Revision(0), 0
        for folded in unindexed:
            first, count = first or folded.first, len(keys)
            for commit in (slot_commits := folded.decoded()):
                place = (commit.revision - first) << _INDEX_BITS
                for change in commit.changes:
                    keys.append(change.key)
                    places.append(place)
                    place += 1
            slots.append(folded.slot)
            slot_lasts.append(folded.last)
            decoded_bytes += self._keep(folded, slot_commits, len(keys) - count, step)
            if folded.last == last_max or step.work >= work_max:
                break
        order = sorted(range(len(keys)), key=keys.__getitem__)
        stretch = _Stretch(
            first,
            Revision(slot_lasts[-1]),
            list(map(keys.__getitem__, order)),
            array("Q", map(places.__getitem__, order)),
            slots,
            slot_lasts,
            decoded_bytes,
        )
        insort(self._firsts, first)
        size = STRETCH_BYTES + KEY_BYTES * len(keys) + sum(map(len, keys)) + 16 * len(slots)
        self._stretches.put(first, stretch, size)
        return stretch
