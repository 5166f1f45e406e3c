"""The mapping between the journal's errors and their wire form.

An error is a ``pb.Error`` message. On a stream it is part of a response; a failed call carries
it in its trailing metadata (``synod-error-bin``), next to the gRPC status that people and clients
in other languages read. Both directions use ``TABLE``, so Synod's client catches the same
exception that the node raised, with the same fields.
"""

import re
from collections.abc import Callable, Iterable
from enum import IntEnum
from typing import NamedTuple

from google.protobuf.message import DecodeError
lazy import grpc

from journal.connection import NotSent, NotTrusted
from journal.errors import (
    ChangeRefused,
    Disowned,
    InvalidRequest,
    JournalError,
    LeaseNotFound,
    LeasesPaused,
    NotLeader,
    OfferInvalid,
    Overloaded,
    PermissionDenied,
    ProtocolViolation,
    QuotaExceeded,
    RevisionCompacted,
    RevisionInFuture,
    SpaceFull,
    StorageError,
    Unavailable,
    Unfinished,
    VaultClosed,
    WrongCluster,
)
from journal.rpc.methods import MD_ERROR, MD_LEADER, MD_LEADER_ENDPOINT, MD_RETRY_AFTER
from journal.rpc.pb import journal_pb2 as pb
from journal.types import NodeId, Revision
lazy from journal.rpc.http2.client import Failure


class Status(IntEnum):
    """gRPC's status codes, defined here for clients that do not import grpcio."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class _Row(NamedTuple):
    """The wire form of one error class, and the function that decodes it."""

    error: type[JournalError]
    code: pb.ErrorCode
    status: Status
    decode: Callable[[pb.Error], JournalError] | None = None
    """None if the class takes only the message."""


def _why(error: pb.Error) -> str:
    """Return an invalid request's reason without its leading field path."""
    return error.message.removeprefix(f"{error.where}: ")


_PAUSED = "restore"
"""The ``where`` of ``LeasesPaused``."""


def _denial(error: pb.Error) -> PermissionDenied:
    if error.where == _PAUSED:
        return LeasesPaused(error.message)
    return QuotaExceeded(error.where, error.message) if error.where else PermissionDenied(error.message)


