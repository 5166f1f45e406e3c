"""Offers (transactions), their wire format, and their verdicts (results). PURE.

**The packed form** is positional msgpack. The client encodes it once, it passes unchanged
through the leader, the log and the peers, and the fold decodes it once on each node:

====================  ======================================================================
batch                 ``[client, acked, base, [offer, ...]]``
offer                 ``[sequence, label, at, [key, ...], [[start, end], ...],
                      [[key, revision], ...], [mutation, ...]]``
put                   ``[0, key, value, lease]``
delete                ``[1, key]``
delete_range          ``[2, start, end]``
adjust                ``[3, key, {field: delta}, {field: minimum}, {field: maximum}]``
set add               ``[4, key, field, [member, ...]]``
set remove            ``[5, key, field, [member, ...]]``
lease grant           ``[6, lease, ttl_ms]``
lease revoke          ``[7, lease]``
====================  ======================================================================

* ``client`` (bin): the client id, for exactly-once semantics. If it is empty, the offers have no ids and
  may take effect twice if they are sent twice. Otherwise the sequence numbers of a batch must increase.
* ``acked``: the client has read the verdict of every sequence below it, so those may be discarded.
  A batch's sequences lie in ``acked <= sequence < acked + FOLD_SESSION_WINDOW_OFFERS_MAX``.
* ``base``: a revision that the client knew before it first sent any of these offers. If the journal has
  evicted the client's session, it refuses offers old enough to have been in that session (``Expired``).
* ``at``: the revision at which the keys in reads and ranges were read.
* ``expect``: key at exactly this modification revision; 0 means that the key must be absent.
* a range is half-open, ``start <= key < end``; an empty ``end`` means no upper bound.

``gate.unpack_batch`` validates all of this, and every client batch goes through it. ``offer_parts`` names the
positions.

**The packed verdicts** are one msgpack list: an int for an accepted offer (its revision), ``[]`` for
``Expired``, else ``[reason, where, key, revision, label, value, actual, field]``.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field
from enum import StrEnum
from typing import Any, Final, NamedTuple

import msgpack

from journal.errors import OfferInvalid, ProtocolViolation
from journal.offer_parts import OFFERS
from journal.util.lazy import dataclass
from journal.util.text import printable

INT64_MAX: Final = 2**63 - 1
UINT64_MAX: Final = 2**64 - 1
MORE_KEYS: Final = -1
"""A lease grant with this TTL grants nothing, but lets later puts reach ``FOLD_LEASE_MORE_KEYS_MAX``."""
INT64_MIN: Final = -(2**63)

PUT: Final = 0
DELETE: Final = 1
DELETE_RANGE: Final = 2
ADJUST: Final = 3
SET_ADD: Final = 4
SET_REMOVE: Final = 5
LEASE_GRANT: Final = 6
LEASE_REVOKE: Final = 7
GROWING: Final = frozenset((PUT, ADJUST, SET_ADD, LEASE_GRANT))
"""The kinds of mutation that can add data, and so are refused while a disk is full."""
WITHDRAWN_KEY: Final = b"synod/withdrawn"
"""The key in the offer by which a client withdraws another (``WITHDRAWN``). It is never set."""

_pack: Final = msgpack.Packer().pack
"""Like ``msgpack.packb``, but without creating a packer for each call."""

Number = int | float
Member = int | str


# -- mutations ------------------------------------------------------------------
# Put and Offer are tuples: nearly every offer creates one of each, and a tuple costs a third of a dataclass.


class Put(NamedTuple):
    """Set ``key`` to ``value`` and bind it to ``lease``. With lease 0, any existing binding is removed."""

    key: bytes
    value: bytes
    lease: int = 0


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete ``key``. Deleting an absent key changes nothing and is not an error."""

    key: bytes


@dataclass(frozen=True, slots=True)
class DeleteRange:
    """Delete every key of ``start <= key < end``; an empty ``end`` means no upper bound."""

    start: bytes
    end: bytes


