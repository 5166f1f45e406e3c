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
    LEASE_ID,
    MUTATIONS,
    OFFERS,
    PUT_LEASE,
    PUT_VALUE,
    RANGE,
    READS,
    SEQUENCE,
    SET_FIELD,
    SET_MEMBERS,
    RawOffer,
    with_parts,
)
from journal.offers import (
    ADJUST,
    DELETE,
    DELETE_RANGE,
    INT64_MAX,
    LEASE_GRANT,
    LEASE_REVOKE,
    PUT,
    SET_ADD,
    SET_REMOVE,
    Reason,
    Rejected,
)
from journal.space import Space
from journal.space.leases import counted_bytes
from journal.space.range_set import RangeSet
from journal.space.record import BOUND_TO, HEAD_BYTES, PAYLOAD, VERSION, Stored, value_of
from journal.space.work import Steps
from journal.util.lazy import dataclass

ROW_WORK: Final = 6
"""Reading one record of a range costs as much as validating this many single-put offers."""
BYTES_PER_WORK: Final = 2_048
"""Computing or overwriting this many bytes costs one unit of CPU work, so 8 MiB fill a log entry."""
RECORD_BYTES: Final = 128
"""Bytes charged per record in a range delete, on top of its size: an empty record costs memory too."""
ROWS_TOGETHER: Final = 128
"""Records that the leader reads at once. Each read may begin by passing a few megabytes in LevelDB."""
SHORT_KEY_BYTES: Final = 256
"""A key of this length can be bound despite ``leased_key_bytes_max``, so nobody can lock agents out."""

_COMPUTING: Final = frozenset((ADJUST, SET_ADD, SET_REMOVE))
_KEYED: Final = _COMPUTING | {PUT, DELETE}
_MUTATIONS: Final[Callable[[Any], Any]] = itemgetter(6)
_READS: Final[Callable[[Any], Any]] = itemgetter(READS)
_EXPECT: Final[Callable[[Any], Any]] = itemgetter(EXPECT)
_KEY: Final[Callable[[Any], Any]] = itemgetter(1)
_PAYLOAD: Final[Callable[[Any], Any]] = itemgetter(PAYLOAD)
_NUMBER_BYTES: Final = 9
"""The most that msgpack needs for a number, or for the header of a list."""
_STAND_IN: Final = b"the leader refused this offer: "


