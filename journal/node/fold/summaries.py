"""Stored lists of the keys that runs of small slots changed, so that filtered readers can skip those slots.

In a quiet journal each offer has a slot to itself, and merely passing a slot in the log costs more than
decoding several changes. So the node stores one *summary* for each few hundred consecutive small slots. Large
slots get none: they are cheap to read for their size, and summarizing them would slow a busy journal.

A summary is optional. Where one is missing or damaged, readers pass over the log (``log_index``). That
includes the slots of the run that was open when the node stopped. It is deleted after its last slot.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgpack

from journal.errors import RecordDamaged
from journal.node.fold.watches import Ranges, mentioned_keys
from journal.space import Folded, Space
from journal.storage import Write
from journal.storage.records import NUMBER, SUMMARY, family_end, number_key, verify_checksum, with_checksum
from journal.types import Revision, Slot
from journal.util.lru import LruCache

SMALL_SLOT: Final = 16
"""A small slot has at most this many revisions, and this many keys."""
RUN_SLOTS_MIN: Final = 32
"""A shorter run costs less to read than its summary."""
RUN_SLOTS_MAX, RUN_KEY_BYTES_MAX = 512, 256 * 1024
CACHE_BYTES_MAX: Final = 16 * 1024 * 1024
KEY_BYTES: Final = 48
"""Python's memory overhead for a key in a summary."""


class Summary(NamedTuple):
    """The keys that the revisions ``first`` to ``last`` may have changed."""

    first: Revision
    last: Revision
    first_slot: Slot
    keys: list[bytes]
    """Sorted, with one entry for each slot that mentions the key."""
    slots: array[int]
    """The slot of each of ``keys``."""
    size: int
    """The memory that it takes."""


def in_ranges(keys: list[bytes], numbers: array[int], ranges: Ranges) -> list[int]:
    """Return, sorted, the ``numbers`` that belong to those of the sorted ``keys`` that are in ``ranges``."""
    selected: list[int] = []
    for start, end in ranges:
        low = bisect_left(keys, start)
        selected += numbers[low : bisect_left(keys, end, low) if end else None]
    selected.sort()
    return selected


class Summarizer:
    """Collects the keys of the latest run of small slots."""

    def __init__(self, space: Space) -> None:
        self._space = space
        self._mentions: list[tuple[bytes, int]] = []  # a key, and its slot less the run's first
        self._slots = self._key_bytes = 0
        self._first = self._first_slot = self._last = self._last_slot = 0
        self._chain = b""

    def add(self, folded: Folded) -> Sequence[Write]:
        """Note the slot that was just folded. Return the summary to store, if a run ends."""
        changed = self._space.changed.records
        if folded.revision == folded.before:
            return ()
        if folded.revision - folded.before > SMALL_SLOT or len(changed) > SMALL_SLOT:
            return self._finish()
        keys = mentioned_keys(folded.batches, changed)
        if len(keys) > SMALL_SLOT:
            return self._finish()
        if not self._slots:
            self._first, self._first_slot = folded.first_revision, folded.slot
        for key in keys:
            self._mentions.append((key, folded.slot - self._first_slot))
            self._key_bytes += len(key)
        self._slots += 1
        self._last, self._last_slot, self._chain = folded.revision, folded.slot, folded.chain
        return self._finish() if self._slots >= RUN_SLOTS_MAX or self._key_bytes >= RUN_KEY_BYTES_MAX else ()

    def _finish(self) -> Sequence[Write]:
        mentions, slots = self._mentions, self._slots
        self._mentions, self._slots, self._key_bytes = [], 0, 0
        if slots < RUN_SLOTS_MIN or self._last <= self._space.slots.base:
            return ()
        mentions.sort()
        keys, offsets = zip(*mentions, strict=True) if mentions else ((), ())
        fields = [self._first_slot, self._last, self._last_slot, self._chain, keys, offsets]
        key = number_key(SUMMARY, self._last)
        return [(key, with_checksum(key, NUMBER.pack(self._first) + msgpack.packb(fields)))]


class Summaries:
    """Reads the stored summaries, through a cache that all readers share."""

    def __init__(self, space: Space) -> None:
        self._space = space
        self._by_first: LruCache[Revision, Summary] = LruCache(CACHE_BYTES_MAX)

    def reaching(self, revision: Revision) -> Summary | None:
        """Return the summary that includes ``revision``, or else the next one, if there is a usable one."""
        if revision <= self._space.slots.base:  # no longer in the log, which the reader must be told
            return None
        if (summary := self._by_first.get(revision)) is not None:
            return summary
        for key, raw in self._space.reader.iterate(number_key(SUMMARY, revision), family_end(SUMMARY)):
            try:
                return self._load(verify_checksum(key, raw))
            except RecordDamaged:
                break
        return None

    def _load(self, payload: bytes) -> Summary | None:
        [first] = NUMBER.unpack_from(payload)
        if (summary := self._by_first.get(first)) is not None:
            return summary
        first_slot, last, last_slot, chain, keys, offsets = msgpack.unpackb(payload[NUMBER.size :])
        # After a rollback, an earlier release leaves summaries in place, whatever it does to the log.
        if self._space.slots.chain_at(last_slot) != chain:
            return None
        slots = array("Q", map(first_slot.__add__, offsets))
        summary = Summary(first, last, first_slot, keys, slots, len(payload) + KEY_BYTES * len(keys))
        self._by_first.put(first, summary, summary.size)
        return summary
