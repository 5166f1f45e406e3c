"""Connection admission: grpcio clients over TLS and plaintext, unauthenticated clients, and silent ones."""

import asyncio
import time
from datetime import timedelta
from functools import partial
from unittest.mock import Mock

import grpc
import grpc.aio
import pytest
import trio
import trio.lowlevel

from journal.connection import NotSent
from journal.offers import Offer, Put
from journal.rpc import bridge, methods
from journal.rpc.client.http2_connection import Http2Connector
from journal.rpc.http2.tls import TlsSession
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server import dispatch, generic, unauthenticated
from journal.rpc.server import listener as listener_module
from journal.security.access import Access
from journal.security.authority import Authority, new_key, write_identity
from journal.security.credentials import Credentials, Tls, host_name_of
from journal.security.identity import Role, identity
from journal.security.policy import Caller
from journal.security.records import pack_revoked, revoked_key
from tests.journal.rpc.harness import CLUSTER, batch, guest, on_both, served
from tests.journal.rpc.secure import made
from tests.support.journal.dispatcher import dispatcher_of
from tests.support.journal.secure_calls import call, channel, refused
from tests.support.waiting import eventually

A_PUT = Offer(mutations=(Put(b"key", b"value"),))
SUBMIT = pb.SubmitRequest(packed=batch(A_PUT))


@pytest.fixture
def authority():
    return Authority.new(CLUSTER)


@pytest.fixture
def node(tmp_path, authority):
    return made(tmp_path / "node", authority, "node", "1")


@pytest.fixture
def agent(tmp_path, authority):
    return made(tmp_path / "agent", authority)


def callers(here):
    return [str(each.caller) for each in dispatcher_of(here.server)._connections if each.caller.is_tls]


def test_tls_and_plaintext_clients_are_served_on_one_port(node, agent):
    @guest
    async def run():
        async with served(access=Access(node, Tls.ALLOW)) as here:
            by_tls = channel(here.endpoint, agent)
            assert await here.put(b"plain") == 1
            reply = await call(by_tls, methods.SUBMIT_ONCE, SUBMIT)
            assert reply.packed
            assert callers(here) == ["agent/a1"]
            reply = await call(by_tls, methods.GET, pb.GetRequest(keys=[b"key", b"plain"]))
            assert [record.value for record in reply.records] == [b"value", b"v"]
            large = Offer(tuple(Put(b"%03d" % number, b"x" * 10_000) for number in range(90)))
            assert (await call(by_tls, methods.SUBMIT_ONCE, pb.SubmitRequest(packed=batch(large)))).packed
            reply = await call(by_tls, methods.SCAN, pb.ScanRequest(range=pb.Range(start=b"0", end=b"1")))
            assert len(reply.records) == 90
            status = await call(by_tls, methods.STATUS, pb.StatusRequest())
            assert (status.tls, status.plain_callers, status.health) == (
                "allow",
                here.server.plain_callers,
                "ok",
            )
            assert status.plain_callers > 0
            await bridge.host().run(by_tls.close)
            await eventually(lambda: not callers(here))

    run()


def test_plaintext_is_refused_with_an_explanation_if_tls_is_required(node, agent):
    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            for plain in (here.channel, here.direct):
                for method in (methods.SUBMIT_ONCE, methods.GET):
                    error = await refused(plain, method, method.request())
                    assert error.code() is grpc.StatusCode.PERMISSION_DENIED
                    assert "accepts TLS only (--tls require): call it with an identity" in error.details()
                error = await refused(plain, methods.EXCHANGE, pb.GetRequest())
                assert error.code() is grpc.StatusCode.FAILED_PRECONDITION
            assert [entry["reason"][:20] for entry in here.log.named("caller.refused")] == [
                "this node accepts TL"
            ]
            assert here.server.plain_callers == 0
            by_tls = channel(here.endpoint, agent)
            assert (await call(by_tls, methods.SUBMIT_ONCE, SUBMIT)).packed
            await bridge.host().run(by_tls.close)

    run()


def test_tls_local_accepts_plaintext_only_from_loopback(node):
    @guest
    async def run():
        async with served(access=Access(node, Tls.LOCAL)) as here:
            assert await here.put(b"k") == 1
            listener = dispatcher_of(here.server)._listener
            assert listener is not None
            assert "TLS only with other machines" in listener.refusal(Caller(address="10.0.0.1:5"))
            assert not listener.refusal(Caller(address="[::1]:5", uid=0))

    run()


