"""Per-slot results of the fold: the outcome record (its decisions), the hash chain and the revisions. PURE.

A slot's outcome record and its log entry are enough to serve tails and to verify that two nodes folded
identically. Both are retained for the slots from ``first`` on; ``trim_step`` deletes the oldest once no
reader needs them.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256
from itertools import islice, takewhile
from struct import Struct
from typing import Any, Final, Protocol

import msgpack

from journal.commits import OUTCOME_HEAD, outcome_head
from journal.errors import RecordDamaged, RevisionCompacted, RevisionInFuture
from journal.space.slot_index import SlotIndex
from journal.space.versions import Versions
from journal.space.work import PLAIN, VALUE_BYTES, Steps
from journal.storage import Reader, Write
from journal.storage.log import trimmed_slot, trimmed_write
from journal.storage.records import (
    CHECKSUM_BYTES,
    ENDED,
    LOG_FAMILIES,
    OUTCOME,
    SUMMARY,
    family_end,
    number_at,
    number_key,
    number_of,
    verify_checksum,
)
from journal.types import Revision, Slot

CHAIN_START: Final = bytes(32)
SLOTS_IN_MEMORY: Final = 65_536
"""Minimum number of recent slots, folded since startup, whose revisions are indexed in memory."""
CHAINS_IN_MEMORY: Final = 256
TRIM_STEP_BYTES: Final = 2 * 1024 * 1024
"""A step of trimming ends once it has read this much of the outcomes, which may be huge."""
OLDER_SLOTS_CACHED: Final = 32_768
"""Number of other slots whose last revisions are cached. A search for a revision visits log2(slots) of them,
and reading one old version takes several searches."""

HASH_STEP_BYTES: Final = 1024 * 1024

_SLOT_AND_LENGTH = Struct(">QQ")


def chain_link(before: bytes, revisions: tuple[int, int], slot: Slot, entry: bytes, decided: bytes) -> bytes:
    """Return the running hash of the history after ``slot``. It covers the previous hash (``before``), the
    revisions before and after the slot, the entry, and the fold's packed decisions (``decided``)."""
    link = sha256(OUTCOME_HEAD.pack(before, *revisions))
    link.update(_SLOT_AND_LENGTH.pack(slot, len(entry)))
    link.update(entry)
    link.update(decided)
    return link.digest()


def chain_link_in_steps(
    before: bytes, revisions: tuple[int, int], slot: Slot, entry: bytes, decided: Sequence[bytes]
) -> Steps[bytes]:
    """Compute the same hash as ``chain_link``, pausing after each of the parts of ``decided``."""
    link = sha256(OUTCOME_HEAD.pack(before, *revisions))
    link.update(_SLOT_AND_LENGTH.pack(slot, len(entry)))
    link.update(entry)
    for part in decided:
        for start in range(0, len(part), HASH_STEP_BYTES):
            link.update(piece := memoryview(part)[start : start + HASH_STEP_BYTES])
            yield len(piece) // (8 * VALUE_BYTES)
    return link.digest()


class SpaceState(Protocol):
    """The part of ``Space`` that ``Slots`` needs: how far it has folded, and its storage."""

    @property
    def applied(self) -> Slot: ...

    @property
    def revision(self) -> Revision: ...

    @property
    def chain(self) -> bytes: ...

    @property
    def compacted(self) -> Revision: ...

    @property
    def reader(self) -> Reader: ...

    @property
    def versions(self) -> Versions: ...


