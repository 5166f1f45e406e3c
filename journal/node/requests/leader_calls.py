"""The calls that only a leader can serve, and their wire encoding. PURE."""

from collections.abc import Callable
from dataclasses import astuple
from enum import IntEnum
from functools import lru_cache
from typing import Any, NamedTuple

import msgpack

from journal.errors import ProtocolViolation
from journal.offers import pack_verdicts, unpack_verdicts
from journal.paxos.changes import AddLearner, Move, Promote, Remove
from journal.security.identity import parse_identity
from journal.security.policy import Caller

_CHANGES = (AddLearner, Promote, Remove, Move)
_CALLERS_MAX = 10_000


class Kind(IntEnum):
    """Kinds of leader-only call; the numbers are wire format. Comments give the argument, then the result."""

    SUBMIT = 1  # a packed batch; its verdicts
    SUBMIT_COMPARED = 2  # the same, but a reused id must carry the same offer
    KEEP_ALIVE = 3  # a lease; its TTL in ms
    LEASE_LEFT = 4  # a lease; its remaining TTL in ms
    COMPACT = 5  # a revision, and whether to force; the journal's revision
    TRANSFER = 6  # a node or None; the new leader
    CHANGE_MEMBERS = 7  # a ``MemberChange``; the journal's revision
    KEEP_ALIVES = 8  # leases; for each its TTL in ms, ``NOT_FOUND`` or ``EXPIRING``


NOT_FOUND, EXPIRING = 0, -1
SUBMITS = (Kind.SUBMIT, Kind.SUBMIT_COMPARED)
LEASE_CALLS = (Kind.KEEP_ALIVE, Kind.KEEP_ALIVES, Kind.LEASE_LEFT)


class Call(NamedTuple):
    kind: Kind
    argument: Any
    reply: Callable[[Any], None]
    """Called once, with the result or a ``JournalError``."""
    caller: Caller | None = None


def pack_argument(call: Call) -> bytes:
    argument = call.argument
    if call.kind is Kind.CHANGE_MEMBERS:
        argument = _CHANGES.index(type(argument)), astuple(argument)
    packed: bytes = argument if call.kind in SUBMITS else msgpack.packb(argument)
    return packed


def unpack_call(number: int, packed: bytes, caller: bytes, reply: Callable[[Any], None]) -> Call:
    """Decode a forwarded call. Raises ``ProtocolViolation``. Batches are validated later, on admission."""
    try:
        kind = Kind(number)
        argument = packed if kind in SUBMITS else _argument(kind, msgpack.unpackb(packed))
        return Call(kind, argument, reply, _unpack_caller(caller))
    except (ValueError, TypeError, LookupError, AttributeError) as error:
        raise ProtocolViolation(f"a forwarded call cannot be read: {error}") from None


def _argument(kind: Kind, raw: Any) -> Any:
    match kind, raw:
        case (Kind.KEEP_ALIVE | Kind.LEASE_LEFT, int()) | (Kind.TRANSFER, int() | None):
            return raw
        case Kind.KEEP_ALIVES, list() if all(isinstance(lease, int) for lease in raw):
            return raw
        case Kind.COMPACT, [int(revision), bool(force)]:
            return revision, force
        case Kind.CHANGE_MEMBERS, [int(which), [int()] | [int(), str()] as fields]:
            return _CHANGES[which](*fields)
    raise ValueError(f"it is no argument of {kind.name}")


def pack_result(kind: Kind, result: Any) -> bytes:
    packed: bytes = pack_verdicts(result) if kind in SUBMITS else msgpack.packb(result)
    return packed


def unpack_result(kind: Kind, packed: bytes) -> Any:
    """Decode the leader's result for a forwarded call. Raises ``ProtocolViolation``."""
    if kind in SUBMITS:
        return unpack_verdicts(packed)
    try:
        result = msgpack.unpackb(packed)
        return list(map(int, result)) if kind is Kind.KEEP_ALIVES else int(result)
    except (ValueError, TypeError, OverflowError) as error:
        raise ProtocolViolation(f"the result of a forwarded call cannot be read: {error}") from None


@lru_cache(_CALLERS_MAX)
def pack_caller(caller: Caller | None) -> bytes:
    if caller is None:
        return b""
    # A certificate's serial number may have more than 64 bits.
    fields = str(caller.identity or ""), caller.address, caller.is_tls, f"{caller.serial:x}"
    packed: bytes = msgpack.packb(fields)
    return packed


@lru_cache(_CALLERS_MAX)
def _unpack_caller(packed: bytes) -> Caller | None:
    if not packed:
        return None
    identity, address, is_tls, serial = msgpack.unpackb(packed)
    return Caller(parse_identity(identity) if identity else None, str(address), bool(is_tls), int(serial, 16))
