"""What takes the space in a node's folder: history, and garbage that was removed but not given back. PURE.

Log and older versions are stored in the order of their age, so the size of a range of keys is the size of a
stretch of history. Nothing is counted while writing, and nothing is forgotten by a restart.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, Protocol

from journal.commits import outcome_head
from journal.errors import RecordDamaged
from journal.storage import Reader
from journal.storage.log import trimmed_slot
from journal.storage.records import (
    ACCEPTED,
    ENDED,
    HISTORY,
    LOG_FAMILIES,
    OUTCOME,
    SWEPT,
    family_end,
    number_key,
    unseal,
)
from journal.storage.state import State

Range = tuple[bytes, bytes]

_SPLIT_KEY_BYTES: Final = 48
"""Ranges are split by so many of their keys' first bytes."""


class Sized(Protocol):
    def bytes_in(self, start: bytes, stop: bytes) -> int:
        """Return roughly what the keys from ``start`` up to ``stop`` take on the disk, with those that are
        deleted and not reclaimed yet. What is still in the write buffer may be missing. May block."""
        ...


class Disk(Sized, Protocol):
    """A storage whose space can be measured and given back. All of it may block."""

    def capacity_bytes(self) -> int:
        """Return the size of the file system."""
        ...

    def tend_ballast(self, reserve_bytes: int) -> int | None:
        """Keep the ballast at its size; return the bytes that are free beside all of it, if known."""
        ...

    def delete_obsolete_tables(self) -> None:
        """Give back the space of files that a merge has replaced. Raises ``StorageFailed``."""
        ...

    def reclaim(self, start: bytes, stop: bytes, *, is_empty: bool) -> bool:
        """Give the space of deleted records in a range back to the file system. False: there is no room to
        do it in. ``is_empty``: all its records are deleted. Raises ``StorageFailed``."""
        ...


def split(disk: Sized, start: bytes, stop: bytes, piece_bytes: int) -> Iterator[Range]:
    """Yield ranges of about ``piece_bytes`` each that together make the given one."""

    def number(key: bytes) -> int:
        return int.from_bytes(key[:_SPLIT_KEY_BYTES].ljust(_SPLIT_KEY_BYTES, b"\0"), "big")

    while disk.bytes_in(start, stop) > 2 * piece_bytes:
        low, high = number(start), number(stop)
        while high - low > 1:
            middle = (low + high) // 2
            size = disk.bytes_in(start, middle.to_bytes(_SPLIT_KEY_BYTES, "big"))
            if size < piece_bytes:
                low = middle
                continue
            high = middle
            if size <= 2 * piece_bytes:
                break
        if high >= number(stop):
            break
        cut = high.to_bytes(_SPLIT_KEY_BYTES, "big")
        yield start, cut
        start = cut
    yield start, stop


def revision_after(view: Reader, slot: int) -> int:
    """Return the journal's revision after a slot that the log has. Raises ``RecordDamaged``."""
    key = number_key(OUTCOME, slot)
    sealed = view.get(key)
    if sealed is None:
        raise RecordDamaged(key, "it is missing between others")
    return outcome_head(unseal(key, sealed)).after


class Usage:
    """One view of a folder, measured. Its methods raise ``RecordDamaged``."""

    def __init__(self, view: Reader, disk: Sized, state: State) -> None:
        self._view = view
        self._disk = disk
        self._state = state
        self._slots = range(trimmed_slot(view) + 1, state.applied + 1)

    def removed(self) -> list[Range]:
        """Return the ranges in which every record was removed for good."""
        ranges = [(family, number_key(family, self._slots.start)) for family in LOG_FAMILIES]
        swept = self._view.get(SWEPT)
        return ranges if swept is None else [*ranges, (HISTORY, unseal(SWEPT, swept))]

    def history_bytes(self) -> int:
        """Return what the history takes that is not compacted."""
        compacted = self._state.compacted
        index = bisect_left(self._slots, compacted + 1, key=self._revision_after)
        return self._log_bytes(self._slots.start + index) + self._versions_bytes(compacted)

    def revision_within(self, bytes_max: int) -> int:
        """Return the oldest revision after which the history takes no more than ``bytes_max``."""

        def fits(slot: int) -> bool:
            """Whether what follows ``slot`` does."""
            return self._log_bytes(slot + 1) + self._versions_bytes(self._revision_after(slot)) <= bytes_max

        slots, state = self._slots, self._state
        index = bisect_left(slots, True, key=fits)
        newest = self._revision_after(slots[index]) if index < len(slots) else state.revision
        if index > 0:
            return newest
        # After a snapshot, older versions reach further back than the log does.
        left = bytes_max - self._log_bytes(slots.start)
        revisions = range(state.compacted, newest)
        return revisions.start + bisect_left(revisions, True, key=lambda at: self._versions_bytes(at) <= left)

    def slot_within(self, slots_max: int, bytes_max: int) -> int:
        """Return the first of the last ``slots_max`` slots from which on entries take ``bytes_max``."""

        def fits(slot: int) -> bool:
            return self._disk.bytes_in(number_key(ACCEPTED, slot), family_end(ACCEPTED)) <= bytes_max

        slots = self._slots[-slots_max:]
        return 0 if not slots or fits(slots.start) else slots.start + bisect_left(slots, True, key=fits)

    def _revision_after(self, slot: int) -> int:
        return revision_after(self._view, slot)

    def _log_bytes(self, first: int) -> int:
        return sum(self._from(family, first) for family in LOG_FAMILIES)

    def _versions_bytes(self, after: int) -> int:
        return self._from(HISTORY, after + 1) + self._from(ENDED, after + 1)

    def _from(self, family: bytes, number: int) -> int:
        return self._disk.bytes_in(number_key(family, number), family_end(family))