def test_certificate_of_another_ca_or_cluster_is_refused(tmp_path, node, agent, authority):
    foreign = made(tmp_path / "foreign", Authority.new(CLUSTER))
    private, public = new_key()
    certificate = authority.sign(identity("other", "agent", "a1"), public)
    write_identity(tmp_path / "elsewhere", private, certificate, [authority.pem])
    elsewhere = Credentials(tmp_path / "elsewhere")

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            made_by_another = channel(here.endpoint, foreign, authority.pem)
            error = await refused(made_by_another, methods.GET, pb.GetRequest())
            assert error.code() is grpc.StatusCode.UNAVAILABLE
            (log_entry,) = here.log.named("caller.refused")
            assert log_entry["reason"].startswith("its certificate is not trusted: ")
            of_another = channel(here.endpoint, elsewhere)
            error = await refused(of_another, methods.GET, pb.GetRequest())
            assert error.code() is grpc.StatusCode.PERMISSION_DENIED
            assert "agent/a1 belongs to cluster other" in error.details()
            assert "`synod token create` and `synod join`" in error.details()
            for each in (made_by_another, of_another):
                await bridge.host().run(each.close)

    run()


@on_both
def test_revoked_identity_is_disconnected_immediately(node, agent):
    @guest
    async def run():
        async with served(access=Access(node, Tls.ALLOW)) as here:
            by_tls = channel(here.endpoint, agent)
            tail = by_tls.unary_stream(methods.TAIL.path, request_serializer=methods.encode)(pb.TailRequest())

            async def first():
                await tail.read()

            async def end():
                with pytest.raises(grpc.aio.AioRpcError) as caught:
                    while True:
                        await tail.read()
                assert caught.value.code() is grpc.StatusCode.UNAVAILABLE, (
                    "a pending offer may have committed"
                )
                assert "was revoked" in caught.value.details()
                # Until the client sees the connection close, its next call would reuse it.
                await by_tls.wait_for_state_change(grpc.ChannelConnectivity.READY)

            await bridge.host().run(first)
            await here.put(revoked_key("agent/a1"), pack_revoked(1 << 200))
            await bridge.host().run(end)
            again = await refused(by_tls, methods.GET, pb.GetRequest(keys=[b"k"]))
            assert "the certificate of agent/a1 was revoked" in again.details()
            await bridge.host().run(by_tls.close)
            assert await here.put(b"others go on")

    run()


def test_certificate_renewal_under_load_loses_no_offer(tmp_path, node, agent, authority):
    """The node drains a connection and the client reconnects, each side with a new certificate."""

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            connector = Http2Connector(Access(agent, Tls.REQUIRE))
            client = await connector.connect(here.endpoint)
            assert await client.submit(batch(A_PUT)) == [1]
            dispatcher = dispatcher_of(here.server)
            revision, serials = 1, set()
            for round_ in range(5):
                made(tmp_path / "agent", authority)
                made(tmp_path / "node", authority, "node", "1")
                (connection,) = [each for each in dispatcher._connections if each.caller.is_tls]
                serials.add(connection.caller.serial)
                async with trio.open_nursery() as offers:
                    for number in range(50):
                        if number == 10 * round_:
                            connection.leave("reconnect with")
                        offers.start_soon(offer, client)
                        await trio.lowlevel.checkpoint()
                revision += 50
                await eventually(connection.done.done)
            assert (await client.status()).revision == revision
            assert len(serials) == 5
            await connector.aclose()

    run()


async def offer(there):
    while True:
        try:
            assert isinstance((await there.submit(batch(A_PUT)))[0], int)
        except NotSent:  # it had no effect, so a retry is safe
            continue
        return


@on_both
def test_connection_is_closed_before_its_certificate_expires(tmp_path, node, authority, monkeypatch):
    monkeypatch.setattr(dispatch, "REQUEST_S", 0.05)
    soon = made(tmp_path / "soon", authority, life=timedelta(seconds=20))

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            by_tls = channel(here.endpoint, soon)
            assert (await call(by_tls, methods.SUBMIT_ONCE, SUBMIT)).packed
            assert callers(here)
            monkeypatch.setattr(time, "time", lambda now=time.time: now() + 19.95)
            await eventually(lambda: not callers(here))
            await bridge.host().run(by_tls.close)

    run()


