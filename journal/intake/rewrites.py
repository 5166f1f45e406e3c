"""Equivalent offers that spare the fold a pass over many tombstones, or over a large range. PURE.

The fold visits every tombstone in a deleted range, and in a range condition that is older than the index of
recent keys, and rejects the offer beyond ``FOLD_SCAN_RECORDS_MAX``. That cannot change, because earlier
releases must reach the same verdicts. But the leader can skip tombstones (``space.live``). So it checks an
old condition itself and moves ``at`` to the present, and it replaces range deletes by deletes of single keys.

**A rewritten offer is proposed only as the first offer of the slot after the last folded one.** If it is
chosen, whoever leads by then, the fold meets exactly the state that the leader saw. So it has the effect of
the original, and no verdict that the original could not get. A range condition as a guard would not do: it
could fail after a change of leader, and a compaction in between would let the early check reject a retry of
an offer that is then accepted. The price is an empty pipeline, so only many tombstones justify a rewrite, or
an old condition whose scan would fill an entry (``costs``).

The check of an old condition can take seconds, so it may run while other offers are folded (``RangeCheck``).
It reads each key once, at some revision since it began, and sees the changes of every slot since it began.
Together these cover all revisions from ``at`` to the present, without a second pass.

The log then lacks the client's offer. A last condition that always holds, the *mark*, carries its digest, by
which a retry is recognized (``node.requests.duplicates``).
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from hashlib import sha256
from math import ceil
from typing import Any, Final

import msgpack

from journal.intake.footprint import BYTES_PER_WORK, ROW_WORK, ROWS_TOGETHER
from journal.limits import FOLD_DELETE_RANGE_KEYS_MAX, FOLD_SCAN_RECORDS_MAX, Limits
from journal.offer_parts import (
    AT,
    EMPTY_OFFER,
    EXPECT,
    KEY,
    KIND,
    MUTATIONS,
    RANGE,
    RANGES,
    RawOffer,
    with_parts,
)
from journal.offers import DELETE, DELETE_RANGE, PUT, Reason, Rejected
from journal.space import Folded, Space
from journal.space.attempt import Attempt
from journal.space.range_set import RangeSet, between
from journal.space.record import MODIFIED, PAYLOAD, VERSION
from journal.space.spans import Row
from journal.space.work import Steps, advance

TOMBSTONES_MIN: Final = 64
"""An offer is rewritten if the fold would visit this many tombstones for it."""
MARKERS_PER_TOMBSTONE: Final = 4
"""This many of LevelDB's deletion markers, which compacted keys leave, count as one. They are cheaper still,
but the index underestimates them where some ranges are much busier than others."""

WORTHWHILE_MAX: Final = 4_096
"""The offers for which the leader remembers that it has counted that many."""
TOMBSTONES_READ_MAX: Final = 2_000_000
"""The tombstones that the leader reads for an old condition, where the index cannot skip them. That takes
seconds, for which other long checks wait (``aside``)."""
CHECKED_ROW_WORK: Final = 1
"""The work of checking one small record, as in the fold's own scan. The node pauses after each share of work,
so a higher figure would make the leader's check slower than that scan."""
DELETES_WORK_MAX: Final = 1_000_000
"""The work (``space.work``) that the leader spends on finding the keys of one offer's range deletes."""
DELETES_MAX: Final = FOLD_DELETE_RANGE_KEYS_MAX
"""The single deletes that a rewrite adds. No node applies ``offer_operations_max`` to a log entry, so this
keeps a rewritten offer within what one range delete may cost."""
DELETE_BYTES: Final = 5
"""The most that a packed delete takes in addition to its key."""

_MARK: Final = b"the leader rewrote this offer: "

Ranges = Sequence[Sequence[bytes]]


