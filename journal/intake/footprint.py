"""An offer's footprint: the memory and storage that it would cost each node, estimated in advance. PURE.

An offer's own size is a poor guide. Each ``adjust`` or ``set`` records the whole resulting value in the
slot's outcome, a range delete records every key, and each overwritten or deleted value is read and kept as
history. The outcome is hashed into the chain, so the fold can neither record less nor add a limit: earlier
releases, and replays of their logs, would diverge. So the leader enforces the limit before proposing.

It cannot simply reply "rejected": an earlier attempt with the same id may be in flight, or a later one may
pass. It proposes a stand-in with the offer's id and a condition that never holds. Every release's fold
rejects that and records the verdict, so the id is decided exactly once; ``explained`` restores the reason.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import field
from itertools import chain
from operator import itemgetter
from typing import Any, Final

import msgpack

from journal.limits import FOLD_DELETE_RANGE_KEYS_MAX, FOLD_SCAN_RECORDS_MAX, FOLD_VALUE_BYTES_MAX, Limits
from journal.offer_parts import (
    ADJUST_DELTAS,
    EMPTY_OFFER,
    EXPECT,
    KEY,
    KIND,
    LABEL,
    MUTATIONS,
    OFFERS,
    PUT_VALUE,
    RANGE,
    SEQUENCE,
    SET_FIELD,
    SET_MEMBERS,
    RawOffer,
    with_parts,
)
from journal.offers import (
    ADJUST,
    DELETE_RANGE,
    INT64_MAX,
    LEASE_GRANT,
    PUT,
    SET_ADD,
    SET_REMOVE,
    Reason,
    Rejected,
)
from journal.space import Space
from journal.space.range_set import RangeSet
from journal.space.record import PAYLOAD, VERSION
from journal.space.work import Steps
from journal.util.lazy import dataclass

ROW_WORK: Final = 6
"""Reading one record of a range costs as much as validating this many single-put offers."""
BYTES_PER_WORK: Final = 2_048
"""Computing or overwriting this many bytes costs one unit of CPU work, so 8 MiB fill a log entry."""
RECORD_BYTES: Final = 128
"""Bytes charged per record in a range delete, on top of its size: an empty record costs memory too."""
ROWS_TOGETHER: Final = 32
"""Records read at once when measuring a range delete. Few, because each may hold a megabyte."""

_COMPUTING: Final = frozenset((ADJUST, SET_ADD, SET_REMOVE))
_MUTATIONS: Final[Callable[[Any], Any]] = itemgetter(6)
_KEY: Final[Callable[[Any], Any]] = itemgetter(1)
_PAYLOAD: Final[Callable[[Any], Any]] = itemgetter(PAYLOAD)
_NUMBER_BYTES: Final = 9
"""The most that msgpack needs for a number, or for the header of a list."""
_STAND_IN: Final = b"the leader refused this offer: "


@dataclass(slots=True)
class Footprint:
    result_bytes: int = 0
    """Size of the values that the offer computes and the keys it deletes, which are stored with its slot."""
    replaced_bytes: int = 0
    """Size of the existing values that are overwritten or deleted."""
    exceeds: str = ""
    """The name of the exceeded limit, if any. Counting stops at that point."""
    needs_rewrite: bool = False
    """True if the offer's ranges hold many tombstones (``rewrites``)."""
    work: int = 0
    """The CPU cost of counting those tombstones."""

    @property
    def bytes(self) -> int:
        return self.result_bytes + self.replaced_bytes

    def check(self, limits: Limits) -> bool:
        """Return whether the offer's byte counts are within ``limits``; if not, set ``exceeds``."""
        if self.result_bytes > limits.offer_result_bytes_max:
            self.exceeds = "offer_result_bytes_max"
        elif self.replaced_bytes > limits.offer_replaced_bytes_max:
            self.exceeds = "offer_replaced_bytes_max"
        return not self.exceeds


@dataclass(slots=True)
class Growth:
    """An upper bound on how much pending offers can grow values, whichever of them are accepted."""

    _put: dict[bytes, int] = field(default_factory=dict)
    _added: dict[bytes, int] = field(default_factory=dict)
    _fields: set[tuple[bytes, str]] = field(default_factory=set)
    _batches: int = 0

    def follow(self, batches: Sequence[Sequence[Any]]) -> Growth:
        """Add the mutations of the batches appended to ``batches`` since the last call; return ``self``."""
        for batch in batches[self._batches :]:
            for offer in batch[OFFERS]:
                for mutation in offer[MUTATIONS]:
                    self.add(mutation)
        self._batches = len(batches)
        return self

    def add(self, mutation: Sequence[Any]) -> None:
        kind, key = mutation[KIND], mutation[KEY]
        if kind == PUT:
            self._put[key] = max(self._put.get(key, 0), len(mutation[PUT_VALUE]))
        elif kind in _COMPUTING:
            added = len(msgpack.packb(mutation[SET_MEMBERS])) if kind == SET_ADD else 0
            for name in mutation[ADJUST_DELTAS] if kind == ADJUST else (mutation[SET_FIELD],):
                if (key, name) not in self._fields:
                    self._fields.add((key, name))
                    added += len(msgpack.packb(name)) + _NUMBER_BYTES
            self._added[key] = self._added.get(key, 0) + added

    def after(self, key: bytes, size: int) -> int:
        """Return the maximum size of the value of ``key`` after these offers, given its ``size`` before."""
        return max(size, self._put.get(key, 0)) + self._added.get(key, 0)