@dataclass(frozen=True, slots=True)
class Adjust:
    """Add each of ``deltas`` to the field of that name in the msgpack map at ``key``.

    A missing field counts as 0. Rejected if a result would be below its ``minimum``, above its
    ``maximum``, or not a 64-bit number.
    """

    key: bytes
    deltas: Mapping[str, Number]
    minimum: Mapping[str, Number] = field(default_factory=dict)
    maximum: Mapping[str, Number] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class SetAdd:
    """Append ``members`` to the list ``field`` of the map at ``key``; rejected if one is already present."""

    key: bytes
    field: str
    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class SetRemove:
    """Remove ``members`` from the list ``field`` of the map at ``key``; rejected if one is missing."""

    key: bytes
    field: str
    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class LeaseGrant:
    """Create ``lease`` (an id that the client chose, not 0); rejected if it exists."""

    lease: int
    ttl_ms: int


@dataclass(frozen=True, slots=True)
class LeaseRevoke:
    """End ``lease`` and delete every key bound to it; rejected if it does not exist."""

    lease: int


Mutation = Put | Delete | DeleteRange | Adjust | SetAdd | SetRemove | LeaseGrant | LeaseRevoke


class Offer(NamedTuple):
    """A transaction: all of its conditions hold and all of its mutations happen, or none."""

    mutations: tuple[Mutation, ...]
    reads: tuple[bytes, ...] = ()
    """Keys that must not have changed since ``at``."""
    ranges: tuple[tuple[bytes, bytes], ...] = ()
    """Ranges in which nothing may have changed since ``at``."""
    expect: tuple[tuple[bytes, int], ...] = ()
    """Pairs of a key and the modification revision that it must have; 0 means that it must be absent."""
    at: int = 0
    label: str = ""


WITHDRAWN: Final = Offer(
    mutations=(Delete(WITHDRAWN_KEY), Adjust(WITHDRAWN_KEY, {"": 0})),
    label="withdrawn by its client",
)
"""A placeholder that is sent under the id of an offer whose caller gave up, so that the original can no
longer commit. It adjusts a key that it has just deleted, so the fold rejects it and records that under the
id. The leader cannot reject it before proposing, since it contradicts nothing in the stored state."""


def prefix_range(prefix: bytes) -> tuple[bytes, bytes]:
    """Return the range of all keys that begin with ``prefix``."""
    stem = prefix.rstrip(b"\xff")
    return prefix, stem[:-1] + bytes([stem[-1] + 1]) if stem else b""


# -- verdicts -------------------------------------------------------------------


class Reason(StrEnum):
    """Why an offer was rejected."""

    READ = "READ"
    """A key of ``reads`` was modified after ``at``."""
    RANGE = "RANGE"
    """A key of ``ranges`` was modified after ``at``."""
    EXPECT = "EXPECT"
    """A key is not at its expected modification revision."""
    BOUNDS = "BOUNDS"
    """An ``Adjust`` would take a field beyond its minimum or maximum, or overflow 64 bits."""
    SET = "SET"
    """A ``SetAdd`` found its member already in the list, or a ``SetRemove`` did not find it."""
    ABSENT = "ABSENT"
    """A mutation that changes fields within a key's value (``adjust``, ``set``) found no such key."""
    TYPE = "TYPE"
    """The value or field of an adjust or set mutation has the wrong type."""
    LEASE = "LEASE"
    """A lease that the offer uses does not exist, or one that it grants exists already."""
    COMPACTED = "COMPACTED"
    """``at`` is below the compaction revision: the changes since then are unknown."""
    FUTURE = "FUTURE"
    """``at`` is a revision that the journal has not reached."""
    LIMIT = "LIMIT"
    """A limit (``FOLD_*``, or on an offer's effects) or a quota would be exceeded; ``field`` names it."""