class Worthwhile:
    """Digests of the ranges that were found to justify a rewrite, until the next compaction. Finding that out
    costs more than the rewrite of an empty range, and an outdated entry costs only a needless rewrite."""

    def __init__(self) -> None:
        self.digests: set[bytes] = set()

    def has(self, ranges: Ranges, space: Space) -> bool:
        return self._digest(ranges, space) in self.digests

    def add(self, ranges: Ranges, space: Space) -> None:
        if len(self.digests) >= WORTHWHILE_MAX:
            self.digests.clear()
        self.digests.add(self._digest(ranges, space))

    @staticmethod
    def _digest(ranges: Ranges, space: Space) -> bytes:
        return sha256(msgpack.packb([space.compacted, *ranges])).digest()


def count_tombstones(offer: RawOffer, space: Space, worthwhile: Worthwhile) -> Steps[tuple[bool, int]]:
    """Return (whether its tombstones make a raw offer worth rewriting, the work of finding out)."""
    ranges = [mutation[RANGE] for mutation in offer[MUTATIONS] if mutation[KIND] == DELETE_RANGE]
    # Entries that are in flight may yet push ``at`` out of the older half of the index of recent keys.
    floor = space.conditions.recent_floor
    if floor and space.compacted <= offer[AT] < (floor + space.revision) / 2:
        ranges += offer[RANGES]
    if not ranges:
        return False, 0
    if worthwhile.has(ranges, space):
        return True, 0
    steps = _has_tombstones(ranges, space, TOMBSTONES_MIN)
    has_many, work = yield from _bounded(steps, FOLD_SCAN_RECORDS_MAX)
    if has_many:
        worthwhile.add(ranges, space)
    return bool(has_many), work


def is_left_to_scan(offer: RawOffer, space: Space) -> bool:
    """Return whether the fold must still scan ranges for a raw offer that ``rewritten`` has returned."""
    return has_old_condition(offer, space) or any(
        mutation[KIND] == DELETE_RANGE for mutation in offer[MUTATIONS]
    )


def has_old_condition(offer: RawOffer, space: Space) -> bool:
    """Return whether the fold would scan the ranges of a raw offer's condition."""
    return bool(offer[RANGES]) and space.compacted <= offer[AT] < space.conditions.recent_floor


class RangeCheck:
    """The check of an offer's old range condition. Slots may be folded between its steps, and after them."""

    def __init__(self, offer: RawOffer, space: Space) -> None:
        self.result: bool | Rejected | None = None
        """True if no key in the ranges changed after ``at``, a permanent rejection if one did, False if that
        takes too many records to tell, and None while the check is unfinished."""
        self._at, self._ranges, self._space = offer[AT], offer[RANGES], space
        self._revision = space.revision  # it has seen all slots up to this one
        self._steps = _check_ranges(self._at, self._ranges, space)

    def answers(self, offer: RawOffer) -> bool:
        """Return whether ``result`` holds, or will hold, for a raw ``offer`` in the present state."""
        if self._revision != self._space.revision or offer[RANGES] != self._ranges:
            return False
        return bool(offer[AT] >= self._at if self.result is True else offer[AT] == self._at)

    def advance(self, work_max: int, now: Callable[[], float]) -> None:
        """Do about ``work_max`` of the remaining work. No slot may be partly folded."""
        if self.result is None:
            self.result = False  # if a step meets a damaged record
            self.result = advance(self._steps, work_max, now)

    def folded(self, folded: Folded) -> None:
        """Check the keys of the slot that was just folded. The index of recent keys would not do: a busy
        journal could evict them first, again and again."""
        if folded.before != self._revision or folded.revision == folded.before:
            return
        self._revision, changed = folded.revision, self._space.changed
        for index, (start, end) in enumerate(() if isinstance(self.result, Rejected) else self._ranges):
            for key in changed.within(start, end, 1):
                self.result = Rejected(Reason.RANGE, f"ranges[{index}]", key, changed.records[key][MODIFIED])
                return


