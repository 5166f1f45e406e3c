"""Every method of every service behaves the same on grpcio's server and on the built-in one.

The node's main port is on grpcio; its direct port is always built-in.
Requests are half-closed or left open; valid, malformed, missing or cancelled; and in every compression.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import grpc
import grpc.aio
import pytest

from journal.errors import PermissionDenied
from journal.offers import Offer, Put
from journal.rpc import bridge, methods
from journal.rpc.methods import Method
from journal.rpc.pb import admin_pb2, identity_pb2, vault_pb2
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server import generic
from journal.security.policy import Caller
from journal.util.transports import GRPCIO
from tests.journal.rpc.harness import Served, batch, guest, served
from tests.support.journal.dispatcher import is_idle
from tests.support.waiting import eventually

CONFLICTING_BATCH = batch(Offer((Put(b"a", b""),), expect=((b"a", 9),)))
ENDLESS = (methods.TAIL, generic.HEALTH_WATCH)
REQUESTS: dict[Method, Any] = {
    methods.SUBMIT: pb.SubmitRequest(id=7, packed=CONFLICTING_BATCH),
    methods.SUBMIT_ONCE: pb.SubmitRequest(packed=CONFLICTING_BATCH),
    methods.GET: pb.GetRequest(keys=[b"a", b"b"]),
    methods.SCAN: pb.ScanRequest(range=pb.Range(start=b"a"), limit_keys=1),
    methods.SCAN_IN_PARTS: pb.ScanRequest(range=pb.Range(start=b"a"), limit_keys=1),
    methods.TAIL: pb.TailRequest(),
    methods.LEASE_GRANT: pb.LeaseGrantRequest(ttl_ms=1),
    methods.LEASE_KEEP_ALIVE: pb.LeaseKeepAliveRequest(lease=7),
    methods.LEASE_REVOKE: pb.LeaseRevokeRequest(lease=7),
    methods.LEASE_RENEW: pb.LeaseKeepAliveRequest(lease=7),
    methods.LEASE_INFO: pb.LeaseInfoRequest(lease=7),
    methods.OUTCOME: pb.OutcomeRequest(client=b"c", sequence=1),
    methods.STATUS: pb.StatusRequest(),
    methods.ADMIN_STATUS: pb.StatusRequest(),
    methods.TRANSFER_LEADERSHIP: admin_pb2.TransferLeadershipRequest(to=9),
    methods.COMPACT: admin_pb2.CompactRequest(revision=99),
    methods.CHANGE_MEMBERS: admin_pb2.ChangeMembersRequest(),
    methods.CHAIN: admin_pb2.ChainRequest(),
    methods.ACTIVITY: admin_pb2.ActivityRequest(),
    methods.USAGE: admin_pb2.UsageRequest(),
    methods.LEASES: admin_pb2.LeasesRequest(),
    methods.READ_SNAPSHOT: admin_pb2.ReadSnapshotRequest(),
    methods.SEAL: vault_pb2.SealRequest(name=b"a", data=b"b"),
    methods.OPEN: vault_pb2.OpenRequest(name=b"a", sealed=b"b"),
    methods.KEYS: vault_pb2.KeysRequest(),
    methods.TRUSTED: identity_pb2.TrustedRequest(),
    methods.JOIN: identity_pb2.JoinRequest(secret=b"s"),
    methods.RENEW: identity_pb2.RenewRequest(),
    methods.ROTATE: identity_pb2.RotateRequest(),
    generic.HEALTH_CHECK: generic.HEALTH_CHECK.request(),
    generic.HEALTH_WATCH: generic.HEALTH_WATCH.request(),
    generic.REFLECTION: generic.REFLECTION.request(list_services="*"),
}
UNKNOWN = [
    f"/{service}/Nonsense"
    for service in (*sorted({method.service for method in (*methods.ALL, *generic.ALL)}), "a.b")
]
COMPRESSIONS = (None, grpc.Compression.Gzip, grpc.Compression.Deflate)


def named(method: Method) -> str:
    return method.path.rpartition(".")[2]


class Outcome(NamedTuple):
    """The responses and status that a client received."""

    replies: list[bytes]
    code: grpc.StatusCode | None = None
    """None if the client cancelled after ``enough`` responses."""
    text: str = ""
    trailers: Any = ()


async def ask(
    here: Served,
    path: str,
    messages: Sequence[bytes],
    *,
    direct_port: bool,
    ends: bool = True,
    enough: int = 99,
    compression: grpc.Compression | None = None,
) -> Outcome:
    """Send raw messages to a method of any kind, and cancel after ``enough`` responses."""

    async def converse() -> Outcome:
        channel = here.direct if direct_port else here.channel
        call: Any = channel.stream_stream(path)(compression=compression)
        replies: list[bytes] = []
        try:
            for message in messages:
                await call.write(message)
            if ends:
                await call.done_writing()
            while len(replies) < enough:
                reply = await call.read()
                if reply is grpc.aio.EOF:
                    return Outcome(replies, await call.code())
                replies.append(reply)
        except grpc.aio.AioRpcError as error:
            return Outcome(replies, error.code(), error.details() or "", error.trailing_metadata())
        call.cancel()
        return Outcome(replies)

    return await bridge.host().run(converse)


def comparable(method: Method, outcome: Outcome) -> Any:
    replies = [method.decode_reply(reply) for reply in outcome.replies]
    for reply in replies:
        if isinstance(reply, pb.NodeStatus):
            for field in ("uptime_s", "disk_bytes", "disk_free_bytes", "time_ms"):  # these vary by call
                reply.ClearField(field)
    # For the standard gRPC services, such as health, compare only the status code.
    details = (outcome.text, outcome.trailers) if method in methods.ALL else ()
    return replies, outcome.code, details


def test_request_table_of_these_tests_covers_every_method() -> None:
    assert {*REQUESTS, methods.EXCHANGE} == {*methods.ALL, *generic.ALL}


@pytest.mark.slow
@pytest.mark.parametrize("method", REQUESTS, ids=named)
def test_valid_request_gets_the_same_response_on_both_servers(method: Method) -> None:
    """Each request is sent in every compression, with and without the half-close that some clients omit."""

    @guest
    async def run() -> None:
        async with served(transport=GRPCIO) as here:
            await here.put(b"a")
            await here.put(b"b")
            await here.connection.aclose()  # with its Submit stream, so that the server can become idle
            for ends in (True, False):
                stays = method in ENDLESS or (method.client_streams and not ends)
                outcomes = [
                    await ask(
                        here,
                        method.path,
                        [REQUESTS[method].SerializeToString()],
                        direct_port=direct_port,
                        ends=ends,
                        enough=1 if stays else 99,
                        compression=compression,
                    )
                    for direct_port in (False, True)
                    for compression in COMPRESSIONS
                ]
                assert (outcomes[0].code is None) is stays
                answers = [comparable(method, outcome) for outcome in outcomes]
                assert answers == [answers[0]] * len(answers)
            await eventually(lambda: is_idle(here.server))

    run()


@pytest.mark.parametrize("method", REQUESTS, ids=named)
def test_missing_message_gets_the_same_status_on_both_servers(method: Method) -> None:
    @guest
    async def run() -> None:
        async with served(transport=GRPCIO) as here:
            for direct_port in (False, True):
                outcome = await ask(here, method.path, [], direct_port=direct_port)
                if method.client_streams:
                    assert outcome == Outcome([], grpc.StatusCode.OK)
                else:
                    assert outcome.code is grpc.StatusCode.INVALID_ARGUMENT
                    assert "must be one message" in outcome.text

    run()


@pytest.mark.slow
@pytest.mark.parametrize("method", REQUESTS, ids=named)
def test_garbage_is_an_invalid_argument_and_nothing_is_logged(method: Method) -> None:
    """``guest`` fails the test if grpcio logs anything, as it does when a deserializer raises,
    including in its own services."""

    @guest
    async def run() -> None:
        async with served(transport=GRPCIO) as here:
            for direct_port in (False, True):
                for ends in (True, False):
                    outcome = await ask(
                        here, method.path, [b"\xff\xff\xff"], direct_port=direct_port, ends=ends
                    )
                    assert outcome.code is grpc.StatusCode.INVALID_ARGUMENT
                    assert method.request.DESCRIPTOR.full_name in outcome.text
            await eventually(lambda: is_idle(here.server))
            assert await here.put(b"k") == 1

    run()


@guest
async def test_authorization_hook_is_called_with_the_caller_for_every_request() -> None:
    async with served(transport=GRPCIO) as here:
        seen: list[tuple[Method, type]] = []

        def guard(caller: Caller, method: Method, request: Any) -> None:
            assert caller.identity is None and caller.address.startswith("127.0.0.1:")
            seen.append((method, type(request)))
            raise PermissionDenied(f"{caller} may not call {method.name}")

        here.server.edge.guard = guard
        for direct_port in (False, True):
            for method in REQUESTS:
                seen.clear()
                messages = [REQUESTS[method].SerializeToString()]
                outcome = await ask(here, method.path, messages, direct_port=direct_port)
                assert seen == [(method, method.request)]
                if method in (methods.SUBMIT, methods.LEASE_KEEP_ALIVE):  # the stream itself stays open
                    assert outcome.code is grpc.StatusCode.OK
                    (reply,) = [method.decode_reply(reply) for reply in outcome.replies]
                    error = reply.results[0].error if method is methods.SUBMIT else reply.error
                    assert f"may not call {method.name}" in error.message
                    assert method is not methods.SUBMIT or reply.results[0].id == 7
                else:
                    assert outcome.code is grpc.StatusCode.PERMISSION_DENIED
                    assert "an anonymous caller at 127.0.0.1:" in outcome.text


@guest
async def test_cancelled_calls_leak_nothing() -> None:
    async with served(transport=GRPCIO) as here:
        for method, request in REQUESTS.items():
            for direct_port in (False, True):
                for messages in ([], [request.SerializeToString()]):
                    await ask(here, method.path, messages, direct_port=direct_port, ends=False, enough=0)
        edge = here.server.edge
        await eventually(lambda: is_idle(here.server) and not edge.streams and not here.node.tails.open)
        assert here.log.named("rpc.bug") == []


@pytest.mark.parametrize("ends", [True, False], ids=["ended", "open"])
@guest
async def test_unknown_method_fails_without_waiting_for_a_request(ends: bool) -> None:
    async with served(transport=GRPCIO) as here:
        for path in UNKNOWN:
            for direct_port in (False, True):
                outcome = await ask(here, path, [], direct_port=direct_port, ends=ends)
                assert outcome.code is grpc.StatusCode.UNIMPLEMENTED, path
        assert path in outcome.text
