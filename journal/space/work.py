"""The cost model: estimates of the work needed to validate and decide an offer. PURE.

A node handles peer messages only between iterations of its event loop. So an iteration must not grow with
client requests, and large work is split into steps using these estimates. The unit is the cost of a single
put (``plain``): 1.5 us to validate, 5 to 10 us to fold. The figures were measured and may be approximate.
"""

from collections.abc import Callable, Generator, Sequence
from typing import Any, Final

from journal.offer_parts import ADJUST_DELTAS, EXPECT, KIND, MUTATIONS, RANGES, READS, SET_MEMBERS
from journal.offers import ADJUST, DELETE_RANGE, LEASE_REVOKE, SET_ADD, SET_REMOVE
from journal.space.plain import PUTS_MAX, are_plain

type Steps[T] = Generator[int, None, T]
"""Incremental work: a generator that yields the cost of each step and returns the final result."""

PLAIN: Final = 1
OFFER: Final = 4
"""Base cost of an offer that misses the fast path, excluding its operations."""
OPERATION: Final = 3
"""Cost of a condition, a mutation, or each key that one of them touches."""
UNKNOWN: Final = 1 << 40
"""A huge sentinel added to an offer's cost if the true cost depends on stored data (``intake.costs``), as
for range conditions, deletions by range or lease, and read-modify-write mutations."""
VALUE_BYTES: Final = 256
"""A read-modify-write mutation costs one unit per this many bytes of the value."""

ROWS_TOGETHER: Final = 512
"""Keys that one step of a fold reads or changes."""

PAUSE_AFTER_S: Final = 0.04
"""Incremental work pauses after this long, whatever its estimate. A read may cost a hundred times the usual:
on a cold disk, or where LevelDB passes large values that are deleted, or only near."""

STATE_DEPENDENT: Final = frozenset((DELETE_RANGE, LEASE_REVOKE, ADJUST, SET_ADD, SET_REMOVE))
"""Mutations whose cost depends on the stored keys and values, not only on the offer."""


def work_of(offer: Sequence[Any]) -> int:
    """Return the cost of an offer (packed form), plus ``UNKNOWN`` if part of it depends on the state."""
    reads, ranges, expect, mutations = offer[READS], offer[RANGES], offer[EXPECT], offer[MUTATIONS]
    if not ranges and not expect and len(reads) <= PUTS_MAX and are_plain(mutations):
        return PLAIN * (len(mutations) + max(0, len(reads) - 1))
    work = OFFER + OPERATION * (len(reads) + len(ranges) + len(expect) + len(mutations))
    unknown = UNKNOWN if ranges else 0
    for mutation in mutations:
        if (kind := mutation[KIND]) in STATE_DEPENDENT:
            unknown = UNKNOWN
            if kind in (SET_ADD, SET_REMOVE, ADJUST):
                work += len(mutation[ADJUST_DELTAS if kind == ADJUST else SET_MEMBERS]) - 1
    return unknown + work


def advance[T](steps: Steps[T], work_max: int, now: Callable[[], float]) -> T | None:
    """Run ``steps`` for about ``work_max``, or ``PAUSE_AFTER_S``. Return their result, if they end."""
    work, pause_at = 0, now() + PAUSE_AFTER_S
    try:
        while (work := work + next(steps)) <= work_max and now() < pause_at:
            pass
    except StopIteration as finished:
        result: T = finished.value
        return result
    return None


def run_to_completion[T](steps: Steps[T]) -> T:
    """Run an incremental computation without pausing, and return its result."""
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        result: T = stop.value
        return result