@dataclass(frozen=True, slots=True)
class Rejected:
    """The verdict of a rejected offer: the condition or mutation that failed, and the conflicting write."""

    reason: Reason
    where: str
    """A path in the offer, such as ``reads[2]`` or ``mutations[0]``."""
    key: bytes = b""
    revision: int = 0
    """The revision of the conflicting write: the key's current modification revision (0: absent)."""
    label: str = ""
    """The label of the offer committed at ``revision``; filled in if the node has it in its log."""
    value: bytes | None = None
    """The conflicting key's current value, if the client asked for it; filled in by the node."""
    actual: Number | str | None = None
    """What was found instead: the field's current value, the conflicting member, or the lease id. For
    a quota, an explanation."""
    field: str = ""
    """The name of the map field that the mutation failed on, or of the limit that was exceeded."""

    def __str__(self) -> str:
        return f"{self.where}: {self._why()}"

    def _why(self) -> str:
        key = printable(self.key.decode("utf-8", "backslashreplace"))
        by = f" by {self.label!r}" if self.label else ""
        match self.reason:
            case Reason.READ | Reason.RANGE:
                return f"{key} was modified at revision {self.revision}{by}"
            case Reason.EXPECT if self.revision:
                return f"{key} is at revision {self.revision}{by}"
            case Reason.EXPECT | Reason.ABSENT:
                return f"{key} does not exist"
            case Reason.BOUNDS:
                return f"{key}: field {self.field!r} is at {self.actual} and would leave its bounds"
            case Reason.SET:
                return f"{key}: conflicting member {self.actual!r} in field {self.field!r}"
            case Reason.TYPE if self.field:
                return f"{key}: field {self.field!r} has the wrong type"
            case Reason.TYPE:
                return f"{key} does not hold a msgpack map"
            case Reason.LEASE:
                return f"lease {self.actual} {'exists already' if self.revision else 'does not exist'}"
            case Reason.COMPACTED:
                return f"history below revision {self.revision} is compacted: read again"
            case Reason.FUTURE:
                return f"the journal is only at revision {self.revision}"
            case Reason.LIMIT if isinstance(self.actual, str):
                return self.actual
            case _:
                return f"{self.field} is passed" + (f" at {key}" if key else "")


@dataclass(frozen=True, slots=True)
class Expired:
    """The verdict of an offer whose id is too old for duplicate detection. It was not applied now and never
    will be; the outcome of an earlier try is unknown."""

    def __str__(self) -> str:
        return "the offer id has expired: not applied now; the outcome of an earlier try is unknown"


EXPIRED: Final = Expired()

Verdict = int | Rejected | Expired
"""An int is the revision of an accepted offer. It is not wrapped, because this is by far the common case."""

_REASONS: Final = {reason.value: reason for reason in Reason}


def verdict_to_raw(verdict: Verdict) -> int | list[Any]:
    """Return a verdict as the int or list that msgpack encodes."""
    if type(verdict) is int:
        return verdict
    if isinstance(verdict, Rejected):
        return [
            verdict.reason.value,
            verdict.where,
            verdict.key,
            verdict.revision,
            verdict.label,
            verdict.value,
            verdict.actual,
            verdict.field,
        ]
    return []


def verdict_from_raw(raw: Any) -> Verdict:
    """The inverse of ``verdict_to_raw``. Raises ``ProtocolViolation``."""
    if type(raw) is int:
        return raw
    if raw == []:
        return EXPIRED
    try:
        reason, where, key, revision, label, value, actual, name = raw
        return Rejected(_REASONS[reason], where, key, revision, label, value, actual, name)
    except (TypeError, ValueError, KeyError) as error:
        raise ProtocolViolation(f"verdict does not decode: {raw!r}") from error


def pack_verdicts(verdicts: Sequence[Verdict]) -> bytes:
    """Serialize the verdicts of a batch, which are in the order of its offers."""
    packed: bytes = msgpack.packb(
        [verdict if type(verdict) is int else verdict_to_raw(verdict) for verdict in verdicts]
    )
    return packed


def unpack_verdicts(data: bytes) -> list[Verdict]:
    """Deserialize the verdicts of a batch. Raises ``ProtocolViolation``."""
    try:
        raws = msgpack.unpackb(data)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise ProtocolViolation(f"verdicts do not decode: {error}") from error
    if type(raws) is not list:
        raise ProtocolViolation(f"verdicts do not decode: a {type(raws).__name__} instead of a list")
    return [raw if type(raw) is int else verdict_from_raw(raw) for raw in raws]


