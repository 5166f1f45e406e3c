"""Conditions on the contents of keys, which the leader evaluates just before it proposes. PURE.

The fold supports only "unchanged since revision R". If a key is written constantly, an offer conditional on
it never commits, even if it only needs the key to exist. New conditions cannot be added to the fold, because
all releases must reach the same verdicts.

So such an offer is *deferred*: it lists its ranges with a test for each, and has a placeholder for R. The
leader waits until no in-flight entry writes those ranges, runs the tests, and sets R to its own revision. The
fold checks R as usual, so a stale leader is harmless.

The placeholder is a future revision. If a test fails, the offer is proposed unchanged and the fold rejects
it. The early check never rejects it: another attempt may have passed.
"""

import operator
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, NamedTuple

import msgpack

from journal.limits import KEY_BYTES_MAX
from journal.offer_parts import AT, RANGES, READS, RawOffer, with_parts
from journal.offers import INT64_MAX, Offer
from journal.space import Record, Space
from journal.types import Revision

DEFERRED_AT: Final = INT64_MAX
COMPARES_MAX: Final = 16
RANGE_KEYS_MAX, RANGE_BYTES_MAX = 64, 64 * 1024
"""Limits per compared key range: the leader evaluates all of an offer's compares without yielding."""

_RELATIONS: Final[tuple[Callable[[Any, Any], bool], ...]] = (
    operator.eq,
    operator.gt,
    operator.lt,
    operator.ne,
)
_ABSENT: Final = Record(Revision(0), Revision(0), 0, 0, b"")


def signed(lease: int) -> int:
    """Return a lease's id as etcd's clients see it: its 64 bits, read with a sign."""
    return lease - 2**64 if lease > INT64_MAX else lease


class Test(NamedTuple):
    """A comparison of one field of a key's ``Record`` with a constant, such as "version > 0"."""

    field: str
    relation: int
    """How the field is compared with ``operand``. 0: equal, 1: greater, 2: less, 3: not equal."""
    operand: int | bytes

    def passes(self, record: Record | None) -> bool:
        """Evaluate the comparison. For an absent key (None), numeric fields are 0 and value tests fail."""
        if record is None and self.field == "value":
            return False
        actual = getattr(record or _ABSENT, self.field)
        return _RELATIONS[self.relation](signed(actual) if self.field == "lease" else actual, self.operand)


class Compare(NamedTuple):
    """A condition on a key range: whether all its keys pass ``test`` must equal ``result``. An empty range is
    tested as one absent key."""

    span: tuple[bytes, bytes]
    test: Test
    result: bool


def deferred(offer: Offer, compares: Sequence[Compare]) -> Offer | None:
    """Return ``offer`` with ``compares`` as its conditions, for the leader to evaluate; None if over a limit.

    It must be submitted in a batch of its own. Each test is encoded as a key in ``reads``, prefixed with the
    start of its range so that it needs no extra permission.
    """
    reads = tuple(span[0] + msgpack.packb([*test, result]) for span, test, result in compares)
    ranges = tuple(compare.span for compare in compares)
    if not 0 < len(compares) <= COMPARES_MAX or any(len(key) > KEY_BYTES_MAX for key in reads):
        return None
    return offer._replace(reads=reads, ranges=ranges, at=DEFERRED_AT)


def is_written(offer: Sequence[Any], keys: Collection[bytes]) -> bool:
    """Return whether any of ``keys`` lies in a range that the raw ``offer`` compares (see ``deferred``)."""
    return any(start <= key < end for start, end in offer[RANGES][:COMPARES_MAX] for key in keys)


def resolved(offer: RawOffer, space: Space) -> RawOffer:
    """Evaluate the compares of a raw offer from ``deferred``. If they hold, return it conditional on the
    current revision; otherwise unchanged, so that the fold rejects it."""
    reads, ranges = offer[READS], offer[RANGES]
    if 0 < len(reads) == len(ranges) <= COMPARES_MAX and all(
        _holds(key, start, end, space) for key, (start, end) in zip(reads, ranges, strict=True)
    ):
        return with_parts(offer, {AT: space.revision, READS: ()})
    return offer


def _holds(key: bytes, start: bytes, end: bytes, space: Space) -> bool:
    page, rest = space.page(start, end, None, RANGE_KEYS_MAX, RANGE_BYTES_MAX)
    records: list[Record | None] = [record for _key, record in page]
    try:
        field, relation, operand, result = msgpack.unpackb(key.removeprefix(start))
        if rest is not None or field not in Record._fields:
            return False
        return all(map(Test(field, relation, operand).passes, records or [None])) is result
    except ValueError, TypeError, LookupError:  # any client may send such keys
        return False