@dataclass(slots=True)
class Footprint:
    result_bytes: int = 0
    """Size of the values that the offer computes and the keys it deletes, which are stored with its slot."""
    decoded_bytes: int = 0
    """Size of the values that it decodes, each once."""
    replaced_bytes: int = 0
    """Size of the existing values that are overwritten, deleted, or read to check a condition."""
    deleted_keys: int = 0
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
        """Return whether the offer's counts are within ``limits``; if not, set ``exceeds``."""
        if self.result_bytes > limits.offer_result_bytes_max:
            self.exceeds = "offer_result_bytes_max"
        elif self.decoded_bytes > limits.offer_decoded_bytes_max:
            self.exceeds = "offer_decoded_bytes_max"
        elif self.replaced_bytes > limits.offer_replaced_bytes_max:
            self.exceeds = "offer_replaced_bytes_max"
        elif self.deleted_keys > limits.offer_deleted_keys_max:
            self.exceeds = "offer_deleted_keys_max"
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
    batch, and is updated with this one. Its first revocation is not counted: a lease must always be
    revocable.
    """
    footprint = Footprint()
    sizes: dict[bytes, int] = {}
    counted, revoked, decoded = RangeSet(), set[int](), set[bytes]()
    written = {mutation[KEY] for mutation in offer[MUTATIONS] if mutation[KIND] in _KEYED}
    for key in dict.fromkeys(_condition_keys([offer])):
        if key not in written and footprint.check(limits):
            size = len(space.versions.current(key)[PAYLOAD])
            footprint.replaced_bytes += size
            yield 1 + size // BYTES_PER_WORK
    for mutation in offer[MUTATIONS] if footprint.check(limits) else ():
        kind = mutation[KIND]
        if kind == DELETE_RANGE:
            for start, end, is_counted in counted.parts(*mutation[RANGE]):
                if not is_counted:
                    yield from _count_range(space, start, end, footprint, limits)
            counted.add(*mutation[RANGE])
        elif kind == LEASE_REVOKE and mutation[LEASE_ID] not in revoked:
            if revoked and (lease := space.leases.get(mutation[LEASE_ID])) is not None:
                footprint.deleted_keys += len(lease.keys)
                footprint.result_bytes += lease.key_bytes
                footprint.replaced_bytes += lease.value_bytes + RECORD_BYTES * len(lease.keys)
            revoked.add(mutation[LEASE_ID])
        elif kind < LEASE_GRANT:
            key = mutation[KEY]
            footprint.exceeds = _exceeded_lease_limit(mutation, space, limits)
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
                size = min(own.after(key, sizes[key]), FOLD_VALUE_BYTES_MAX)
                footprint.result_bytes += size
                footprint.decoded_bytes += 0 if key in decoded else size
                decoded.add(key)
        if not footprint.check(limits):
            break
    return footprint


def replaced(offers: Sequence[Sequence[Any]], space: Space, limits: Limits, bytes_max: int) -> int:
    """Return the total size of the current values of the keys that ``offers`` name; or more than
    ``bytes_max`` if it is, or if they exceed a limit on leases. Then each must be measured.

    This cheap check runs on every batch, and warms the cache for the fold, which reads the same records."""
    mutations = list(chain.from_iterable(map(_MUTATIONS, offers)))
    leases = space.lease_table
    is_near_limit = (
        leases.value_bytes > limits.lease_bytes_max or leases.key_bytes > limits.leased_key_bytes_max
    )
    cached, load = space.versions.young.get, space.versions.load
    conditions = _condition_keys(offers)
    records = list(map(cached, chain(map(_KEY, mutations), conditions)))
    if None not in records:  # the usual case, without a Python instruction for each offer
        size = sum(map(len, map(_PAYLOAD, records)))
    else:
        size = 0
        for key in [mutation[KEY] for mutation in mutations if mutation[KIND] in _KEYED] + conditions:
            size += len((cached(key) or load(key))[PAYLOAD])
            if size > bytes_max:
                break
    if size <= bytes_max and is_near_limit:
        puts = (mutation for mutation in mutations if mutation[KIND] == PUT and mutation[PUT_LEASE])
        if any(_exceeded_lease_limit(put, space, limits) for put in puts):
            return bytes_max + 1
    return size


def _condition_keys(offers: Sequence[Sequence[Any]]) -> list[bytes]:
    keys: list[bytes] = [*chain.from_iterable(map(_READS, offers))]
    return keys + [key for key, _revision in chain.from_iterable(map(_EXPECT, offers))]


def _exceeded_lease_limit(mutation: Sequence[Any], space: Space, limits: Limits) -> str:
    """Return the name of the limit on leases that a mutation of one key would exceed further, if any."""
    kind, key, leases = mutation[KIND], mutation[KEY], space.lease_table
    record = space.versions.current(key)
    lease_id = mutation[PUT_LEASE] if kind == PUT else record[BOUND_TO]
    if not lease_id:
        return ""
    is_new = record[BOUND_TO] != lease_id
    if is_new and len(key) > SHORT_KEY_BYTES and leases.key_bytes > limits.leased_key_bytes_max:
        return "leased_key_bytes_max"
    lease = leases.leases.get(lease_id)
    if (
        lease is not None
        and lease.value_bytes > limits.lease_bytes_max
        and _enlarges(mutation, record, is_new)
    ):
        return "lease_bytes_max"
    return ""


def _enlarges(mutation: Sequence[Any], record: Stored, is_new: bool) -> bool:
    """Return whether a mutation of a leased key, whose current version is ``record``, may add to the counted
    bytes of its lease. ``is_new``: it binds the key to that lease."""
    growth, size = Growth(), len(value_of(record))
    growth.add(mutation)
    after = growth.after(mutation[KEY], 0 if mutation[KIND] in (PUT, DELETE, SET_REMOVE) else size)
    return bool(counted_bytes(HEAD_BYTES + after)) and (is_new or after > size)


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
                footprint.deleted_keys += 1
                footprint.result_bytes += len(key)
                footprint.replaced_bytes += len(record[PAYLOAD]) + RECORD_BYTES
        scanned += len(rows)
        yield len(rows) * ROW_WORK + (footprint.bytes - before) // BYTES_PER_WORK


def stand_in(offer: Sequence[Any], limit: str) -> RawOffer:
    """Return the always-rejected offer that is proposed in place of one that exceeds ``limit``: a name,
    and perhaps a colon and an explanation."""
    expect = ((_STAND_IN + limit.encode(), INT64_MAX),)
    return with_parts(EMPTY_OFFER, {SEQUENCE: offer[SEQUENCE], LABEL: offer[LABEL], EXPECT: expect})


def explained(verdict: Rejected) -> Rejected:
    """If ``verdict`` rejects a ``stand_in`` offer, return a rejection that names the exceeded limit."""
    if verdict.reason is Reason.EXPECT and verdict.key.startswith(_STAND_IN):
        limit, _colon, why = verdict.key.removeprefix(_STAND_IN).decode(errors="replace").partition(": ")
        return Rejected(Reason.LIMIT, "mutations", actual=why or None, field=limit)
    return verdict
