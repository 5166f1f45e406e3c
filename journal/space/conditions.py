"""Checks of an offer's preconditions (reads, ranges, expected revisions) against the key space. PURE.

They run twice. The fold's check is authoritative (``check``, or the fast path in ``plain``). The leader also
checks before it spends a slot (``doomed``), and rejects only on conditions that can never hold again. The
state's current and compaction revisions are passed as arguments.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, Final, Protocol

from journal.limits import FOLD_SCAN_RECORDS_MAX
from journal.offer_parts import AT, EXPECT, RANGES, READS
from journal.offers import Reason, Rejected
from journal.space import plain
from journal.space.moves import Move
from journal.space.range_set import RangeSet, between
from journal.space.recent import RecentKeys
from journal.space.record import MODIFIED, VERSION, Stored
from journal.space.work import ROWS_TOGETHER, Steps

EARLY_WORK_MAX: Final = 1_024
"""CPU budget, in units of one put, for the leader's check of an offer's ranges before it proposes it."""


class ChangedKeys:
    """The keys that the slot being folded has changed so far."""

    __slots__ = ("_sorted", "kept_bytes", "moves", "records")

    def __init__(self) -> None:
        self.records: dict[bytes, Stored] = {}
        self.moves: dict[bytes, Move] = {}
        """The superseded versions whose values were left in storage, by key."""
        self.kept_bytes = 0
        """Bytes of the others that were large enough for that."""
        self._sorted: list[bytes] = []  # keys of ``records``, sorted lazily by ``within``

    def within(self, start: bytes, end: bytes, keys_max: int | None = None) -> list[bytes]:
        """Return the range's keys that this slot has changed so far, sorted, and at most ``keys_max``.
        ``records`` is append-only, so only the keys added since the last call need to be merged in."""
        keys = self._sorted
        if len(keys) < len(self.records):
            new = list(islice(self.records, len(keys), None))
            if len(new) > 16:
                keys.extend(new)
                keys.sort()
            else:
                for key in new:
                    insort(keys, key)
        return between(keys, start, end, keys_max)


class CurrentVersions(Protocol):
    """Read access to the current version of each key."""

    @property
    def young(self) -> dict[bytes, Stored]:
        """A cache of current records, by key. The fold writes a slot's new records into it."""
        ...

    @property
    def load(self) -> Callable[[bytes], Stored]:
        """A function that returns the current record of a key that is not in the cache (``young``)."""
        ...

    @property
    def bytes_loaded(self) -> int:
        """A running total of the large records that were read from storage."""
        ...

    def current(self, key: bytes) -> Stored: ...

    def rows(
        self, start: bytes, end: bytes, rows_max: int, extra: Sequence[bytes] = (), *, since: int
    ) -> tuple[list[tuple[bytes, Stored]], bytes | None]: ...


