"""Conversion between the journal's types and the typed protobuf messages used by clients in any language.

Offers from Synod's own client bypass this: they travel packed, in their stored form (``journal.offers``).
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgpack

from journal import offers
from journal.errors import InvalidRequest, OfferInvalid, ProtocolViolation
from journal.rpc.pb import journal_pb2 as pb
from journal.versions import Record

# -- typed offers -------------------------------------------------------------------------


def pack_typed_batch(batch: pb.Batch, revision: int) -> bytes:
    """Convert a protobuf batch of offers to the stored msgpack form. Its ``base`` defaults to ``revision``.

    Raises ``OfferInvalid`` for a mutation, number or member without a kind. Everything else is
    validated later, on the packed form.
    """
    raw_offers: list[Any] = []
    for offer in batch.offers[:]:  # a slice is quicker than protobuf's iterator, which ends with an exception
        mutations: list[Any] = []
        for mutation in offer.mutations[:]:
            mutations.append(_mutation(mutation, f"offers[{len(raw_offers)}].mutations[{len(mutations)}]"))
        ranges = [(item.start, item.end) for item in offer.ranges] if offer.ranges else ()
        expect = [(item.key, item.revision) for item in offer.expect] if offer.expect else ()
        raw_offers.append((offer.sequence, offer.label, offer.at, offer.reads[:], ranges, expect, mutations))
    packed: bytes = msgpack.packb((batch.client, batch.acked, batch.base or revision, raw_offers))
    return packed


def _mutation(mutation: pb.Mutation, where: str) -> list[Any]:
    match mutation.WhichOneof("kind"):
        case "put":
            put = mutation.put
            return [offers.PUT, put.key, put.value, put.lease]
        case "delete":
            return [offers.DELETE, mutation.delete.key]
        case "delete_range":
            bounds = mutation.delete_range.range
            return [offers.DELETE_RANGE, bounds.start, bounds.end]
        case "adjust":
            adjust = mutation.adjust
            return [
                offers.ADJUST,
                adjust.key,
                _numbers(adjust.deltas, f"{where}.deltas"),
                _numbers(adjust.minimum, f"{where}.minimum"),
                _numbers(adjust.maximum, f"{where}.maximum"),
            ]
        case "set_add":
            add = mutation.set_add
            return [offers.SET_ADD, add.key, add.field, _members(add.members, where)]
        case "set_remove":
            remove = mutation.set_remove
            return [offers.SET_REMOVE, remove.key, remove.field, _members(remove.members, where)]
        case "grant_lease":
            return [offers.LEASE_GRANT, mutation.grant_lease.lease, mutation.grant_lease.ttl_ms]
        case "revoke_lease":
            return [offers.LEASE_REVOKE, mutation.revoke_lease.lease]
        case _:
            raise OfferInvalid(where, "is of an unknown kind")


def _numbers(numbers: Mapping[str, pb.Number], where: str) -> dict[str, int | float]:
    # Protobuf maps are unordered; sort so that the packed form is deterministic.
    return {name: _number(numbers[name], f"{where}[{name}]") for name in sorted(numbers)}


def _number(number: pb.Number, where: str) -> int | float:
    match number.WhichOneof("kind"):
        case "integer":
            return number.integer
        case "real":
            return number.real
        case _:
            raise OfferInvalid(where, "must be an integer or a real number")


def _members(members: Iterable[pb.SetMember], where: str) -> list[int | str]:
    values: list[int | str] = []
    for index, member in enumerate(members):
        match member.WhichOneof("kind"):
            case "integer":
                values.append(member.integer)
            case "text":
                values.append(member.text)
            case _:
                raise OfferInvalid(f"{where}.members[{index}]", "must be an integer or a string")
    return values


# -- verdicts -----------------------------------------------------------------------------

_REASONS: Mapping[offers.Reason, Any] = {
    reason: pb.Reason.Value(f"REASON_{reason.value}") for reason in offers.Reason
}
_REASONS_BY_NUMBER = {number: reason for reason, number in _REASONS.items()}


def pack_verdict(verdict: offers.Verdict) -> pb.Verdict:
    if isinstance(verdict, offers.Rejected):
        return pb.Verdict(
            rejected=pb.Rejected(
                reason=_REASONS[verdict.reason],
                where=verdict.where,
                key=verdict.key,
                revision=verdict.revision,
                label=verdict.label,
                value=verdict.value,
                actual="" if verdict.actual is None else str(verdict.actual),
                field=verdict.field,
                message=str(verdict),
            )
        )
    if isinstance(verdict, offers.Expired):
        return pb.Verdict(expired=pb.Expired())
    return pb.Verdict(accepted=verdict)


def unpack_verdict(verdict: pb.Verdict) -> offers.Verdict:
    """Convert a protobuf message to a verdict (``actual`` stays a string). Raises ``ProtocolViolation``."""
    match verdict.WhichOneof("kind"):
        case "accepted":
            return verdict.accepted
        case "rejected":
            rejected = verdict.rejected
            if rejected.reason not in _REASONS_BY_NUMBER:
                raise ProtocolViolation(f"a receipt has the unknown reason {rejected.reason}")
            return offers.Rejected(
                _REASONS_BY_NUMBER[rejected.reason],
                rejected.where,
                rejected.key,
                rejected.revision,
                rejected.label,
                rejected.value if rejected.HasField("value") else None,
                rejected.actual or None,
                rejected.field,
            )
        case "expired":
            return offers.EXPIRED
        case _:
            raise ProtocolViolation("a verdict is of an unknown kind")


# -- records and requests -------------------------------------------------------------------


def pack_record(
    key: bytes,
    record: Record | None,
    *,
    keys_only: bool = False,
    create: Callable[..., pb.Record] = pb.Record,
) -> pb.Record:
    """Convert a key and its record to protobuf; an absent record yields only the key. With the ``add`` of a
    repeated field as ``create``, the message is not copied."""
    if record is None:
        return create(key=key)
    return create(
        key=key,
        value=b"" if keys_only else record.value,
        create=record.create,
        mod=record.mod,
        version=record.version,
        lease=record.lease,
    )


def check_range(where: str, start: bytes, end: bytes, bytes_max: int) -> None:
    """Raise ``InvalidRequest`` if the range is empty or a bound is longer than ``bytes_max`` + 1.
    The extra byte allows ``key + b"\\0"`` as a bound."""
    for name, bound in (("start", start), ("end", end)):
        if len(bound) > bytes_max + 1:
            raise InvalidRequest(f"{where}.{name}", f"{len(bound)} bytes is over KEY_BYTES_MAX={bytes_max}")
    if end and start >= end:
        raise InvalidRequest(where, f"start {_short(start)} is not below end {_short(end)}")


def _short(key: bytes) -> str:
    """Abbreviate a key for an error message, since errors travel in headers."""
    text = repr(key)
    return text if len(text) <= 80 else text[:77] + "..."


def check_keys(where: str, keys: Iterable[bytes], bytes_max: int) -> None:
    """Raise ``InvalidRequest`` if one of ``keys`` is empty or longer than ``bytes_max``."""
    for index, key in enumerate(keys):
        if not key:
            raise InvalidRequest(f"{where}[{index}]", "must not be empty")
        if len(key) > bytes_max:
            raise InvalidRequest(f"{where}[{index}]", f"{len(key)} bytes is over KEY_BYTES_MAX={bytes_max}")
