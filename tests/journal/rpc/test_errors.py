"""The error table: it is complete, and errors round-trip between server and client."""

import grpc
import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal import connection, errors
from journal.connection import NotSent
from journal.errors import (
    ChangeRefused,
    DataFolderError,
    Disowned,
    InvalidRequest,
    JournalError,
    LeaseNotFound,
    NotLeader,
    OfferInvalid,
    Overloaded,
    PermissionDenied,
    ProtocolViolation,
    QuotaExceeded,
    RecordDamaged,
    RevisionCompacted,
    RevisionInFuture,
    SpaceFull,
    StorageFailed,
    Unavailable,
    Unfinished,
    WrongCluster,
)
from journal.rpc.errors import TABLE, Status, error_of_call, pack_error, status_of, trailers, unpack_error
from journal.rpc.pb import journal_pb2 as pb
from journal.types import NodeId, Revision

EXAMPLES: list[JournalError] = [
    OfferInvalid("offers[3].mutations[0].key", "5000 bytes is over KEY_BYTES_MAX=4096"),
    InvalidRequest("keys[1]", "must not be empty: ever"),
    RevisionCompacted(Revision(3), Revision(7)),
    RevisionInFuture(Revision(9), Revision(7)),
    WrongCluster("this node is of cluster a"),
    LeaseNotFound(2**62),
    NotLeader(NodeId(3), "127.0.0.1:7403"),
    NotLeader(None, None),
    NotLeader(NodeId(3), "127.0.0.1:7403", "the disk of node 2 is full"),
    Unavailable("no majority"),
    ChangeRefused("the majority would be lost", slot=5),
    Unfinished("it was not proposed"),
    Unfinished("the leader changed", 7),
    Disowned("node 3 comes with another incarnation"),
    Overloaded("offers_inflight_max", 65_536, 50),
    PermissionDenied("app/shop may not call Admin/Compact"),
    QuotaExceeded("quota_tails", "app/shop would exceed its quota of 5 tails"),
    SpaceFull(NodeId(2), 0, 64 << 20),
    SpaceFull(NodeId(2), None, 64 << 20),
    errors.LeasesPaused("the cluster was just restored"),
    ProtocolViolation("a verdict is of no kind that is known here"),
    JournalError("something else"),
]


@pytest.mark.parametrize("error", EXAMPLES, ids=lambda error: type(error).__name__)
def test_error_keeps_its_class_text_and_fields_across_the_wire(error: JournalError) -> None:
    back = unpack_error(pb.Error.FromString(pack_error(error).SerializeToString()))
    assert type(back) is type(error)
    assert str(back) == str(error)
    assert vars(back) == vars(error)
    through_metadata = error_of_call(status_of(error), str(error), trailers(error), "127.0.0.1:1")
    assert type(through_metadata) is type(error)
    assert vars(through_metadata) == vars(error)


@pytest.mark.parametrize(
    "error", [StorageFailed("sync"), DataFolderError("locked"), RecordDamaged(b"k", "checksum")]
)
def test_storage_errors_reach_clients_as_unavailable(error: JournalError) -> None:
    back = unpack_error(pack_error(error))
    assert type(back) is Unavailable
    assert str(back) == str(error)


def test_error_table_covers_every_error_class_and_every_wire_code() -> None:
    def all_of(kind: type[JournalError]) -> set[type[JournalError]]:
        return {kind}.union(*(all_of(sub) for sub in kind.__subclasses__()))

    # Raised only on the client: for an unsent request, and for a damaged snapshot file.
    local = {connection.NotSent, errors.SnapshotDamaged}
    declared = {kind for kind in all_of(JournalError) if kind.__module__ == errors.__name__} - local
    for kind in declared:
        row = next(row for row in TABLE if issubclass(kind, row.error))
        # Older clients must see ``Unfinished`` as ``Unavailable``, so it has no code of its own.
        if kind not in {*all_of(errors.StorageError), Unfinished}:
            assert row.error is kind, f"{kind.__name__} falls into the row of {row.error.__name__}"
    assert {row.code for row in TABLE} == set(pb.ErrorCode.values())
    statuses = {row.status for row in TABLE}
    assert Status.OK not in statuses and Status.CANCELLED not in statuses
    assert {status.name: status.value for status in Status} == {
        code.name: code.value[0] for code in grpc.StatusCode
    }


def test_unknown_wire_code_still_decodes_to_a_journal_error() -> None:
    packed = pb.Error(message="from a newer node")
    packed.code = 99  # type: ignore[assignment]
    assert str(unpack_error(packed)) == "from a newer node"


@given(st.binary(max_size=60))
def test_damaged_trailers_do_not_hide_the_status(noise: bytes) -> None:
    error = error_of_call(grpc.StatusCode.UNAVAILABLE, "details", [("synod-error-bin", noise)], "host:1")
    assert isinstance(error, JournalError)


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        (grpc.StatusCode.UNAVAILABLE, Unavailable),
        (grpc.StatusCode.CANCELLED, Unavailable),
        (grpc.StatusCode.DEADLINE_EXCEEDED, Unavailable),
        (grpc.StatusCode.INTERNAL, Unavailable),
        (grpc.StatusCode.UNKNOWN, Unavailable),
        (grpc.StatusCode.RESOURCE_EXHAUSTED, InvalidRequest),
        (grpc.StatusCode.UNIMPLEMENTED, WrongCluster),
    ],
)
def test_bare_grpc_status_maps_to_a_journal_error(status: grpc.StatusCode, kind: type[JournalError]) -> None:
    error = error_of_call(status, None, None, "host:1")
    assert type(error) is kind


def test_grpcio_connect_errors_are_shortened() -> None:
    prefix = "failed to connect to all addresses; last error: UNKNOWN: ipv4:127.0.0.1:1: "
    refused = f"{prefix}Failed to connect to remote host: connect: Connection refused (111)"
    web = f"{prefix}Failed parsing HTTP/2 (...) (Trying to connect an http1.x server (HTTP status 400))"
    new = f"{prefix}something new"
    for details, expected in (
        (refused, "Connection refused"),
        (web, "the server there speaks HTTP/1, so this is not a node's gRPC port"),
        (new, new),
    ):
        error = error_of_call(grpc.StatusCode.UNAVAILABLE, details, None, "host:1")
        assert isinstance(error, NotSent) and str(error) == f"host:1: {expected}"


def test_outcome_is_marked_unknown_only_if_the_node_had_admitted_the_offer() -> None:
    assert pack_error(Unavailable("x"), taken_in=True).outcome_unknown
    assert not pack_error(Unavailable("x")).outcome_unknown
    assert not pack_error(NotLeader(None, None), taken_in=True).outcome_unknown
