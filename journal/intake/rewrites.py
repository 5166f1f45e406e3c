"""Equivalent offers that spare the fold a pass over many tombstones. PURE.

The fold visits every tombstone in a deleted range, and in a range condition that is older than the index of
recent keys, and rejects the offer beyond ``FOLD_SCAN_RECORDS_MAX``. That cannot change, because earlier
releases must reach the same verdicts. But the leader can skip tombstones (``space.live``). So it checks an
old condition itself and moves ``at`` to the present, and it replaces range deletes by deletes of single keys.

**A rewritten offer is proposed only as the first offer of the slot after the last folded one.** If it is
chosen, whoever leads by then, the fold meets exactly the state that the leader saw. So it has the effect of
the original, and no verdict that the original could not get. A range condition as a guard would not do: it
could fail after a change of leader, and a compaction in between would let the early check reject a retry of
an offer that is then accepted. The price is an empty pipeline, so only many tombstones justify a rewrite.

The log then lacks the client's offer. A last condition that always holds, the *mark*, carries its digest, by
which a retry is recognized (``node.requests.duplicates``).
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from typing import Any, Final

import msgpack

from journal.intake.footprint import ROW_WORK, ROWS_TOGETHER
from journal.limits import FOLD_DELETE_RANGE_KEYS_MAX, FOLD_SCAN_RECORDS_MAX, Limits
from journal.offers import DELETE, DELETE_RANGE, PUT, Reason, Rejected
from journal.space import Space
from journal.space.attempt import Attempt
from journal.space.range_set import RangeSet, between
from journal.space.record import MODIFIED, VERSION
from journal.space.work import OPERATION, Steps

TOMBSTONES_MIN: Final = 256
"""An offer is rewritten if the fold would visit this many tombstones for it."""

_MARK: Final = b"the leader rewrote this offer: "

RawOffer = tuple[Any, ...]


def count_tombstones(offer: RawOffer, space: Space) -> Steps[tuple[bool, int]]:
    """Return (whether a raw offer is worth rewriting, the work of finding out). Only listed spans are read,
    because the leader cannot skip the tombstones of the others."""
    ranges = [mutation[1:] for mutation in offer[6] if mutation[0] == DELETE_RANGE]
    if _has_old_ranges(offer, space):
        ranges += offer[4]
    counted = RangeSet()
    tombstones = work = 0
    for bounds in ranges:
        for start, end, is_counted in counted.parts(*bounds):
            position = None if is_counted else start
            while position is not None and work < FOLD_SCAN_RECORDS_MAX:
                keys, following = space.versions.live.next_part(position, end, space.revision, ROWS_TOGETHER)
                compacted, step = space.compacted, 1
                if keys is not None:
                    rows, rest = space.versions.rows(
                        position, following or end, ROWS_TOGETHER, since=compacted
                    )
                    tombstones += sum([not row[VERSION] and row[MODIFIED] > compacted for _key, row in rows])
                    following, step = rest or following, step + len(rows)
                position, work = following, work + step
                if tombstones >= TOMBSTONES_MIN:
                    return True, work
                yield step
        counted.add(*bounds)
    return False, work


def rewritten(offer: RawOffer, space: Space, limits: Limits) -> Steps[RawOffer | Rejected]:
    """Return an offer that is equivalent to a raw ``offer`` in the present state, maybe itself; or a
    rejection that is permanent.

    No key may change between the steps. The result counts only if ``offer`` then passes the early check,
    which covers its id, its reads, and a compaction beyond its ``at``.
    """
    sequence, label, at, reads, ranges, expect, mutations = offer
    if _has_old_ranges(offer, space):
        is_unchanged = yield from _check_ranges(at, ranges, space)
        if isinstance(is_unchanged, Rejected):
            return is_unchanged
        if is_unchanged:
            at = space.revision
    if any(mutation[0] == DELETE_RANGE for mutation in mutations):
        singles = yield from _with_single_deletes(mutations, space, limits)
        # A rejection names a mutation by its index, so a mutation that fails must keep its place.
        if singles is not None and (yield from Attempt(space, space.revision + 1).apply(singles)) is None:
            mutations = singles
    if (at, mutations) == (offer[2], offer[6]):
        return offer
    mark = _mark(offer)
    result = sequence, label, at, reads, ranges, (*expect, mark), mutations
    is_valid = space.get(mark[0]) is None and len(msgpack.packb(result)) <= limits.offer_bytes_max
    return result if is_valid else offer


def is_rewrite_of(logged: RawOffer, offer: RawOffer) -> bool:
    """Return whether the leader proposed ``logged`` in place of ``offer``."""
    return bool(logged[5]) and tuple(logged[5][-1]) == _mark(offer)


def _mark(offer: RawOffer) -> tuple[bytes, int]:
    """Return the condition that a key named after the digest of ``offer`` is absent."""
    mutations = [  # a retry may order its maps differently
        [sorted(part.items()) if isinstance(part, dict) else part for part in mutation]
        for mutation in offer[6]
    ]
    return _MARK + sha256(msgpack.packb([*offer[:6], mutations])).digest(), 0


def _has_old_ranges(offer: RawOffer, space: Space) -> bool:
    """Return whether the fold would scan the ranges of the offer's conditions."""
    return bool(offer[4]) and space.compacted <= offer[2] < space.conditions.recent_floor