# -- packing --------------------------------------------------------------------


def _mutation_to_raw(mutation: Mutation) -> tuple[Any, ...]:
    if type(mutation) is Put:  # nearly all are
        return PUT, mutation.key, mutation.value, mutation.lease
    match mutation:
        case Delete(key):
            return DELETE, key
        case DeleteRange(start, end):
            return DELETE_RANGE, start, end
        case Adjust(key, deltas, minimum, maximum):
            return ADJUST, key, dict(deltas), dict(minimum), dict(maximum)
        case SetAdd(key, name, members):
            return SET_ADD, key, name, tuple(members)
        case SetRemove(key, name, members):
            return SET_REMOVE, key, name, tuple(members)
        case LeaseGrant(lease, ttl_ms):
            return LEASE_GRANT, lease, ttl_ms
        case LeaseRevoke(lease):
            return LEASE_REVOKE, lease
        case _:
            raise TypeError(f"{type(mutation).__name__} is not a mutation")


def offer_to_raw(sequence: int, offer: Offer) -> tuple[Any, ...]:
    """Return an offer and its sequence number as the nested tuples that msgpack encodes."""
    return (
        sequence,
        offer.label,
        offer.at,
        tuple(offer.reads),
        tuple(offer.ranges),
        tuple(offer.expect),
        tuple([_mutation_to_raw(mutation) for mutation in offer.mutations]),
    )


def pack_offer(sequence: int, offer: Offer) -> bytes:
    """Serialize one offer for ``pack_batch``. Raises ``OfferInvalid`` only if msgpack cannot encode it."""
    try:
        packed: bytes = _pack(offer_to_raw(sequence, offer))
    except AttributeError:
        raise OfferInvalid("offer", f"expected Offer((mutation, ...)), not {type(offer).__name__}") from None
    except (ValueError, TypeError, OverflowError) as error:
        raise OfferInvalid("offer", f"cannot be packed: {error}") from error
    return packed


def pack_batch(client: bytes, acked: int, base: int, packed_offers: Sequence[bytes]) -> bytes:
    """Join serialized offers into a batch. With a client id, their sequence numbers must increase."""
    head: bytes = b"\x94" + _pack(client) + _pack(acked) + _pack(base)
    return head + b"\xdd" + len(packed_offers).to_bytes(4, "big") + b"".join(packed_offers)


def pack_nameless(offers: Sequence[Offer], base: int) -> bytes:
    """Pack a node's own offers as a batch without a client id, so a retry of them is not deduplicated."""
    return pack_batch(b"", 0, base, [pack_offer(index, offer) for index, offer in enumerate(offers)])


def has_client(batch: bytes) -> bool:
    """Return whether a packed batch, which may be malformed, has a client id, so that its offers have ids."""
    return batch[:2] == b"\x94\xc4" and batch[2:3] != b"\0"


def raw_offers(batch: bytes) -> Sequence[Any]:
    """Decode the offers of a validated batch into nested tuples."""
    offers: Sequence[Any] = msgpack.unpackb(batch, use_list=False, strict_map_key=False)[OFFERS]
    return offers


class RawBatch(NamedTuple):
    """A client's batch, decoded and validated. Each of ``offers`` is nested tuples (``offer_to_raw``)."""

    client: bytes
    acked: int
    base: int
    offers: Sequence[tuple[Any, ...]]
    data: bytes
    """The exact bytes that go into the log entry."""
    work: int = 0
    """The estimated CPU cost of folding the offers, in units of one put (``journal.space.work``)."""


def pack_raw_offers(batch: RawBatch, offers: Iterable[Sequence[Any]]) -> bytes:
    """Return a packed batch with the header of ``batch`` and the given subset of its offers."""
    packed: bytes = msgpack.packb([batch.client, batch.acked, batch.base, list(offers)])
    return packed
