"""Clients with an identity: their calls, and what they learn where one side does not trust the other."""

from __future__ import annotations

from datetime import timedelta

import pytest
import trio

from journal.connection import LINEARIZABLE, LOCAL, NotSent, NotTrusted
from journal.errors import LeaseNotFound
from journal.offers import LeaseGrant, Offer, Put
from journal.rpc.client.ask import ask
from journal.rpc.client.secure import SecureConnector
from journal.rpc.methods import STATUS
from journal.rpc.pb import journal_pb2 as pb
from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import Tls
from tests.journal.rpc.harness import CLUSTER, batch, guest, served
from tests.journal.rpc.secure import made
from tests.support.journal.tcp import tcp_server

A_PUT = Offer(mutations=(Put(b"key", b"value"),))


def test_every_call_goes_by_tls(tmp_path):
    authority = Authority.new(CLUSTER)
    node = made(tmp_path / "node", authority, "node", "1")
    agent = made(tmp_path / "agent", authority)

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            connector = SecureConnector(Access(agent, Tls.REQUIRE))
            there = await connector.connect(here.endpoint)
            assert await there.submit(batch(A_PUT)) == [1]
            reply = await there.get([b"key"], at=None, consistency=LINEARIZABLE)
            assert reply.records[0].value == b"value"
            big = Offer(tuple(Put(b"big/%03d" % n, b"x" * 10_000) for n in range(90)))
            assert await there.submit(batch(big)) == [2]
            page = await there.scan(b"big/", b"big0", at=None, consistency=LOCAL, limit_keys=1_000)
            assert len(page.items) == 90
            assert await there.submit(batch(Offer((LeaseGrant(7, 5_000),)))) == [3]
            assert await there.lease_keep_alive(7) == 5_000
            with pytest.raises(LeaseNotFound):
                await there.lease_keep_alive(8)
            assert (await there.status()).cluster == CLUSTER
            async with there.tail(0, []) as messages:
                async for message in messages:
                    if message.last == 3:
                        break
            await connector.aclose()
            with pytest.raises(NotSent, match="closed"):
                await there.status()

    run()


def test_who_is_not_trusted_learns_why_and_is_not_asked_to_try_again(tmp_path):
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
                connector = SecureConnector(Access(client, Tls.ALLOW))
                there = await connector.connect(here.endpoint)
                with pytest.raises(NotTrusted, match=why):
                    await there.get([b"key"], at=None, consistency=LOCAL)
                await connector.aclose()

    run()


def test_a_node_that_speaks_plain_only_is_spoken_to_where_that_is_allowed(tmp_path):
    agent = made(tmp_path / "agent", Authority.new(CLUSTER))

    @guest
    async def run():
        async with served() as here:
            # gRPC's own server, and the project's: both are what nodes of an earlier version have.
            for endpoint in (here.endpoint, f"127.0.0.1:{here.server.direct_port}"):
                for tls in (Tls.ALLOW, Tls.LOCAL):
                    connector = SecureConnector(Access(agent, tls))
                    there = await connector.connect(endpoint)
                    assert isinstance((await there.submit(batch(A_PUT)))[0], int)
                    with pytest.raises(LeaseNotFound):
                        await there.lease_keep_alive(8)
                    async with there.tail(0, []) as messages:
                        async for message in messages:
                            assert message.first == 1
                            break
                    await connector.aclose()
                connector = SecureConnector(Access(agent, Tls.REQUIRE))
                there = await connector.connect(endpoint)
                with pytest.raises(NotTrusted, match=r"has no TLS.*--tls allow"):
                    await there.status()
                await connector.aclose()

    run()


def test_a_node_that_only_hangs_up_is_not_spoken_to_plain(tmp_path):
    access = Access(made(tmp_path / "agent", Authority.new(CLUSTER)), Tls.ALLOW)
    calls = []

    async def hang_up(stream):
        calls.append(await stream.receive_some(1))
        await stream.aclose()

    @guest
    async def run():
        async with tcp_server(hang_up) as endpoint:
            connector = SecureConnector(access)
            there = await connector.connect(endpoint)
            with pytest.raises(NotSent, match="closed the connection"):
                await there.status()
            with pytest.raises(NotSent, match="closed the connection"):
                await trio.to_thread.run_sync(ask, endpoint, STATUS, pb.StatusRequest(), (), 5.0, access)
            await connector.aclose()
            assert calls == [b"\x16"] * 2

    run()
