"""Disk usage estimates for history, and for deleted data that is not yet reclaimed. PURE.

The log and older versions are stored in age order, so the size of a key range is the size of a span of
history. This needs no accounting on the write path, and no state that a restart would lose.
"""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, Protocol

from journal.commits import Outcome, outcome_head
from journal.errors import RecordDamaged
from journal.storage import Reader
from journal.storage.log import trimmed_slot
from journal.storage.records import (
    ACCEPTED,
    ENDED,
    HISTORY,
    LOG_FAMILIES,
    OUTCOME,
    SUMMARY,
    SWEPT,
    family_end,
    number_key,
    verify_checksum,
)
from journal.storage.state import State

Range = tuple[bytes, bytes]

_SPLIT_KEY_BYTES: Final = 48
"""Split points are computed on this many leading bytes of a key."""


class Sized(Protocol):
    def bytes_in(self, start: bytes, stop: bytes) -> int:
        """Return the approximate disk usage of the keys from ``start`` up to ``stop``, including deleted ones
        that are not yet reclaimed. May omit data in the write buffer. May block."""
        ...


class Disk(Sized, Protocol):
    """A storage whose disk space can be measured and reclaimed. Its methods may block."""

    def capacity_bytes(self) -> int:
        """Return the size of the file system."""
        ...

    def is_behind(self) -> bool:
        """Return whether LevelDB's compactions lag so far that it may soon stop writes. Does not block."""
        ...

    def adjust_ballast(self, reserve_bytes: int) -> int | None:
        """Resize the file that reserves disk space. Return the bytes left free at its full size, if known."""
        ...

    def delete_obsolete_tables(self) -> None:
        """Delete the table files that a LevelDB compaction has replaced. Raises ``StorageFailed``."""
        ...

    def reclaim(self, start: bytes, stop: bytes, *, is_empty: bool) -> bool:
        """Free the disk space of deleted records in a range. Return False if there is too little space to do
        so. ``is_empty`` means that every record in the range is deleted. Raises ``StorageFailed``."""
        ...


def split(disk: Sized, start: bytes, stop: bytes, piece_bytes: int) -> Iterator[Range]:
    """Split a key range into consecutive ranges of about ``piece_bytes`` each."""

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
    """Return the journal's revision after ``slot``, which must be in the log. Raises ``RecordDamaged``."""
    return _outcome_head(view, slot).after


def _outcome_head(view: Reader, slot: int) -> Outcome:
    key = number_key(OUTCOME, slot)
    raw = view.get(key)
    if raw is None:
        raise RecordDamaged(key, "it is missing between others")
    return outcome_head(verify_checksum(key, raw))


class Usage:
    """Disk usage measurements on one storage view. Methods may raise ``RecordDamaged``."""

    def __init__(self, view: Reader, disk: Sized, state: State) -> None:
        self._view = view
        self._disk = disk
        self._state = state
        self._slots = range(trimmed_slot(view) + 1, state.applied + 1)

    def removed(self) -> list[Range]:
        """Return the key ranges in which every record is permanently deleted."""
        ranges = [(family, number_key(family, self._slots.start)) for family in LOG_FAMILIES]
        if self._slots:  # these are trimmed with their slots, but keyed by revision
            first = _outcome_head(self._view, self._slots.start).before + 1
            ranges += [(number_key(family, 1), number_key(family, first)) for family in (ENDED, SUMMARY)]
        swept = self._view.get(SWEPT)
        return ranges if swept is None else [*ranges, (HISTORY, verify_checksum(SWEPT, swept))]

    def history_bytes(self) -> int:
        compacted = self._state.compacted
        index = bisect_left(self._slots, compacted + 1, key=self._revision_after)
        return self._log_bytes(self._slots.start + index) + self._versions_bytes(compacted)

    def unswept_bytes(self) -> int:
        """Return the size of the versions that are compacted, but not deleted yet. A snapshot has them."""
        swept, stop = self._view.get(SWEPT), number_key(HISTORY, self._state.compacted + 1)
        start = HISTORY if swept is None else verify_checksum(SWEPT, swept)
        return self._disk.bytes_in(start, stop) if start < stop else 0

    def revision_within(self, bytes_max: int) -> int:
        """Return the oldest revision after which the history takes no more than ``bytes_max``."""

        def fits(slot: int) -> bool:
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
        """Return the oldest of the last ``slots_max`` slots from which the log fits in ``bytes_max``, or 0 if
        all those slots fit."""

        def fits(slot: int) -> bool:
            return self._disk.bytes_in(number_key(ACCEPTED, slot), family_end(ACCEPTED)) <= bytes_max

        slots = self._slots[-slots_max:]
        return 0 if not slots or fits(slots.start) else slots.start + bisect_left(slots, True, key=fits)

    def _revision_after(self, slot: int) -> int:
        return revision_after(self._view, slot)

    def _log_bytes(self, first: int) -> int:
        return sum(self._from(family, first) for family in LOG_FAMILIES)

    def _versions_bytes(self, after: int) -> int:
        return sum(self._from(family, after + 1) for family in (HISTORY, ENDED, SUMMARY))

    def _from(self, family: bytes, number: int) -> int:
        return self._disk.bytes_in(number_key(family, number), family_end(family))
