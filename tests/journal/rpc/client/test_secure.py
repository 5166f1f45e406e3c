"""Clients with an identity: calls over TLS, and the errors when one side does not trust the other."""

from datetime import timedelta

import pytest
import trio

from journal.connection import LINEARIZABLE, LOCAL, NotSent, NotTrusted
from journal.errors import LeaseNotFound
from journal.offers import LeaseGrant, Offer, Put
from journal.rpc.client.blocking import ask
from journal.rpc.client.http2_connection import Http2Connector
from journal.rpc.methods import STATUS
from journal.rpc.pb import journal_pb2 as pb
from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import Tls
from journal.util.transports import GRPCIO
from tests.journal.rpc.harness import CLUSTER, Default, batch, connector_of, guest, on_both, served
from tests.journal.rpc.secure import made
from tests.support.journal.tcp import tcp_server

A_PUT = Offer(mutations=(Put(b"key", b"value"),))


@on_both
def test_every_kind_of_call_works_over_tls(tmp_path):
    authority = Authority.new(CLUSTER)
    node = made(tmp_path / "node", authority, "node", "1")
    agent = made(tmp_path / "agent", authority)

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            connector = connector_of(Default.transport, access=Access(agent, Tls.REQUIRE))
            connection = await connector.connect(here.endpoint)
            assert await connection.submit(batch(A_PUT)) == [1]
            reply = await connection.get([b"key"], at=None, consistency=LINEARIZABLE)
            assert reply.records[0].value == b"value"
            big = Offer(tuple(Put(b"big/%03d" % n, b"x" * 10_000) for n in range(90)))
            assert await connection.submit(batch(big)) == [2]
            page = await connection.scan(b"big/", b"big0", at=None, consistency=LOCAL, limit_keys=1_000)
            assert len(page.items) == 90
            assert await connection.submit(batch(Offer((LeaseGrant(7, 5_000),)))) == [3]
            assert await connection.lease_keep_alive(7) == 5_000
            with pytest.raises(LeaseNotFound):
                await connection.lease_keep_alive(8)
            assert (await connection.status()).cluster == CLUSTER
            async with connection.tail(0, []) as messages:
                async for message in messages:
                    if message.last == 3:
                        break
            await connector.aclose()
            with pytest.raises(NotSent, match="closed"):
                await connection.status()

    run()


def test_certificate_failure_raises_not_trusted_with_the_reason(tmp_path):
    authority, foreign = Authority.new(CLUSTER), Authority.new(CLUSTER)
    node = made(tmp_path / "node", authority, "node", "1")
    agent = made(tmp_path / "agent", authority)
    old = timedelta(seconds=-60)
    cases = [
        (made(tmp_path / "other", foreign, "node", "1"), agent, r"is not trusted by agent/a1"),
        (made(tmp_path / "false", authority), agent, r"not a node: its certificate has another role"),
        (made(tmp_path / "late", authority, "node", "1", old), agent, r"is not trusted .*expired"),
        (
            node,
            made(tmp_path / "mine", authority, life=old),
            r"certificate of agent/a1 in .*mine has expired",
        ),
    ]
    stranger = made(tmp_path / "stranger", foreign)
    (tmp_path / "stranger" / "trusted.pem").write_bytes(authority.pem)
    cases.append((node, stranger, "certificate"))

    @guest
    async def run():
        for server, client, why in cases:
            async with served(access=Access(server, Tls.ALLOW)) as here:
                connector = Http2Connector(Access(client, Tls.ALLOW))
                connection = await connector.connect(here.endpoint)
                with pytest.raises(NotTrusted, match=why):
                    await connection.get([b"key"], at=None, consistency=LOCAL)
                await connector.aclose()

    run()


def test_client_falls_back_to_plaintext_unless_tls_is_required(tmp_path):
    agent = made(tmp_path / "agent", Authority.new(CLUSTER))

    @guest
    async def run():
        async with served(transport=GRPCIO) as here:
            for endpoint in (here.endpoint, here.direct_endpoint):  # grpcio's server, then the built-in one
                for tls in (Tls.ALLOW, Tls.LOCAL):
                    connector = Http2Connector(Access(agent, tls))
                    connection = await connector.connect(endpoint)
                    assert isinstance((await connection.submit(batch(A_PUT)))[0], int)
                    with pytest.raises(LeaseNotFound):
                        await connection.lease_keep_alive(8)
                    async with connection.tail(0, []) as messages:
                        async for message in messages:
                            assert message.first == 1
                            break
                    await connector.aclose()
                connector = Http2Connector(Access(agent, Tls.REQUIRE))
                connection = await connector.connect(endpoint)
                with pytest.raises(NotTrusted, match=r"has no TLS.*--tls allow"):
                    await connection.status()
                await connector.aclose()

    run()


def test_client_does_not_fall_back_to_plaintext_if_the_server_hangs_up_during_the_handshake(tmp_path):
    access = Access(made(tmp_path / "agent", Authority.new(CLUSTER)), Tls.ALLOW)
    calls = []

    async def hang_up(stream):
        calls.append(await stream.receive_some(1))
        await stream.aclose()

    @guest
    async def run():
        async with tcp_server(hang_up) as endpoint:
            connector = Http2Connector(access)
            connection = await connector.connect(endpoint)
            with pytest.raises(NotSent, match="closed the connection"):
                await connection.status()
            with pytest.raises(NotSent, match="closed the connection"):
                await trio.to_thread.run_sync(ask, endpoint, STATUS, pb.StatusRequest(), (), 5.0, access)
            await connector.aclose()
            assert calls == [b"\x16"] * 2

    run()
