"""The work that an offer will cause in the fold, estimated by the leader before it proposes. PURE.

An offer of a few bytes can make every node scan a range, end a large lease or load large values. The estimate
decides what shares an entry, how much may be in flight, and what the offer's party pays (``work_queue``).
It allows for the offers ahead that are not folded yet: a range that is empty now may be full by then.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final, Protocol

from journal.intake.footprint import BYTES_PER_WORK, ROW_WORK, ROWS_TOGETHER, Footprint
from journal.intake.rewrites import Worthwhile, count_tombstones
from journal.limits import FOLD_VALUE_BYTES_MAX
from journal.offer_parts import AT, KEY, KIND, LEASE_ID, MUTATIONS, OFFERS, PUT_LEASE, RANGE, RANGES, RawOffer
from journal.offers import DELETE_RANGE, LEASE_REVOKE, PUT
from journal.space import Space, recent
from journal.space.fold import LOADED_BYTES_PER_WORK
from journal.space.range_set import RangeSet
from journal.space.record import MODIFIED, PAYLOAD
from journal.space.work import OPERATION, UNKNOWN, VALUE_BYTES, Steps, work_of

INDEX_BYTES_PER_WORK: Final = 32 * 1024
"""Finding the room in the index of recent keys takes one unit of work for this many of its bytes."""


class Puts:
    """The puts of offers that are not folded yet."""

    def __init__(self) -> None:
        self.by_lease = Counter[int]()
        self._keys: list[bytes] = []
        self._sorted_count = self._batches = 0

    def add(self, offer: Sequence[Any]) -> None:
        for mutation in offer[MUTATIONS]:
            if mutation[KIND] == PUT:
                self._keys.append(mutation[KEY])
                if mutation[PUT_LEASE]:
                    self.by_lease[mutation[PUT_LEASE]] += 1

    def follow(self, batches: Sequence[Sequence[Any]]) -> Puts:
        """Add the offers of the batches appended to ``batches`` since the last call; return ``self``."""
        for batch in batches[self._batches :]:
            for offer in batch[OFFERS]:
                self.add(offer)
        self._batches = len(batches)
        return self

    def count_in(self, start: bytes, end: bytes) -> int:
        keys = self._keys
        if self._sorted_count < len(keys):
            keys.sort()
            self._sorted_count = len(keys)
        return (bisect_left(keys, end) if end else len(keys)) - bisect_left(keys, start)


class Ahead(Protocol):
    """The offers that the fold will meet before the one that is estimated."""

    def puts(self) -> Iterable[Puts]: ...

    def key_bytes(self) -> int:
        """Return the most that the earlier entries add to the index of recent keys."""
        ...


class Estimator:
    """Estimates offers' work in the present state of ``space``."""

    def __init__(self, space: Space) -> None:
        self._space = space
        self._worthwhile = Worthwhile()
        self._last_scan: tuple[object, int] = None, 0
        """The last old condition that was scanned, with the revision then, and the work of that scan."""

    def estimate(
        self,
        offer: RawOffer,
        measuring: Steps[Footprint],
        ahead: Ahead,
        scan_work_max: int,
    ) -> Steps[Footprint]:
        """Return the result of ``measuring``, with the whole ``work`` of a raw offer and whether it
        ``needs_rewrite``. An old condition whose scan takes more than ``scan_work_max`` needs one."""
        space, measured = self._space, 0
        try:
            while True:
                measured += (step := next(measuring))
                yield step
        except StopIteration as finished:
            footprint: Footprint = finished.value
        is_state_dependent, work = divmod(work_of(offer), UNKNOWN)
        work += footprint.bytes // BYTES_PER_WORK + footprint.result_bytes // VALUE_BYTES
        if footprint.exceeds:
            footprint.work = work + measured
            return footprint
        if is_state_dependent:
            footprint.needs_rewrite, counted = yield from count_tombstones(offer, space, self._worthwhile)
            work += counted + (yield from self._deletions_work(offer, measured, ahead))
            if offer[RANGES] and space.compacted <= offer[AT] <= space.revision:
                used, room = space.conditions.recent.bytes_after(offer[AT])
                if room >= 0:
                    work += yield from self._lookup_work(offer, used)
                if room < ahead.key_bytes() and not footprint.needs_rewrite:
                    scan_work = yield from self._scan_work(offer, scan_work_max)
                    footprint.needs_rewrite = scan_work > scan_work_max
                    work += scan_work
        footprint.work = work
        return footprint

    def _deletions_work(self, offer: RawOffer, measured: int, ahead: Ahead) -> Steps[int]:
        """Return the work for the keys that an offer deletes by range or lease. ``measured``: the work of
        reading its ranges."""
        keys = work = 0
        has_ranges = False
        for mutation in offer[MUTATIONS]:
            if mutation[KIND] == DELETE_RANGE:
                has_ranges = True
                keys += sum([puts.count_in(*mutation[RANGE]) for puts in ahead.puts()])
                yield 1
            elif mutation[KIND] == LEASE_REVOKE:
                keys += sum([puts.by_lease[mutation[LEASE_ID]] for puts in ahead.puts()])
                if (lease := self._space.leases.get(mutation[LEASE_ID])) is not None:
                    keys += len(lease.keys)
                    work += (lease.key_bytes + lease.value_bytes) // LOADED_BYTES_PER_WORK
                yield 1
        return work + OPERATION * (keys + has_ranges * measured // ROW_WORK)

    def _lookup_work(self, offer: RawOffer, used: int) -> Steps[int]:
        """Return the work of a check in the index of recent keys, ``used`` bytes of which are newer."""
        space, keys = self._space, 0
        work = used // INDEX_BYTES_PER_WORK
        yield work
        for start, end in offer[RANGES]:
            if space.conditions.recent_floor <= offer[AT] < space.revision:
                keys += space.conditions.recent.count_candidates(offer[AT], start, end)
                yield 1
        loaded = space.versions.bytes_loaded
        if keys >= OPERATION and space.doomed(offer):
            return work  # most of them have usually changed, and the early check stops at the first
        if space.versions.bytes_loaded - loaded >= recent.LOADED_BYTES_PER_STEP:
            # That check gave up on large values that are not cached. The fold may read any number more.
            work += keys * FOLD_VALUE_BYTES_MAX // LOADED_BYTES_PER_WORK
        return work + keys // OPERATION

    def _scan_work(self, offer: RawOffer, work_max: int) -> Steps[int]:
        """Return the work of the fold's scan for an old condition. Counting stops above ``work_max``."""
        space, ranges = self._space, offer[RANGES]
        if self._worthwhile.has(ranges, space):
            return work_max + 1
        condition = space.revision, offer[AT], ranges
        if self._last_scan[0] != condition:
            work = yield from _scan(offer[AT], ranges, space, work_max)
            self._last_scan = condition, work
            if work > work_max:
                self._worthwhile.add(ranges, space)
        return self._last_scan[1]


def _scan(at: int, ranges: Sequence[Sequence[bytes]], space: Space, work_max: int) -> Steps[int]:
    """Read the ranges up to the first key that changed after ``at``, or ``work_max``; return the work."""
    work, scanned = 0, RangeSet()
    for bounds in ranges:
        for start, end, is_scanned in scanned.parts(*bounds):
            position = None if is_scanned else start
            while position is not None:
                rows, position = space.versions.rows(position, end, ROWS_TOGETHER, since=space.compacted)
                step = len(rows) + sum([len(record[PAYLOAD]) for _key, record in rows]) // BYTES_PER_WORK
                work += step
                if work > work_max or any(record[MODIFIED] > at for _key, record in rows):
                    return work
                yield 1 + step
        scanned.add(*bounds)
    return work