def rewritten(
    offer: RawOffer, is_unchanged: bool | Rejected, space: Space, limits: Limits
) -> Steps[RawOffer | Rejected]:
    """Return an offer that is equivalent to a raw ``offer`` in the present state, maybe itself; or a
    rejection that is permanent. ``is_unchanged``: the result of its ``RangeCheck``, or False without one.

    No key may change between the steps. A compaction may come, or frequent ones would starve the rewrite. The
    result counts only if ``offer`` then passes the early check, which covers its id, its reads, and a
    compaction beyond its ``at``.
    """
    at, mutations = offer[AT], offer[MUTATIONS]
    if isinstance(is_unchanged, Rejected):
        # The key may have changed again, even before this offer came to share the check.
        return replace(is_unchanged, revision=space.versions.current(is_unchanged.key)[MODIFIED])
    if is_unchanged:
        at = space.revision
    bytes_max = min(limits.offer_bytes_max, limits.batch_bytes_max) - len(msgpack.packb(offer))
    groups, _work = yield from _bounded(_replacements(mutations, space, bytes_max), DELETES_WORK_MAX)
    if groups is not None and groups != [[mutation] for mutation in mutations]:
        mutations = yield from _with_same_verdict(mutations, groups, space)
    if (at, mutations) == (offer[AT], offer[MUTATIONS]) or space.get((mark := _mark(offer))[0]) is not None:
        return offer
    return with_parts(offer, {AT: at, EXPECT: (*offer[EXPECT], mark), MUTATIONS: mutations})


def is_rewrite_of(logged: RawOffer, offer: RawOffer) -> bool:
    """Return whether the leader proposed ``logged`` in place of ``offer``."""
    return bool(logged[EXPECT]) and tuple(logged[EXPECT][-1]) == _mark(offer)


def _mark(offer: RawOffer) -> tuple[bytes, int]:
    """Return the condition that a key named after the digest of ``offer`` is absent."""
    mutations = [  # a retry may order its maps differently
        [sorted(part.items()) if isinstance(part, dict) else part for part in mutation]
        for mutation in offer[MUTATIONS]
    ]
    return _MARK + sha256(msgpack.packb(with_parts(offer, {MUTATIONS: mutations}))).digest(), 0


def _has_tombstones(ranges: Ranges, space: Space, count: int) -> Steps[bool]:
    """Return whether the fold would visit ``count`` tombstones in ``ranges``, compacted or not, or markers
    that cost as much. Only listed spans are read, because the leader cannot skip the others' tombstones."""
    counted, live = RangeSet(), space.versions.live
    for bounds in ranges:
        for start, end, is_counted in counted.parts(*bounds):
            position = None if is_counted else start
            if not is_counted:
                markers = live.deletions_passed(space.compacted, start, end)
                yield 1
                if markers >= count * MARKERS_PER_TOMBSTONE:
                    return True
            while position is not None:
                keys, following = live.next_part(position, end, space.revision, ROWS_TOGETHER)
                rows: list[Row] = []
                if keys is not None:
                    # The part has few live keys, and only those can be large.
                    compacted, rows_max = space.compacted, max(count, ROWS_TOGETHER) + len(keys)
                    rows, rest = space.versions.rows(position, following or end, rows_max, since=compacted)
                    count -= sum([not row[VERSION] for _key, row in rows])
                    following = rest or following
                yield 1 + len(rows)
                if count <= 0:
                    return True
                position = following
        counted.add(*bounds)
    return False


