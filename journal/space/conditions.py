"""What an offer demands of the keys, checked against a state of the space. PURE.

Twice: by the fold, which decides (``check``, or its short form for plain offers in ``plain``), and by the
leader before it spends a slot (``doomed``), which answers only what stays false for ever. The state's own
revisions are arguments.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, Final, Protocol

from journal.limits import FOLD_SCAN_RECORDS_MAX
from journal.offers import Reason, Rejected
from journal.space import plain
from journal.space.looked import Looked, between
from journal.space.recent import RecentKeys
from journal.space.record import MODIFIED, VERSION, Stored
from journal.space.work import ROWS_TOGETHER, Steps

EARLY_WORK_MAX: Final = 1_024
"""So much the early check of one offer looks for changes in its ranges (``journal.space.work``)."""


class Changed:
    """The keys that the slot being folded has changed so far."""

    __slots__ = ("_sorted", "records")

    def __init__(self) -> None:
        self.records: dict[bytes, Stored] = {}
        self._sorted: list[bytes] = []  # of the records, as far as somebody asked

    def within(self, start: bytes, end: bytes, keys_max: int | None = None) -> list[bytes]:
        """Return the (first) keys of the range that the slot being folded has changed so far, sorted.

        The dict of changed keys only grows, at its end, so what came since the last call is sorted in.
        """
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


class Present(Protocol):
    """The versions of the keys, as they are for whoever asks."""

    @property
    def young(self) -> dict[bytes, Stored]:
        """Some of them, by key. A slot that is folded puts there what it makes."""
        ...

    @property
    def load(self) -> Callable[[bytes], Stored]:
        """Returns the record of a key that is not in ``young``."""
        ...

    def current(self, key: bytes) -> Stored: ...

    def rows(
        self, start: bytes, end: bytes, rows_max: int, extra: Sequence[bytes] = ()
    ) -> tuple[list[tuple[bytes, Stored]], bytes | None]: ...


class Conditions:
    """Looks at the current versions of keys, and at which slots changed them lately."""

    def __init__(self, versions: Present, recent: RecentKeys, changed: Changed | None = None) -> None:
        self._versions = versions
        self._recent = recent
        self._changed = changed or Changed()

    def begin_slot(self, changed: Changed) -> None:
        """``changed`` is what the slot to be folded now will have changed."""
        self._changed = changed

    def check(self, offer: Sequence[Any], compacted: int, revision: int) -> Steps[Rejected | None]:
        """Return the receipt of the first condition of ``offer`` that does not hold, None if all do."""
        _sequence, _label, at, reads, ranges, expect, _mutations = offer
        if reads:
            if not compacted <= at <= revision:
                return bad_at(at, compacted, revision)
            rejected = self._check_reads(at, reads)
            if rejected is not None:
                return rejected
        rejected = (yield from self.check_ranges(at, ranges, compacted, revision)) if ranges else None
        return self.check_expect(expect) if rejected is None and expect else rejected

    def _check_reads(self, at: int, reads: Sequence[bytes]) -> Rejected | None:
        """Return the receipt of the first key that was modified after ``at``."""
        index = plain.changed_read(at, reads, self._versions.young, self._versions.load)
        if index < 0:
            return None
        return Rejected(Reason.READ, f"reads[{index}]", reads[index], self._modified(reads[index]))

    def check_ranges(
        self, at: int, ranges: Sequence[Sequence[bytes]], compacted: int, revision: int
    ) -> Steps[Rejected | None]:
        if not compacted <= at <= revision:
            return bad_at(at, compacted, revision)
        is_recent = at >= self._recent.floor
        looked = Looked()  # through: none of the keys there was modified after ``at``
        counted: list[bytes] = []  # of them, those that count for FOLD_SCAN_RECORDS_MAX
        for index, (start, end) in enumerate(ranges):
            count = 0
            for low, high, is_known in looked.parts(start, end):
                key: bytes | None = None
                if is_recent:
                    if not is_known:
                        key = yield from self._changed_lately(at, low, high)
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
            looked.add(start, end)
        return None

    def _changed_lately(self, at: int, start: bytes, end: bytes) -> Steps[bytes | None]:
        """Return the lowest key of the range that was modified after ``at``, which must be recent."""
        changed = self._changed.within(start, end)
        key: bytes | None = None
        for candidate in changed:
            if self._modified(candidate) > at:
                key = candidate
                break
        yield len(changed)
        older = yield from self._recent.changed_after(at, start, end, self._modified)
        if older is not None and (key is None or older < key):
            key = older
        return key

    def _scan_for_change(
        self, at: int, start: bytes, end: bytes, compacted: int, count: int, counted: list[bytes]
    ) -> Steps[bytes | None]:
        """Return the lowest key of the range that was modified after ``at``, looking record by record.

        ``counted`` gets the keys before it, until there are FOLD_SCAN_RECORDS_MAX with ``count`` others.
        Tombstones that compaction may have removed are passed over uncounted, as other nodes may not have
        them any more.
        """
        position: bytes | None = start
        while position is not None:
            extra = self._changed.within(position, end, ROWS_TOGETHER)
            rows, position = self._versions.rows(position, end, ROWS_TOGETHER, extra)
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
        """Return the receipt of the first key that is not at the revision that is expected of it."""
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

    def doomed(self, offer: Sequence[Any], compacted: int, revision: int) -> Rejected | None:
        """Return the receipt of an offer (packed form) that no later slot can accept, else None.

        Only what stays false for ever counts: a key that was modified after ``at`` stays so, and
        a modification revision that has passed does not come back. The receipt may differ
        from the one that the fold would give later, but it is a rejection there too.
        """
        at, reads, ranges, expect = offer[2:6]
        if reads or ranges:
            if at < compacted:
                return bad_at(at, compacted, revision)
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
        """Return the receipt of the first range that changed after ``at``, if that is found quickly."""
        work = 0
        for index, (start, end) in enumerate(ranges):
            steps = self._recent.changed_after(at, start, end, self._modified)
            try:
                while work < EARLY_WORK_MAX:
                    work += next(steps)
                return None
            except StopIteration as over:
                changed: bytes | None = over.value
            if changed is not None:
                return Rejected(Reason.RANGE, f"ranges[{index}]", changed, self._modified(changed))
        return None

    def changed_keys(self, at: int, start: bytes, end: bytes) -> Iterator[bytes | None]:
        """Yield the keys of a range that have changed after ``at``; None if the next is slow to find."""
        while True:
            try:
                next(self._recent.changed_after(at, start, end, self._modified))
            except StopIteration as over:
                if over.value is None:
                    return
                start = over.value + b"\0"
                yield over.value
            else:
                yield None
                return


def bad_at(at: int, compacted: int, revision: int) -> Rejected:
    if at < compacted:
        return Rejected(Reason.COMPACTED, "at", revision=compacted)
    return Rejected(Reason.FUTURE, "at", revision=revision)