# The first row whose class matches an error is used, so subclasses come before their bases.
TABLE: tuple[_Row, ...] = (
    _Row(
        OfferInvalid,
        pb.ERROR_CODE_OFFER_INVALID,
        Status.INVALID_ARGUMENT,
        lambda error: OfferInvalid(error.where, _why(error)),
    ),
    _Row(
        InvalidRequest,
        pb.ERROR_CODE_INVALID,
        Status.INVALID_ARGUMENT,
        lambda error: InvalidRequest(error.where, _why(error)),
    ),
    # These have no codes of their own, from which an earlier client would not know that nothing took effect.
    _Row(QuotaExceeded, pb.ERROR_CODE_PERMISSION_DENIED, Status.RESOURCE_EXHAUSTED),
    _Row(LeasesPaused, pb.ERROR_CODE_PERMISSION_DENIED, Status.UNAVAILABLE),
    _Row(PermissionDenied, pb.ERROR_CODE_PERMISSION_DENIED, Status.PERMISSION_DENIED, _denial),
    _Row(VaultClosed, pb.ERROR_CODE_VAULT_CLOSED, Status.FAILED_PRECONDITION),
    _Row(
        RevisionCompacted,
        pb.ERROR_CODE_REVISION_COMPACTED,
        Status.OUT_OF_RANGE,
        lambda error: RevisionCompacted(Revision(error.asked), Revision(error.bound)),
    ),
    _Row(
        RevisionInFuture,
        pb.ERROR_CODE_REVISION_IN_FUTURE,
        Status.OUT_OF_RANGE,
        lambda error: RevisionInFuture(Revision(error.asked), Revision(error.bound)),
    ),
    _Row(Disowned, pb.ERROR_CODE_DISOWNED, Status.FAILED_PRECONDITION),
    _Row(WrongCluster, pb.ERROR_CODE_WRONG_CLUSTER, Status.FAILED_PRECONDITION),
    _Row(
        LeaseNotFound,
        pb.ERROR_CODE_LEASE_NOT_FOUND,
        Status.NOT_FOUND,
        lambda error: LeaseNotFound(error.asked),
    ),
    _Row(
        NotLeader,
        pb.ERROR_CODE_NOT_LEADER,
        Status.FAILED_PRECONDITION,
        lambda error: NotLeader(
            NodeId(error.leader) if error.leader else None,
            error.endpoint or None,
            error.message.rpartition("; this node is not the leader")[0],
        ),
    ),
    _Row(
        ChangeRefused,
        pb.ERROR_CODE_CHANGE_REFUSED,
        Status.FAILED_PRECONDITION,
        lambda error: ChangeRefused(error.message, slot=error.slot),
    ),
    _Row(
        Unavailable,
        pb.ERROR_CODE_UNAVAILABLE,
        Status.UNAVAILABLE,
        lambda error: (
            Unfinished(error.message, error.slot) if error.HasField("slot") else Unavailable(error.message)
        ),
    ),
    _Row(
        Overloaded,
        pb.ERROR_CODE_OVERLOADED,
        Status.RESOURCE_EXHAUSTED,
        lambda error: Overloaded(error.where, error.bound, error.retry_after_ms),
    ),
    _Row(
        SpaceFull,
        pb.ERROR_CODE_SPACE_FULL,
        Status.RESOURCE_EXHAUSTED,
        lambda error: SpaceFull(NodeId(error.leader), error.asked if error.where else None, error.bound),
    ),
    _Row(ProtocolViolation, pb.ERROR_CODE_PROTOCOL_VIOLATION, Status.FAILED_PRECONDITION),
    # A client cannot repair the node's disk, so it sees the node as unavailable.
    _Row(StorageError, pb.ERROR_CODE_STORAGE, Status.UNAVAILABLE, lambda error: Unavailable(error.message)),
    _Row(JournalError, pb.ERROR_CODE_UNSPECIFIED, Status.INTERNAL),
)

NEVER_PROPOSED = NotLeader | RevisionInFuture | OfferInvalid | Overloaded | SpaceFull | PermissionDenied
"""Errors that guarantee that the offer was never proposed; any other leaves its outcome unknown."""
_NOT_CONNECTED = "failed to connect to all addresses"
"""Prefix of grpcio's message for a call that found no connection. No status code identifies that
case. If the wording changes, the caller safely gets "outcome unknown" instead of "not sent"."""

_WHY_NOT_CONNECTED = re.compile(r"connect: ([^:()]+) \(\d+\)$")
"""The operating system's error at the end of grpcio's message, such as "Connection refused"."""

_WHY_NOT_TRUSTED = {
    "CERTIFICATE_VERIFY_FAILED": "its certificate is not trusted by this client",
    "Hostname Verification": "the server there is not a node: its certificate has another role",
    "WRONG_VERSION_NUMBER": "the node there has no TLS, and grpcio does not fall back to plaintext",
}
"""The failures of a TLS handshake that a retry will not fix, by a substring of grpcio's message."""

_BY_CODE = {row.code: row for row in TABLE}


def status_of(error: JournalError) -> grpc.StatusCode:
    """Return the gRPC status of a call that fails with ``error``."""
    return grpc.StatusCode[_row_of(error).status.name]


def _row_of(error: JournalError) -> _Row:
    return next(row for row in TABLE if isinstance(error, row.error))