async def send_and_read(port, data):
    """Connect, send ``data``, and return all bytes received until the server closes."""
    stream = await trio.open_tcp_stream("127.0.0.1", port)
    async with stream:
        answer = b""
        try:
            if data:
                await stream.send_all(data)
            while more := await stream.receive_some():
                answer += more
        except trio.BrokenResourceError:
            pass
    return answer


def test_silent_or_garbage_connections_do_not_affect_other_clients(node, agent, monkeypatch):
    monkeypatch.setattr(listener_module, "PENDING_MAX", 20)

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here, trio.open_nursery() as others:
            port = here.server.port
            hello = TlsSession(agent.client_context(), host_name_of(Role.NODE))
            hello.received(b"")
            begun = hello.unsent
            for number in range(60):  # silent, or stalled within the ClientHello
                others.start_soon(send_and_read, port, begun[: 40 * (number % 3)])
            await eventually(lambda: here.node.counters.limits_hit["entering_max"] >= 40)
            by_tls = channel(here.endpoint, agent)
            assert (await call(by_tls, methods.SUBMIT_ONCE, SUBMIT)).packed
            for nonsense in (
                b"\x16" + bytes(99),
                b"GET / HTTP/1.1\r\n\r\n",
                bytes(99),
                b"\x16\x03\x01\xff\xff",
            ):
                others.start_soon(send_and_read, port, nonsense)
            await send_and_read(port, b"\x16" + bytes(99))
            assert (await call(by_tls, methods.SUBMIT_ONCE, SUBMIT)).packed
            await bridge.host().run(by_tls.close)
            monkeypatch.setattr(listener_module, "PENDING_TIMEOUT_S", 0.01)
            assert await send_and_read(port, b"") == b""
            others.cancel_scope.cancel()

    run()


def test_unauthenticated_connections_are_limited_in_number_request_size_and_calls(
    node, agent, authority, monkeypatch
):
    """Such connections use TLS without a certificate, and take no capacity from authenticated clients."""
    monkeypatch.setattr(unauthenticated, "UNAUTHENTICATED_MAX", 3)

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            by_tls = channel(here.endpoint, agent)
            assert (await call(by_tls, methods.SUBMIT_ONCE, SUBMIT)).packed
            anonymous_channels = [channel(here.endpoint, None, authority.pem) for _ in range(6)]
            for anonymous in anonymous_channels:
                assert (await call(anonymous, generic.HEALTH_CHECK, generic.HEALTH_CHECK.request())).status
            dispatcher = dispatcher_of(here.server)
            await eventually(lambda: len(dispatcher._connections) == 4)
            large = pb.GetRequest(keys=[bytes(2_000)] * 100)
            error = await refused(anonymous_channels[-1], methods.GET, large)
            assert "may not send a request this large" in error.details()

            async def watch():
                watches = [
                    anonymous_channels[-1].unary_stream(generic.HEALTH_WATCH.path)(b"")
                    for _ in range(unauthenticated.UNAUTHENTICATED_CALLS_MAX + 1)
                ]
                with pytest.raises(grpc.aio.AioRpcError, match="calls open"):
                    for each in watches:
                        await each.read()

            await bridge.host().run(watch)
            assert (await call(by_tls, methods.SUBMIT_ONCE, SUBMIT)).packed
            for each in (by_tls, *anonymous_channels):
                await bridge.host().run(each.close)

    run()


def test_listener_alternates_between_the_newest_client_hello_and_the_oldest_begun_handshake(node):
    async def rush():
        listener = listener_module.Listener(Access(node, Tls.REQUIRE), Mock(), lambda _caller: False)
        for name in ("hello 1", "hello 2", "hello 3", "finish 1", "finish 2"):
            listener.turn(partial(done.put_nowait, name), is_first=name.startswith("hello"))
        return [await done.get() for _ in range(5)]

    done = asyncio.Queue()
    assert asyncio.run(rush()) == ["hello 3", "finish 1", "hello 2", "finish 2", "hello 1"]
