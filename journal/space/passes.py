"""Hot loops of a pass over the past: the log's slots, and the versions that they superseded. PURE.

In a quiet journal each offer has a slot to itself, so a reader that catches up pays for these loops with
every event. Like ``plain``, this source is compiled if possible, with the types in ``passes.pxd``.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from struct import Struct
from typing import Any, Final

import msgpack

from journal.commits import Change, Commit, commits
from journal.errors import RecordDamaged
from journal.space.record import HEAD_BYTES
from journal.storage import Reader
from journal.storage.checksum import crc32
from journal.storage.log import BALLOT_BYTES, GONE, LogStore
from journal.storage.records import ACCEPTED, ENDED, OUTCOME, number_key, verify_checksum
from journal.types import Revision, Slot

try:
    import cython
except ImportError:
    from journal.space import interpreted as cython

if not cython.compiled:
    from journal.storage.records import number_at

INDEX_BITS: Final = 32
"""The *place* of a change is its commit's index in a run, shifted left by this, plus its index there."""
SLOT_WORK, BYTES_PER_WORK = 8, 512
"""The work of decoding a slot, beside 1 for each change."""
CHANGE_BYTES: Final = 350
"""Python's memory overhead for a decoded change."""
SKIP_BYTES: Final = 512
"""Skipping a slot costs as much as skipping this many more bytes of it."""
RECORD_BYTES: Final = 256
"""Reading one more record of superseded versions costs as much as this many more bytes of it."""
ROW: Final = Struct(">QQIIQQQH")
"""A change in a ``Summary``: slot, revision, the value's start and size in the entry, lease, time, sequence,
and the index of the client and label."""
UNPLACED, DELETED = 0, 1
"""In place of a start, where an entry has its header: the slot must be decoded, or there is no value."""
INLINE: Final = 1 << 31
"""Added to a start in the summary's own ``values``."""
SMALL_ENTRY_BYTES, SMALL_ENTRIES_MAX = 4096, 1024
"""Limits on the size of the entries that are read in a row, and on their number."""
LONG_ENTRY_DIVISOR, LONG_ENTRIES_BYTES_MAX = 8, 8 * 1024 * 1024
"""Limits on the long entries that such a read skips: about 1/N of all entries, and so many bytes in all."""
ROW_BITS: Final = 16
SKIPPED_DIVISOR: Final = 16
"""An entry from which a value is cut counts as 1/N of its size."""
_NO_RECORD: Final = b"", b""


class FoldedSlot:
    """A slot that made the revisions ``first`` to ``last``: its log entry and the fold's recorded results."""

    __slots__ = ("_commits", "entry", "first", "last", "offset", "outcome", "size", "slot")

    def __init__(self, slot: Slot, first: Revision, last: Revision, entry: bytes, outcome: bytes) -> None:
        self.slot, self.first, self.last = slot, first, last
        self.entry, self.outcome = entry, outcome
        self.size = len(entry) + len(outcome)
        """The outcome counts too: a small entry may compute large values."""
        self.offset = 0
        """In the buffer of recent slots: the total size of all slots given to tails so far, with this one."""
        self._commits: list[Commit] | None = None

    def decoded(self) -> list[Commit]:
        if self._commits is None:
            self._commits = commits(self.slot, self.entry, self.outcome)
        return self._commits

    def mentions(self, texts: tuple[bytes, ...]) -> bool:
        """Return False only if no changed key contains any of ``texts``. Decodes nothing: each such key is
        spelled out in the entry or, if the fold found it, in the outcome."""
        for text in texts:  # noqa: SIM110 (a generator cannot be compiled here)
            if self.entry.find(text) >= 0 or self.outcome.find(text) >= 0:  # ``in`` costs twice as much
                return True
        return False


def stored_slots(log: LogStore, reader: Reader, first: int, last: int) -> Generator[FoldedSlot, None, bool]:
    """Yield the stored slots from ``first`` to ``last`` that made revisions; return whether those were all.

    They end early at a damaged one, and raise ``RecordDamaged`` if there was none before it.
    """
    entries = log.records(Slot(first), Slot(last))
    outcomes = reader.iterate(number_key(OUTCOME, first), number_key(OUTCOME, last + 1))
    folded = None
    try:
        for slot in range(first, last + 1):
            if (following := _next_slot(slot, entries, outcomes)) is not None:
                yield (folded := following)
    except RecordDamaged as error:
        if error.key.startswith(ACCEPTED):
            log.on_damage(error)
        if folded is None:
            raise
        return False
    return True


def stored_entry(log: LogStore, slot: Any) -> bytes:
    """Return the entry of a stored slot. Raises ``RecordDamaged``."""
    key = ACCEPTED + slot.to_bytes(8, "big")
    try:
        raw = log.record(key)
        if (
            raw
            and len(raw) > SMALL_ENTRY_BYTES
            and crc32(memoryview(raw)[4:], crc32(key)) == number_at(raw, 0, 4)
        ):
            return raw[4 + BALLOT_BYTES :]  # with one copy instead of two
        return _present_payload(key, raw)[BALLOT_BYTES:]
    except RecordDamaged as error:
        log.on_damage(error)
        raise