class Slots:
    """Maps revisions to folded slots, reads each slot's outcome and hash, and trims obsolete log entries."""

    def __init__(self, space: SpaceState) -> None:
        self.first = Slot(1)
        """The first slot whose log entry and outcome record are retained."""
        self.base = Revision(0)
        """The journal's revision before the first retained slot."""
        self._trimming_to = Revision(0)
        """The log up to this revision is being trimmed incrementally."""
        self._recent_slots = SlotIndex(Slot(1), Revision(0))
        self._cached_after = lru_cache(OLDER_SLOTS_CACHED)(self._after)
        self.chains: deque[bytes] = deque(maxlen=CHAINS_IN_MEMORY)
        """The chains of the last folded slots. Peers' messages ask for them, and an outcome may be huge."""
        self.with_huge_outcomes: deque[Slot] = deque(maxlen=CHAINS_IN_MEMORY)
        """The last slots whose outcomes are too large to be read in passing."""
        self._cached_chain = lru_cache(CHAINS_IN_MEMORY)(self._stored_chain)
        self._slots_ahead = 0
        """The slot less the revision, in the last search among the slots that are not indexed in memory."""
        self._summaries_swept = 0
        """The sweep goes on with the summaries that end after this revision. Earlier releases delete none."""
        self._sweeping_to: tuple[Slot, Revision] | None = None
        """``first`` and ``base`` when the sweep began: storage may never catch up with the current ones."""
        self._space = space
        self._trim_before: tuple[Revision, Slot] | None = None

    def restore(self) -> None:
        """Find the first retained slot in storage."""
        reader = self._space.reader
        self.first = Slot(self._space.applied + 1)
        begin = number_key(OUTCOME, trimmed_slot(reader) + 1)  # avoids scanning LevelDB's deletion markers
        self.base = self._space.revision
        self._recent_slots = SlotIndex(self.first, self.base)
        self._cached_after.cache_clear()
        for key, raw in reader.iterate(begin, family_end(OUTCOME)):
            if number_of(key) < self.first:
                self.first, self.base = number_of(key), outcome_head(verify_checksum(key, raw)).before
            break

    def folded(self, revision: Revision, entry_bytes: int) -> None:
        """Index the slot being folded, which ends at ``revision``, just before its changes become visible."""
        self._recent_slots.append(revision, entry_bytes)
        if len(self._recent_slots) >= 2 * SLOTS_IN_MEMORY:
            self._recent_slots.forget(SLOTS_IN_MEMORY)

    def floor(self, bytes_max: int) -> Revision:
        """Return a revision after which the log is retained and totals at most ``bytes_max``. The result
        never decreases. Entries folded before startup count as exceeding the limit."""
        return max(self.base, self._trimming_to, self._recent_slots.floor(bytes_max))

    def retained_from(self, slots: int, bytes_max: int) -> Slot:
        """Return the first slot to retain so that the log has at most ``slots`` slots and ``bytes_max``
        bytes. Entries folded before startup count as zero bytes."""
        return Slot(max(self._space.applied - slots + 1, self._recent_slots.within(bytes_max)))

    def outcome(self, slot: Slot) -> bytes | None:
        """Return the fold's packed decisions for ``slot``; None if it is trimmed or not yet folded."""
        outcome = self._space.versions.outcome(slot)
        if outcome is None and 0 < slot <= self._space.applied:
            key = number_key(OUTCOME, slot)
            raw = self._space.reader.get(key)
            outcome = None if raw is None else verify_checksum(key, raw)
        return outcome

    def chain_at(self, slot: Slot) -> bytes | None:
        """Return the history's running hash after ``slot``, for comparing nodes; None if it is unknown."""
        if slot == 0:
            return CHAIN_START
        if slot == self._space.applied:
            return self._space.chain  # after a snapshot there is no record of it
        if not self.first <= slot < self._space.applied:
            return None
        age = self._space.applied - slot
        return self.chains[-1 - age] if age < len(self.chains) else self._cached_chain(slot)

    def _stored_chain(self, slot: Slot) -> bytes | None:
        record = self.outcome(slot)
        return None if record is None else outcome_head(record).chain

    def matches_chain(self, slot: Slot, entry: bytes) -> bool | None:
        """Return whether the stored hash shows that ``entry`` was folded in ``slot``; None if unknown."""
        before = self.chain_at(Slot(slot - 1))
        outcome = self.outcome(slot)
        if before is None or outcome is None:
            return None
        head = outcome_head(outcome)
        revisions = head.before, head.after
        return chain_link(before, revisions, slot, entry, outcome[OUTCOME_HEAD.size :]) == head.chain

    def of_revision(self, revision: Revision) -> Slot:
        """Return the slot in which the offer of ``revision`` (1 or above) was accepted. Raises
        ``RevisionInFuture``, or ``RevisionCompacted`` if the log has been trimmed past it."""
        return self.place_of(revision)[0]

    def place_of(self, revision: Revision) -> tuple[Slot, Revision]:
        """Return the slot of ``revision``, and the slot's last revision. Raises like ``of_revision``."""
        if revision > self._space.revision:
            raise RevisionInFuture(revision, self._space.revision)
        if revision <= self.base:
            raise RevisionCompacted(revision, Revision(self.base + 1))
        recent = self._recent_slots
        if revision > recent.base:
            return recent.place_of(revision)
        last = recent.first - 1
        # In a quiet journal slots and revisions advance together, so the previous answer leads to this one.
        slot = revision + self._slots_ahead
        if not (
            self.first < slot <= last and self._cached_after(slot - 1) < revision <= self._cached_after(slot)
        ):
            slot = bisect_left(range(last), revision, self.first, last, key=self._cached_after)
            self._slots_ahead = slot - revision
        return Slot(slot), self._cached_after(slot)

    def revisions_of(self, first: Slot, last: Slot) -> tuple[Revision, Revision]:
        """Return the first and last revision of the retained slots from ``first`` to ``last``."""
        before = self.base if first <= self.first else self._cached_after(first - 1)
        return Revision(before + 1), self._cached_after(last)

    def _after(self, slot: int) -> Revision:
        record = self.outcome(Slot(slot))
        if record is None:
            raise RecordDamaged(number_key(OUTCOME, slot), "it is missing between others")
        return outcome_head(record).after

    def trim_step(self, keep_from: Slot, slots_max: int) -> list[Write]:
        """Return deletions of the log entries and outcome records of up to ``slots_max`` obsolete slots.

        A slot is obsolete if all its revisions are at or below the compaction revision, neither a superseded
        version (``older``) nor a current one (``unstored``) is read from it, and it is before ``keep_from``,
        which must be folded and flushed. The summaries of trimmed slots go in a step of their own.
        """
        if self._summaries_swept < self.base and (deletions := self._sweep_summaries(slots_max)):
            return deletions
        if self._trim_before is None or self._trim_before[0] != self._space.compacted:
            compacted = self._space.compacted
            self._trimming_to = Revision(self._space.versions.log_needed_after(compacted))
            needed = Revision(self._trimming_to + 1)
            try:
                exists = needed <= self._space.revision
                before = self.of_revision(needed) if exists else Slot(self._space.applied + 1)
            except RevisionCompacted:
                before = self.first
            self._trim_before = compacted, before
        first = self.first
        settled = self._space.versions.unstored.settled
        last = min(self._trim_before[1], keep_from, settled + 1, first + slots_max)
        if not self._space.compacted or last <= first:
            return []
        pages: list[Write] = []
        size = 0
        outcomes = self._space.reader.iterate(number_key(OUTCOME, first), number_key(OUTCOME, last))
        for key, raw in outcomes:
            head = outcome_head(verify_checksum(key, raw))
            if head.after > head.before:
                pages.append((number_key(ENDED, head.after), None))
            self.base = head.after
            if (size := size + len(raw)) > TRIM_STEP_BYTES:
                last = number_of(key) + 1
                break
        self.first = Slot(last)
        removed = [(number_key(family, slot), None) for slot in range(first, last) for family in LOG_FAMILIES]
        return [*removed, *pages, trimmed_write(Slot(last - 1))]

    def _sweep_summaries(self, records_max: int) -> list[Write]:
        first, base = self._sweeping_to = self._sweeping_to or (self.first, self.base)
        if self._space.reader.get(number_key(OUTCOME, first - 1)) is not None:
            return []  # the trimming is not stored yet, so a summary that was queued before it may not be
        start = number_key(SUMMARY, self._summaries_swept + 1)
        stored = islice(self._space.reader.iterate(start, family_end(SUMMARY)), records_max)
        # A summary's payload begins with its first revision.
        trimmed = takewhile(
            lambda record: min(number_of(record[0]), number_at(record[1], CHECKSUM_BYTES, 8)) <= base, stored
        )
        keys = [key for key, _raw in trimmed]
        self._summaries_swept = min(number_of(keys[-1]), base) if len(keys) == records_max else base
        if self._summaries_swept == base:
            self._sweeping_to = None
        return [(key, None) for key in keys]

    @property
    def oldest_tail(self) -> Revision:
        """The lowest revision after which a tail can start: its commits are in the log and not compacted."""
        return max(self._space.compacted, self.base)


def packed(not_applied: Sequence[Any], computed: Sequence[Any]) -> Steps[list[bytes]]:
    """Pack the fold's decisions for a slot: the offers not applied, and the mutation results that depend on
    the state (``computed``). Pauses often and returns parts, since those can be very large."""
    packer = msgpack.Packer()
    parts = [packer.pack_array_header(2), packer.pack(not_applied), packer.pack_array_header(len(computed))]
    for result in computed:
        parts.append(packer.pack(result))
        yield PLAIN + len(parts[-1]) // (8 * VALUE_BYTES)
    return parts