def _check_ranges(at: int, ranges: Sequence[Sequence[bytes]], space: Space) -> Steps[bool | Rejected]:
    """Return True if no key in ``ranges`` changed after ``at``, a rejection if one did, and False if that
    takes too many records to tell."""
    # The scan cannot skip the tombstones of a span with a later deletion, so look for a recent change first.
    recent = (0, "", space.conditions.recent_floor, (), ranges, (), ())
    if (rejected := space.doomed(recent)) is not None:
        return rejected
    checked = RangeSet()
    rows_left = FOLD_SCAN_RECORDS_MAX
    for index, bounds in enumerate(ranges):
        for start, end, is_checked in checked.parts(*bounds):
            position = None if is_checked else start
            while position is not None:
                if rows_left <= 0 or at < space.compacted:
                    return False
                space.versions.trim()
                rows, position = space.versions.rows(position, end, ROWS_TOGETHER, since=at)
                for key, record in rows:
                    if record[MODIFIED] > at:
                        return Rejected(Reason.RANGE, f"ranges[{index}]", key, record[MODIFIED])
                rows_left -= len(rows)
                yield 1 + len(rows) * OPERATION
        checked.add(*bounds)
    return True


def _with_single_deletes(
    mutations: Sequence[Any], space: Space, limits: Limits
) -> Steps[tuple[Any, ...] | None]:
    """Return ``mutations`` with each range delete replaced by deletes of the keys that may then be in its
    range, in order; None if they are too many. Deleting a key that is already gone changes nothing."""
    keys_left = min(limits.offer_operations_max, FOLD_DELETE_RANGE_KEYS_MAX)
    rows_left = FOLD_SCAN_RECORDS_MAX
    created: set[bytes] = set()
    result: list[Any] = []
    for mutation in mutations:
        if mutation[0] != DELETE_RANGE:
            if mutation[0] == PUT:
                created.add(mutation[1])
            result.append(mutation)
            continue
        position, end = mutation[1:]
        keys = set(between(sorted(created), position, end))
        while position is not None:
            rows, position = space.versions.rows(position, end, ROWS_TOGETHER, since=space.revision)
            keys.update(key for key, record in rows if record[VERSION])
            rows_left -= len(rows)
            if len(keys) > keys_left or rows_left < 0:
                return None
            yield 1 + len(rows) * ROW_WORK
        keys_left -= len(keys)
        result += [(DELETE, key) for key in sorted(keys)]
    return tuple(result)