def pack_error(error: JournalError, *, taken_in: bool = False) -> pb.Error:
    """Convert ``error`` to protobuf. ``taken_in``: the node had already admitted the offers."""
    packed = pb.Error(code=_row_of(error).code, message=str(error))
    if isinstance(error, NotLeader):
        packed.leader = error.leader or 0
        packed.endpoint = error.endpoint or ""
    elif isinstance(error, InvalidRequest):
        packed.where = error.where
    elif isinstance(error, LeasesPaused):
        packed.where = _PAUSED
    elif isinstance(error, QuotaExceeded):
        packed.where = error.limit
    elif isinstance(error, Overloaded):
        packed.where = error.limit
        packed.bound = error.value
        packed.retry_after_ms = error.retry_after_ms
    elif isinstance(error, SpaceFull):
        packed.leader, packed.asked, packed.bound = error.node, error.free or 0, error.reserve
        packed.where = "" if error.free is None else "disk_reserve_bytes"
    elif isinstance(error, RevisionCompacted):
        packed.asked, packed.bound = error.asked, error.compacted
    elif isinstance(error, RevisionInFuture):
        packed.asked, packed.bound = error.asked, error.current
    elif isinstance(error, LeaseNotFound):
        packed.asked = error.lease
    elif isinstance(error, ChangeRefused | Unfinished):
        packed.slot = error.slot
    packed.outcome_unknown = taken_in and not isinstance(error, NEVER_PROPOSED)
    return packed


def unpack_error(packed: pb.Error) -> JournalError:
    """Invert ``pack_error``: return the exception, with its class and fields."""
    row = _BY_CODE.get(packed.code, _BY_CODE[pb.ERROR_CODE_UNSPECIFIED])
    return row.decode(packed) if row.decode else row.error(packed.message)


def trailers(error: JournalError, *, taken_in: bool = False) -> tuple[tuple[str, str | bytes], ...]:
    """Return the trailing metadata of a call that fails with ``error``."""
    metadata: list[tuple[str, str | bytes]] = [
        (MD_ERROR, pack_error(error, taken_in=taken_in).SerializeToString())
    ]
    if isinstance(error, NotLeader) and error.leader:
        metadata.append((MD_LEADER, str(error.leader)))
        metadata.append((MD_LEADER_ENDPOINT, error.endpoint or ""))
    if isinstance(error, Overloaded):
        metadata.append((MD_RETRY_AFTER, str(error.retry_after_ms)))
    return tuple(metadata)


def is_hang_up(text: str) -> bool:
    """Return whether an error message says that the server closed the connection."""
    return any(symptom in text for symptom in ("closed", "reset", "Broken pipe", "EOF", "Secure read failed"))


def explain_hang_up(text: str) -> str:
    """Add the likely cause to the error of a new connection that the server closed without a response."""
    cause = "; a node on grpcio hangs up on callers without a trusted certificate (--identity)"
    return text + cause if is_hang_up(text) else text


def _why_not_connected(text: str) -> str:
    if "http1.x server" in text:
        return "the server there speaks HTTP/1, so this is not a node's gRPC port"
    why = _WHY_NOT_CONNECTED.search(text)
    return why[1] if why else explain_hang_up(text)


def error_of_call(
    status: grpc.StatusCode | Status,
    details: str | None,
    trailing: Iterable[tuple[str, str | bytes]] | None,
    endpoint: str,
) -> JournalError:
    """Convert a failed call's status and trailing metadata to a journal error.

    Without Synod's error trailer, the status came from gRPC itself, from a proxy, or from
    a server that is not a Synod node.
    """
    for key, value in trailing or ():
        if key == MD_ERROR and isinstance(value, bytes):
            try:
                return unpack_error(pb.Error.FromString(value))
            except DecodeError:
                break
    text = details or "no details"
    if status.name == Status.RESOURCE_EXHAUSTED.name:
        return InvalidRequest("message", text)
    if status.name == Status.UNIMPLEMENTED.name:
        return WrongCluster(f"the server at {endpoint} is not a Synod node: {text}")
    if status.name == Status.UNAVAILABLE.name and text.startswith(_NOT_CONNECTED):
        for marker, why in _WHY_NOT_TRUSTED.items():
            if marker in text:
                return NotTrusted(f"{endpoint}: {why}")
        return NotSent(f"{endpoint}: {_why_not_connected(text)}")
    return Unavailable(f"{endpoint}: {text} ({status.name})")


def error_of(failure: Failure, endpoint: str) -> JournalError:
    """Return the journal error for a failed call of the built-in HTTP/2 client."""
    if failure.is_unserved:
        return NotSent(f"{endpoint}: {failure.text}")
    status = Status(failure.status) if failure.status in set(Status) else Status.UNKNOWN
    return error_of_call(status, failure.text, failure.trailers, endpoint)
