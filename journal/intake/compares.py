"""Conditions on what keys hold, which the leader evaluates just before it proposes. PURE.

The fold knows only "unchanged since revision R". If others write a key all the time, an offer that is
conditional on it never commits, even if all it needs is that the key exists. And the fold can gain no new
condition: earlier releases must come to the same verdicts.

So such an offer is *deferred*: it names its ranges, leaves R open, and carries a test for each range. The
leader waits until nothing in flight writes them, runs the tests, and fills in its own revision. The fold
checks that as ever, so a leader that is behind does no harm.

The open R is one in the future. If a test fails, or the leader is of an earlier release, the offer is
proposed as it is, and the fold rejects it. The early check never does: another copy may have passed.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, NamedTuple

import msgpack

from journal.limits import KEY_BYTES_MAX
from journal.offers import INT64_MAX, Offer
from journal.space import Record, Space
from journal.types import Revision

DEFERRED_AT: Final = INT64_MAX
COMPARES_MAX: Final = 16
RANGE_KEYS_MAX, RANGE_BYTES_MAX = 64, 64 * 1024
"""The leader evaluates an offer's compares within one turn."""

_RELATIONS: Final[tuple[Callable[[Any, Any], bool], ...]] = (
    operator.eq,
    operator.gt,
    operator.lt,
    operator.ne,
)
_ABSENT: Final = Record(Revision(0), Revision(0), 0, 0, b"")


class Test(NamedTuple):
    """A relation between a field of ``Record`` and a constant."""

    field: str
    relation: int
    """0 to 3: equal, greater, less, not equal."""
    operand: int | bytes

    def passes(self, record: Record | None) -> bool:
        """An absent key has no value, and its numbers are 0."""
        if record is None and self.field == "value":
            return False
        return _RELATIONS[self.relation](getattr(record or _ABSENT, self.field), self.operand)


class Compare(NamedTuple):
    """Whether all keys of a range pass a test. An empty range counts as one absent key."""

    span: tuple[bytes, bytes]
    test: Test
    result: bool


def deferred(offer: Offer, compares: Sequence[Compare]) -> Offer | None:
    """Return ``offer`` with ``compares`` in place of its reads and ranges; None if they do not fit.

    It must be submitted in a batch of its own. Each test travels as a key of ``reads`` that begins as its
    range does, so that it needs no further permission.
    """
    reads = tuple(span[0] + msgpack.packb([*test, result]) for span, test, result in compares)
    ranges = tuple(compare.span for compare in compares)
    if not 0 < len(compares) <= COMPARES_MAX or any(len(key) > KEY_BYTES_MAX for key in reads):
        return None
    return offer._replace(reads=reads, ranges=ranges, at=DEFERRED_AT)


def is_written(offer: Sequence[Any], keys: Collection[bytes]) -> bool:
    """Say whether any of ``keys`` is compared by a deferred offer, in packed form."""
    return any(start <= key < end for start, end in offer[4][:COMPARES_MAX] for key in keys)


def resolved(offer: tuple[Any, ...], space: Space) -> tuple[Any, ...]:
    """Return a deferred offer, in packed form, as it is to be proposed now."""
    sequence, label, _at, reads, ranges, expect, mutations = offer
    if 0 < len(reads) == len(ranges) <= COMPARES_MAX and all(
        _holds(key, start, end, space) for key, (start, end) in zip(reads, ranges, strict=True)
    ):
        return sequence, label, space.revision, (), ranges, expect, mutations
    return offer


def _holds(key: bytes, start: bytes, end: bytes, space: Space) -> bool:
    page, rest = space.page(start, end, None, RANGE_KEYS_MAX, RANGE_BYTES_MAX)
    records: list[Record | None] = [record for _key, record in page]
    try:
        field, relation, operand, result = msgpack.unpackb(key.removeprefix(start))
        if rest is not None or field not in Record._fields:
            return False
        return all(map(Test(field, relation, operand).passes, records or [None])) is result
    except (ValueError, TypeError, LookupError):  # any client may send such keys
        return False
