"""Peers with identities: mutual authentication, and the rolling migration from plaintext to TLS.

``test_transport`` checks that the transport's guarantees also hold over TLS.
"""

import asyncio
import errno
import socket
from contextlib import asynccontextmanager
from itertools import chain, repeat
from unittest.mock import DEFAULT, Mock

import grpc
import pytest

from journal.rpc import bridge, methods
from journal.rpc.channels import channel_options
from journal.rpc.peers import link
from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import Tls
from journal.types import NodeId
from journal.util.transports import BUILTIN
from tests.journal.rpc.harness import CLUSTER, guest, on_both
from tests.journal.rpc.secure import made
from tests.support.journal.dispatcher import is_idle
from tests.support.journal.peers import Peer, learn, send
from tests.support.waiting import eventually


@asynccontextmanager
async def nodes(*accesses):
    """Yield one node per identity, with no peers configured yet."""
    peers = [await Peer(number, access=access).start() for number, access in enumerate(accesses, 1)]
    try:
        yield peers
    finally:
        for node in peers:
            await node.stop()


def connect_all(*peers):
    for number, node in enumerate(peers, 1):
        node.transport.set_peers(
            {NodeId(other): there.endpoint for other, there in enumerate(peers, 1) if other != number}
        )


def opened_streams(node):
    """Return "TLS" or "plaintext" for each stream that a node has opened."""
    return ["TLS" if entry["tls"] else "plaintext" for entry in node.log.named("peer.connected")]


@pytest.fixture
def authority():
    return Authority.new(CLUSTER)


def test_peers_fall_back_to_plaintext_unless_tls_is_required(tmp_path, authority, monkeypatch):
    monkeypatch.setattr(link, "_REFUSED_RETRY_S", 0.05)

    def access(number, tls):
        return Access(made(tmp_path / str(number), authority, "node", str(number)), tls)

    @guest
    async def run():
        async with nodes(None, access(2, Tls.ALLOW), access(3, Tls.LOCAL), access(4, Tls.REQUIRE)) as peers:
            connect_all(*peers)
            one, two, three, four = peers
            for node in (one, two, three):
                await eventually(lambda node=node: len(opened_streams(node)) == (2 if node is one else 3))
            await eventually(lambda: len(opened_streams(four)) == 2)
            await eventually(lambda: one.log.named("peer.refused") and four.log.named("peer.refused"))
            assert opened_streams(one) == ["plaintext"] * 2
            assert sorted(opened_streams(two)) == sorted(opened_streams(three)) == ["TLS", "TLS", "plaintext"]
            assert opened_streams(four) == ["TLS", "TLS"]
            (refused,) = one.log.named("peer.refused")
            assert "accepts TLS only (--tls require)" in refused["reason"]
            (refused,) = four.log.named("peer.refused")
            assert "has no TLS, which --tls require refuses" in refused["reason"]
            for sender in (one, two, three):
                for to in (1, 2, 3):
                    send(sender.transport, to, learn(to))
            for node in (one, two, three):
                await eventually(lambda node=node: len(node.got) == 2)

            # The first node restarts with an identity at the same address; the others need no change.
            port = one.server.port
            await one.stop()
            peers[0] = one = Peer(1, f"127.0.0.1:{port}", access=access(1, Tls.REQUIRE))
            await one.start()
            connect_all(*peers)
            for node in peers:
                await eventually(
                    lambda links=node.transport.links: all(to.connected for to in links().values())
                )
            assert set(opened_streams(one)) == {"TLS"}
            await eventually(lambda: not (two.server.plain_callers or three.server.plain_callers))

    run()


@guest
async def test_dialling_a_peer_raises_no_unexpected_error_if_getpeername_fails_after_a_reset(
    tmp_path, authority, monkeypatch
):
    monkeypatch.setattr(socket.socket, "getpeername", Mock(side_effect=OSError(errno.ENOTCONN, "reset")))
    async with nodes(None, Access(made(tmp_path, authority, "node", "2"), Tls.REQUIRE)) as (one, two):
        two.transport.set_peers({NodeId(1): one.endpoint})
        await eventually(lambda: two.log.named("peer.refused") or two.log.named("peer.failed"))
        assert not two.log.named("peer.failed")


@on_both
@guest
async def test_a_peer_is_dialled_again_after_an_unexpected_error(monkeypatch):
    outcomes = chain([TypeError("a bug")] * 2, repeat(DEFAULT))
    monkeypatch.setattr(link, "call_peer", Mock(wraps=link.call_peer, side_effect=outcomes))
    async with nodes(None, None) as (one, two):
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: opened_streams(one))
        assert len(one.log.named("peer.failed")) == 1


def test_wrong_certificate_cannot_impersonate_a_node(tmp_path, authority, both_transports):
    """Both ends of a stream refuse an agent's certificate, another node's, and one from another CA."""
    first = Access(made(tmp_path / "1", authority, "node", "1"), Tls.REQUIRE)
    distrusting = ("node/1", "node/2") if both_transports == BUILTIN else ("this client",) * 2
    impostors = {
        "agent/2": made(tmp_path / "agent", authority, "agent", "2"),
        "node/3": made(tmp_path / "3", authority, "node", "3"),
        "foreign": made(tmp_path / "foreign", Authority.new(CLUSTER), "node", "2"),
    }

    @guest
    async def run():
        for name, credentials in impostors.items():
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(link, "_REFUSED_RETRY_S", 0.01)
                async with nodes(first, Access(credentials, Tls.REQUIRE)) as (one, two):
                    connect_all(one, two)
                    send(one.transport, 2, learn(1))
                    two.transport.send([])
                    await eventually(lambda: one.log.named("peer.refused") and two.log.named("peer.refused"))
                    (here,), (there,) = one.log.named("peer.refused"), two.log.named("peer.refused")
                    expected = {
                        "agent/2": ("its certificate has another role", "agent/2 may not act as node 2"),
                        "node/3": ("node/3, expected node 2", "node/3 may not act as node 2"),
                        "foreign": [f"is not trusted by {name}" for name in distrusting],
                    }[name]
                    assert expected[0] in here["reason"] and expected[1] in there["reason"]
                    assert not (one.got or two.got or opened_streams(one) or opened_streams(two))

    run()


@on_both
def test_peer_that_sends_before_its_stream_is_accepted_is_refused():
    metadata = (
        (methods.MD_PROTOCOL, methods.PEER_PROTOCOL),
        (methods.MD_CLUSTER, CLUSTER),
        (methods.MD_SENDER, "2"),
        (methods.MD_RECEIVER, "1"),
        (methods.MD_WINDOW, "32"),
    )

    @guest
    async def run():
        async with nodes(None) as (one,):

            async def hurry():
                one.transport.admit = lambda *_who: asyncio.get_running_loop().create_future()
                async with grpc.aio.insecure_channel(one.endpoint, options=channel_options()) as plain:
                    for leaves in (False, True):
                        call = plain.stream_stream(methods.EXCHANGE.path)(metadata=metadata)
                        if leaves:
                            await call.done_writing()
                            assert await call.code() is grpc.StatusCode.OK
                        else:
                            await call.write(b"")
                            assert "must wait until its stream is accepted" in await call.details()

            await bridge.host().run(hurry)
            await eventually(lambda: is_idle(one.server))
            assert not one.log.named("rpc.bug")

    run()