def _check_ranges(at: int, ranges: Ranges, space: Space) -> Steps[bool | Rejected]:
    """Return the result for a ``RangeCheck``, but maybe overlook the changes after the first step."""
    # A recent change is found without a scan.
    recent = with_parts(EMPTY_OFFER, {AT: space.conditions.recent_floor, RANGES: ranges})
    if (rejected := space.doomed(recent)) is not None:
        return rejected
    versions, checked = space.versions, RangeSet()
    tombstones_left = TOMBSTONES_READ_MAX
    for index, bounds in enumerate(ranges):
        keys_left = FOLD_SCAN_RECORDS_MAX
        for start, end, is_checked in checked.parts(*bounds):
            position = None if is_checked else start
            while position is not None:
                if keys_left <= 0 or tombstones_left <= 0 or at < space.compacted:
                    return False
                versions.trim()
                rows, position = versions.rows(position, end, ROWS_TOGETHER, since=at)
                live = size = 0
                for key, record in rows:
                    if record[MODIFIED] > at:
                        return Rejected(Reason.RANGE, f"ranges[{index}]", key, record[MODIFIED])
                    if record[VERSION]:
                        live += 1
                        size += len(record[PAYLOAD])
                keys_left, tombstones_left = keys_left - live, tombstones_left - (len(rows) - live)
                yield 1 + len(rows) * CHECKED_ROW_WORK + size // BYTES_PER_WORK
        checked.add(*bounds)
    return True


def _replacements(mutations: Sequence[Any], space: Space, bytes_max: int) -> Steps[list[list[Any]]]:
    """Return for each mutation those that replace it: itself, or for a range delete the deletes of the keys
    that may then be in its range, if they fit. Deleting a key that is already gone changes nothing."""
    count = sum([mutation[KIND] == DELETE_RANGE for mutation in mutations])
    share = ceil(TOMBSTONES_MIN / max(1, count))
    deletes_left, bytes_left = DELETES_MAX, bytes_max
    created: set[bytes] = set()
    groups: list[list[Any]] = []
    for mutation in mutations:
        groups.append([mutation])
        if mutation[KIND] == PUT:
            created.add(mutation[KEY])
        if mutation[KIND] != DELETE_RANGE:
            continue
        if count > 1 and not (yield from _has_tombstones([mutation[RANGE]], space, share)):
            continue  # leave ``DELETES_MAX`` to the ranges that need it
        position, end = mutation[RANGE]
        keys = set(between(sorted(created), position, end))
        while position is not None and len(keys) <= deletes_left:
            rows, position = space.versions.rows(position, end, ROWS_TOGETHER, since=space.revision)
            keys.update(key for key, record in rows if record[VERSION])
            yield 1 + len(rows) * ROW_WORK
        size = sum(map(len, keys)) + DELETE_BYTES * len(keys)
        if len(keys) <= deletes_left and size <= bytes_left:
            deletes_left, bytes_left = deletes_left - len(keys), bytes_left - size
            groups[-1] = [(DELETE, key) for key in sorted(keys)]
    return groups


def _with_same_verdict(
    mutations: tuple[Any, ...], groups: list[list[Any]], space: Space
) -> Steps[tuple[Any, ...]]:
    """Return the replacements (``groups``) of ``mutations`` in a row, if they succeed.

    Otherwise the rejection must name the mutation by the client's index. So each group is cut to one
    mutation, on the failing key if there is one. That nearly always fails alike; if not, nothing is replaced.
    """
    replaced = tuple(mutation for group in groups for mutation in group)
    rejected = yield from Attempt(space, space.revision + 1).apply(replaced)
    if rejected is None:
        return replaced
    if rejected.field == "FOLD_SCAN_RECORDS_MAX":
        return mutations  # after a compaction the offer may succeed, so it must keep its effect
    origins = [index for index, group in enumerate(groups) for _mutation in group]
    origin = origins[int(rejected.where.removeprefix("mutations[").removesuffix("]"))]
    blamed = (DELETE, rejected.key)
    cut = tuple(blamed if blamed in group else group[0] if group else (DELETE, _MARK) for group in groups)
    verdict = yield from Attempt(space, space.revision + 1).apply(cut)
    return cut if verdict == replace(rejected, where=f"mutations[{origin}]") else mutations


def _bounded[T](steps: Steps[T], work_max: int) -> Steps[tuple[T | None, int]]:
    """Run ``steps``; return (their result, or None if they take more than ``work_max``, their work)."""
    work = 0
    try:
        while work <= work_max:
            work += (step := next(steps))
            yield step
    except StopIteration as finished:
        return finished.value, work
    return None, work