class Conditions:
    """Checks an offer's preconditions against the keys' current versions and their recent changes."""

    def __init__(
        self, versions: CurrentVersions, recent: RecentKeys, changed: ChangedKeys | None = None
    ) -> None:
        self._versions = versions
        self._recent = recent
        self._changed = changed or ChangedKeys()

    @property
    def recent_floor(self) -> int:
        """The oldest ``at`` for which a range is checked without a scan."""
        return self._recent.floor

    @property
    def recent(self) -> RecentKeys:
        return self._recent

    def begin_slot(self, changed: ChangedKeys) -> None:
        """Start a new slot, whose changes will be collected in ``changed``."""
        self._changed = changed

    def check(self, offer: Sequence[Any], compacted: int, revision: int) -> Steps[Rejected | None]:
        """Return the rejection for the first condition of ``offer`` that fails, or None if all hold."""
        at, reads, ranges, expect = offer[AT], offer[READS], offer[RANGES], offer[EXPECT]
        if reads:
            if not compacted <= at <= revision:
                return reject_revision(at, compacted, revision)
            rejected = self._check_reads(at, reads)
            if rejected is not None:
                return rejected
        rejected = (yield from self.check_ranges(at, ranges, compacted, revision)) if ranges else None
        return self.check_expect(expect) if rejected is None and expect else rejected

    def _check_reads(self, at: int, reads: Sequence[bytes]) -> Rejected | None:
        """Return the rejection for the first key that was modified after ``at``, or None."""
        index = plain.changed_read(at, reads, self._versions.young, self._versions.load)
        if index < 0:
            return None
        return Rejected(Reason.READ, f"reads[{index}]", reads[index], self._modified(reads[index]))

    def check_ranges(
        self, at: int, ranges: Sequence[Sequence[bytes]], compacted: int, revision: int
    ) -> Steps[Rejected | None]:
        if not compacted <= at <= revision:
            return reject_revision(at, compacted, revision)
        is_recent = at >= self._recent.floor
        checked = RangeSet()  # ranges already checked: no key in them was modified after ``at``
        counted: list[bytes] = []  # their keys that count towards FOLD_SCAN_RECORDS_MAX
        for index, (start, end) in enumerate(ranges):
            count = 0
            for low, high, is_known in checked.parts(start, end):
                key: bytes | None = None
                if is_recent:
                    if not is_known:
                        key = yield from self._changed_recently(at, low, high)
                elif is_known:
                    count += bisect_left(counted, high) - bisect_left(counted, low)
                else:
                    more: list[bytes] = []
                    key = yield from self._scan_for_change(at, low, high, compacted, count, more)
                    position = bisect_left(counted, low)
                    counted[position:position] = more
                    count += len(more)
                if key is not None:
                    return Rejected(Reason.RANGE, f"ranges[{index}]", key, self._modified(key))
                if count >= FOLD_SCAN_RECORDS_MAX:
                    return Rejected(Reason.LIMIT, f"ranges[{index}]", start, field="FOLD_SCAN_RECORDS_MAX")
            checked.add(start, end)
        return None

    def _changed_recently(self, at: int, start: bytes, end: bytes) -> Steps[bytes | None]:
        """Return the range's lowest key modified after ``at``, from ``RecentKeys``, which must cover it."""
        changed = self._changed.within(start, end)
        key: bytes | None = None
        for candidate in changed:
            if self._modified(candidate) > at:
                key = candidate
                break
        yield len(changed)
        older = yield from self._recent.changed_after(at, start, end, self._modified, self._loaded)
        if older is not None and (key is None or older < key):
            key = older
        return key

    def _scan_for_change(
        self, at: int, start: bytes, end: bytes, compacted: int, count: int, counted: list[bytes]
    ) -> Steps[bytes | None]:
        """Scan the range for the lowest key that was modified after ``at``, and return it or None.

        Unmodified keys are appended to ``counted``; the scan stops when they and ``count`` together reach
        FOLD_SCAN_RECORDS_MAX. Compacted tombstones do not count: other nodes may already have removed them.
        """
        position: bytes | None = start
        while position is not None:
            extra = self._changed.within(position, end, ROWS_TOGETHER)
            rows, position = self._versions.rows(position, end, ROWS_TOGETHER, extra, since=compacted)
            for key, record in rows:
                if record[MODIFIED] > at:
                    return key
                if record[VERSION] or record[MODIFIED] > compacted:
                    counted.append(key)
                    if count + len(counted) >= FOLD_SCAN_RECORDS_MAX:
                        return None
            yield len(rows)
        return None

    def check_expect(self, expect: Sequence[Sequence[Any]]) -> Rejected | None:
        """Return the rejection for the first key that is not at its expected revision, or None."""
        for index, (key, expected) in enumerate(expect):
            rejected = self._check_expected(index, key, expected)
            if rejected is not None:
                return rejected
        return None

    def _check_expected(self, index: int, key: bytes, expected: int) -> Rejected | None:
        record = self._versions.current(key)
        present = record[MODIFIED] if record[VERSION] else 0
        return None if present == expected else Rejected(Reason.EXPECT, f"expect[{index}]", key, present)

    def _modified(self, key: bytes) -> int:
        return self._versions.current(key)[MODIFIED]

    def _loaded(self) -> int:
        return self._versions.bytes_loaded

    def doomed(self, offer: Sequence[Any], compacted: int, revision: int) -> Rejected | None:
        """Return a rejection if ``offer`` (packed form) fails a precondition that can never hold again, else
        None. ``Space.doomed`` explains which failures are permanent."""
        at, reads, ranges, expect = offer[AT], offer[READS], offer[RANGES], offer[EXPECT]
        if reads or ranges:
            if at < compacted:
                return reject_revision(at, compacted, revision)
            rejected = self._check_reads(at, reads)
            if rejected is not None:
                return rejected
        if ranges and self._recent.floor <= at <= revision:
            rejected = self._doomed_by_ranges(at, ranges)
            if rejected is not None:
                return rejected
        for index, (key, expected) in enumerate(expect):
            if 0 < expected <= revision:
                rejected = self._check_expected(index, key, expected)
                if rejected is not None:
                    return rejected
        return None

    def _doomed_by_ranges(self, at: int, ranges: Sequence[Sequence[bytes]]) -> Rejected | None:
        """Return the rejection for the first range that changed after ``at``, searching within a budget."""
        work = 0
        for index, (start, end) in enumerate(ranges):
            steps = self._recent.changed_after(at, start, end, self._modified, self._loaded)
            try:
                while work < EARLY_WORK_MAX:
                    work += next(steps)
                return None
            except StopIteration as stop:
                changed: bytes | None = stop.value
            if changed is not None:
                return Rejected(Reason.RANGE, f"ranges[{index}]", changed, self._modified(changed))
        return None

    def changed_keys(self, at: int, start: bytes, end: bytes) -> Iterator[bytes | None]:
        """Yield the keys of a range that changed after ``at``. A final None means the search gave up."""
        while True:
            try:
                next(self._recent.changed_after(at, start, end, self._modified, self._loaded))
            except StopIteration as stop:
                if stop.value is None:
                    return
                start = stop.value + b"\0"
                yield stop.value
            else:
                yield None
                return


def reject_revision(at: int, compacted: int, revision: int) -> Rejected:
    if at < compacted:
        return Rejected(Reason.COMPACTED, "at", revision=compacted)
    return Rejected(Reason.FUTURE, "at", revision=revision)