def small_entries(log: LogStore, first: Any, last: Any) -> tuple[dict[int, bytes], int]:
    """Return the small entries of stored slots from ``first`` to ``last``, and the bytes of the others read.

    Stops at a damaged entry, or if long ones are frequent. It goes past a rare one, because LevelDB puts the
    small entries before it into its block, which each lookup would read again.
    """
    entries: dict[int, bytes] = {}
    long_entries = long_bytes = 0
    for key, raw in log.records(first, min(last, first + SMALL_ENTRIES_MAX)):
        if len(key) != 9:
            break
        if len(raw) > SMALL_ENTRY_BYTES:
            long_entries, long_bytes = long_entries + 1, long_bytes + len(raw)
            if (long_entries - 1) * LONG_ENTRY_DIVISOR > len(entries) or long_bytes > LONG_ENTRIES_BYTES_MAX:
                break
            continue
        try:
            entries[number_at(key, 1, 8)] = _payload(key, raw)[BALLOT_BYTES:]
        except RecordDamaged:
            break
    return entries, long_bytes


def stored_slot(log: LogStore, reader: Reader, slot: Any) -> FoldedSlot:
    """Return a stored slot that made revisions. Raises ``RecordDamaged``."""
    entry, key = stored_entry(log, slot), OUTCOME + slot.to_bytes(8, "big")
    outcome = _present_payload(key, reader.get(key))
    before: Any = number_at(outcome, 32, 8)
    after: Any = number_at(outcome, 40, 8)
    return FoldedSlot(slot, before + 1, after, entry, outcome)


def _present_payload(key: bytes, raw: bytes | None) -> bytes:
    if raw is None:
        raise RecordDamaged(key, GONE)
    return _payload(key, raw)


def _next_slot(
    slot: Any, entries: Iterator[tuple[bytes, bytes]], outcomes: Iterator[tuple[bytes, bytes]]
) -> FoldedSlot | None:
    entry = _next_payload(entries, ACCEPTED, slot)[BALLOT_BYTES:]
    outcome = _next_payload(outcomes, OUTCOME, slot)
    before: Any = number_at(outcome, 32, 8)  # see ``OUTCOME_HEAD``
    after: Any = number_at(outcome, 40, 8)
    return FoldedSlot(slot, before + 1, after, entry, outcome) if after > before else None


def _next_payload(records: Iterator[tuple[bytes, bytes]], family: bytes, slot: int) -> bytes:
    key, raw = next(records, _NO_RECORD)
    if len(key) != 9 or number_at(key, 1, 8) != slot:
        raise RecordDamaged(number_key(family, slot), GONE)
    return _payload(key, raw)


def _payload(key: bytes, raw: bytes) -> bytes:
    """As ``verify_checksum``, which is left to describe the damage."""
    payload = raw[4:]
    if len(raw) < 4 or crc32(payload, crc32(key)) != number_at(raw, 0, 4):
        return verify_checksum(key, raw)
    return payload


def read_on(
    slots: Iterable[FoldedSlot], texts: tuple[bytes, ...], until: int, bytes_max: int, skipped_max: int
) -> tuple[list[Commit], Revision]:
    """Return the commits of ``slots``, of which there must be one, and the last revision covered.

    Skips those that mention none of ``texts``, if there are any. Stops after the slot of revision ``until``,
    or once ``bytes_max`` are decoded or ``skipped_max`` skipped.
    """
    collected: list[Commit] = []
    for folded in slots:
        if not texts or folded.mentions(texts):
            collected += folded.decoded()
            bytes_max -= folded.size
        else:
            skipped_max -= SKIP_BYTES + folded.size
        if folded.last >= until or bytes_max <= 0 or skipped_max < 0:
            break
    return collected, folded.last