def measure(
    offer: Sequence[Any],
    space: Space,
    pending: Callable[[bytes], Iterable[Growth]],
    own: Growth,
    limits: Limits,
) -> Steps[Footprint]:
    """Return the bytes that a raw offer would compute and replace in the current key space.

    ``pending`` yields the growth of a key from earlier proposals. ``own`` covers the earlier offers of this
    batch, and is updated with this one. Lease revocations are not counted: a lease must always be revocable.
    """
    footprint = Footprint()
    sizes: dict[bytes, int] = {}
    counted = RangeSet()
    for mutation in offer[MUTATIONS]:
        kind = mutation[KIND]
        if kind == DELETE_RANGE:
            for start, end, is_counted in counted.parts(*mutation[RANGE]):
                if not is_counted:
                    yield from _count_range(space, start, end, footprint, limits)
            counted.add(*mutation[RANGE])
        elif kind < LEASE_GRANT:
            key = mutation[KEY]
            if key not in sizes:
                size = len(space.versions.current(key)[PAYLOAD])
                footprint.replaced_bytes += size
                yield 1 + size // BYTES_PER_WORK
                for growth in pending(key):
                    size = growth.after(key, size)
                sizes[key] = size
            own.add(mutation)
            if kind == PUT:
                sizes[key] = 0  # the previous value no longer counts
            elif kind in _COMPUTING:
                footprint.result_bytes += min(own.after(key, sizes[key]), FOLD_VALUE_BYTES_MAX)
        if not footprint.check(limits):
            break
    return footprint


def replaced(offers: Sequence[Sequence[Any]], space: Space, bytes_max: int) -> int:
    """Return the total size of the current values of the keys that ``offers`` write, up to ``bytes_max``.
    This cheap check runs on every batch, and warms the cache for the fold, which reads the same records."""
    cached, load = space.versions.young.get, space.versions.load
    records = list(map(cached, map(_KEY, chain.from_iterable(map(_MUTATIONS, offers)))))
    if None not in records:  # the usual case, without a Python instruction for each offer
        return sum(map(len, map(_PAYLOAD, records)))
    size = 0
    for offer in offers:
        for mutation in offer[MUTATIONS]:
            if mutation[KIND] < LEASE_GRANT:
                size += len((cached(mutation[KEY]) or load(mutation[KEY]))[PAYLOAD])
        if size > bytes_max:
            break
    return size


def _count_range(space: Space, start: bytes, end: bytes, footprint: Footprint, limits: Limits) -> Steps[None]:
    """Add a range delete's keys and bytes to the offer's cost, stopping where the fold would reject it."""
    live = scanned = 0
    position: bytes | None = start
    while (
        position is not None
        and live <= FOLD_DELETE_RANGE_KEYS_MAX
        and scanned - live <= FOLD_SCAN_RECORDS_MAX
        and footprint.check(limits)
    ):
        rows, position = space.versions.rows(position, end, ROWS_TOGETHER, since=space.revision)
        before = footprint.bytes
        for key, record in rows:
            if record[VERSION]:
                live += 1
                footprint.result_bytes += len(key)
                footprint.replaced_bytes += len(record[PAYLOAD]) + RECORD_BYTES
        scanned += len(rows)
        yield len(rows) * ROW_WORK + (footprint.bytes - before) // BYTES_PER_WORK


def stand_in(offer: Sequence[Any], limit: str) -> RawOffer:
    """Return the always-rejected offer that is proposed in place of one that exceeds ``limit``."""
    expect = ((_STAND_IN + limit.encode(), INT64_MAX),)
    return with_parts(EMPTY_OFFER, {SEQUENCE: offer[SEQUENCE], LABEL: offer[LABEL], EXPECT: expect})


def explained(verdict: Rejected) -> Rejected:
    """If ``verdict`` rejects a ``stand_in`` offer, return a rejection that names the exceeded limit."""
    if verdict.reason is Reason.EXPECT and verdict.key.startswith(_STAND_IN):
        limit = verdict.key.removeprefix(_STAND_IN).decode(errors="replace")
        return Rejected(Reason.LIMIT, "mutations", field=limit)
    return verdict