def read_rows(
    summary: Any,
    places: list[int],
    entries: dict[int, bytes],
    log: Any,
    after: int,
    until: int,
    bytes_max: int,
    picked: list[Commit],
) -> tuple[Revision, int]:
    """Append to ``picked`` the commits with the changes at the sorted ``places`` of a ``Summary``, after
    revision ``after`` and up to ``until``. Stops after ``bytes_max``. Returns the last revision covered, and
    the bytes left. Values are cut from ``entries``, or else from those of ``log`` (``log_index``)."""
    keys, rows, authors, values = summary.keys, summary.rows, summary.authors, summary.values
    new, bits, row_bytes, inline_from = tuple.__new__, ROW_BITS, ROW.size, INLINE
    index = entry_slot = 0
    entry = b""
    while index < len(places):
        row = ((place := places[index]) >> bits) * row_bytes
        slot, revision = number_at(rows, row, 8), number_at(rows, row + 8, 8)
        if revision <= after:
            index += 1
        elif revision > until:
            break
        elif bytes_max <= 0:
            return Revision(revision - 1), bytes_max
        elif number_at(rows, row + 16, 4) == UNPLACED:
            folded = log.slot_at(slot)
            picked += [commit for commit in folded.decoded() if revision <= commit[0] <= until]
            after, bytes_max = folded.last, bytes_max - folded.size
        else:
            time_ms, sequence = number_at(rows, row + 32, 8), number_at(rows, row + 40, 8)
            client, label = authors[number_at(rows, row + 48, 2)]
            changes = []
            while index < len(places):
                row = ((place := places[index]) >> bits) * row_bytes
                if number_at(rows, row + 8, 8) != revision:
                    break
                start, size, value = number_at(rows, row + 16, 4), number_at(rows, row + 20, 4), None
                if start >= inline_from:
                    value = values[start - inline_from : start - inline_from + size]
                elif start != DELETED:
                    if slot != entry_slot:
                        entry, entry_slot = entries.get(slot) or log.entry_at(slot), slot
                        bytes_max -= len(entry) // SKIPPED_DIVISOR
                    value = entry[start : start + size]
                key = keys[place - (place >> bits << bits)]
                changes.append(new(Change, (key, value, number_at(rows, row + 24, 8))))
                bytes_max -= 64 + len(key) + size
                index += 1
            picked.append(new(Commit, (revision, slot, time_ms, client, sequence, label, tuple(changes))))
    return Revision(until), bytes_max


def decode_some(slots: Iterable[FoldedSlot], until: int, work_max: int) -> tuple[list[Commit], int, int]:
    """Decode ``slots`` up to that of revision ``until``, or until ``work_max`` is done. Return their commits,
    the memory that those take, and the work."""
    collected: list[Commit] = []
    size = work = 0
    for folded in slots:
        changes = 0
        for commit in folded.decoded():
            collected.append(commit)
            changes += len(commit[6]) or 1
        size += folded.size + CHANGE_BYTES * changes
        work += SLOT_WORK + changes + folded.size // BYTES_PER_WORK
        if folded.last >= until or work >= work_max:
            break
    return collected, size, work


def keys_and_places(run: list[Commit]) -> tuple[list[bytes], list[int]]:
    """Return the key and the place of each change in a ``run`` of consecutive commits."""
    keys, places = [], []
    for offset, commit in enumerate(run):
        place = offset << INDEX_BITS
        for change in commit[6]:
            keys.append(change[0])
            places.append(place)
            place += 1
    return keys, places


def pick(
    run: list[Commit], skipped: int, places: list[int], index: int, bytes_max: int, picked: list[Commit]
) -> tuple[int, int]:
    """Append to ``picked`` the commits at the sorted ``places`` from ``index`` on, with only those changes.

    ``run`` lacks the first ``skipped`` commits of the run that the places refer to. Stops at its end, or
    after ``bytes_max``. Returns the next index and the bytes left.
    """
    new = tuple.__new__  # twice as fast as the constructor of a named tuple
    bits = INDEX_BITS  # a C variable, if compiled
    while index < len(places) and bytes_max > 0:
        offset = (place := places[index]) >> bits
        if offset - skipped >= len(run):
            break
        commit, changes = run[offset - skipped], []
        whole = commit[6]
        while index < len(places) and (place := places[index]) >> bits == offset:
            change = whole[place - (offset << bits)]
            changes.append(change)
            bytes_max -= 64 + len(change[0]) + len(change[1] or b"")
            index += 1
        picked.append(commit if len(changes) == len(whole) else new(Commit, (*commit[:6], tuple(changes))))
    return index, bytes_max


def page_fields(key: bytes, sealed: bytes) -> tuple[int, int, list[bytes], list[int], list[bytes]]:
    """Decode a stored record to the fields of an ``older.Page``. Raises ``RecordDamaged``."""
    try:
        floor, size, keys, ends, heads = msgpack.unpackb(_payload(key, sealed))
        if not len(keys) == len(ends) == len(heads):
            raise ValueError("its columns differ in length")
    except (ValueError, TypeError) as error:
        raise RecordDamaged(key, f"it does not decode: {error}") from error
    return floor, size, keys, ends, heads


def heads_in(records: Iterable[tuple[bytes, bytes]], bytes_max: int) -> dict[tuple[bytes, int], bytes] | None:
    """Return the ``older.Heads`` of stored pages and whole versions; None if they cost over ``bytes_max``."""
    affordable = []
    for record in records:
        bytes_max -= RECORD_BYTES + len(record[1])
        if bytes_max < 0:
            return None
        affordable.append(record)
    by_end = {}
    for key, raw in affordable:
        if key.startswith(ENDED):
            _floor, _size, keys, ends, heads = page_fields(key, raw)
            for index in range(len(keys)):
                by_end[keys[index], ends[index]] = heads[index]
        elif len(head := _payload(key, raw)[:HEAD_BYTES]) < HEAD_BYTES:
            raise RecordDamaged(key, "it is too short to hold a version")
        else:
            by_end[key[9:], number_at(key, 1, 8)] = head
    return by_end
