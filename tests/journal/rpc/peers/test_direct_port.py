"""Peers' use of the direct port: sending parcels, fallback to grpcio, and how the streams end."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Iterator
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from journal.errors import Unavailable
from journal.offers import Offer, Put
from journal.rpc import bridge, methods
from journal.rpc.http2 import frames
from journal.rpc.http2 import server as connection_module
from journal.rpc.http2.call import Call
from journal.rpc.http2.client import headers_of
from journal.rpc.http2.frames import DATA, HEADERS, RST_STREAM, Code, frame
from journal.rpc.http2.on_asyncio import UNWRITTEN_BYTES
from journal.rpc.pb import paxos_pb2 as px
from journal.rpc.peers import outgoing, pings
from journal.rpc.peers.codec import pack_message
from journal.rpc.peers.outgoing import DirectStream
from journal.rpc.peers.send_queue import PARCEL_BYTES_MAX
from journal.rpc.server.edge import EdgeLimits
from journal.types import NodeId
from tests.journal.rpc.harness import Served, guest, served_fake
from tests.support.journal.direct_peers import closed_port, pair, silent_port, status_of
from tests.support.journal.direct_port import at_direct_port, is_idle, listener_of
from tests.support.journal.http2_client import client_of
from tests.support.journal.peers import Peer, learn, peer, send
from tests.support.waiting import eventually

A_PUT = Offer(mutations=(Put(b"key", b"value"),))
BEGIN = frames.PREFACE + frames.settings({})


def ways(node: Peer) -> list[str]:
    return [entry["by"] for entry in node.log.named("peer.connected")]


@guest
async def test_parcels_are_written_to_the_direct_port_synchronously(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pings, "PING_INTERVAL_S", 600.0)
    sent: list[bytes] = []
    real_send = DirectStream.send

    def note(stream: DirectStream, parcel: bytes) -> None:
        sent.append(parcel)
        real_send(stream, parcel)

    monkeypatch.setattr(DirectStream, "send", note)
    async with pair() as (one, two):
        assert ways(one) == ["direct port"]
        sent.clear()
        send(one.transport, 2, learn(1), learn(2))
        send(one.transport, 2, learn(3))
        assert len(sent) == 2, "what is sent together goes together, and at once"
        await eventually(lambda: len(two.got) == 3)
        assert [envelope.message for envelope in two.got] == [learn(1), learn(2), learn(3)]


@guest
async def test_parcels_fall_back_to_grpcio_if_the_direct_port_is_closed() -> None:
    with closed_port() as port:
        async with peer(1) as one, peer(2) as two:
            two.server.edge.direct_port = port
            one.transport.set_peers({NodeId(2): two.endpoint})
            send(one.transport, 2, learn(1))
            await eventually(lambda: two.got)
            assert ways(one) == ["grpc"]
            assert [entry["port"] for entry in one.log.named("peer.direct_port_unreached")] == [str(port)]


@pytest.mark.parametrize("words", [b"", b"HTTP/1.1 400 Bad Request\r\n\r\n", frames.settings({})])
def test_parcels_fall_back_to_grpcio_if_the_direct_port_is_unresponsive(
    words: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outgoing, "OPEN_S", 0.1)

    @guest
    async def run() -> None:
        async with silent_port(words) as port, peer(1) as one, peer(2) as two:
            two.server.edge.direct_port = port
            one.transport.set_peers({NodeId(2): two.endpoint})
            send(one.transport, 2, learn(1))
            await eventually(lambda: two.got)
            assert ways(one) == ["grpc"]

    run()


@guest
async def test_losing_the_direct_stream_closes_the_grpcio_stream_and_both_reopen() -> None:
    async with pair() as (one, two):
        (connection,) = at_direct_port(two.server)
        connection.abort()
        await eventually(lambda: len(ways(one)) == 2)
        assert ways(one) == ["direct port"] * 2
        assert "the connection was lost" in one.log.named("peer.lost")[0]["reason"]
        send(one.transport, 2, learn(7))
        await eventually(lambda: two.got)
        assert len(at_direct_port(two.server)) == 1


@guest
async def test_closing_the_grpcio_stream_closes_the_direct_stream() -> None:
    async with pair() as (one, two):
        (incoming,) = two.transport._invited.values()
        one.transport.set_peers({})
        await eventually(lambda: is_idle(two.server) and not two.transport._invited)
        assert two.hung_up == [1]
        incoming._take_bytes(px.Parcel(envelopes=[pack_message(learn(1))]).SerializeToString())
        assert not two.got, "nothing is delivered that comes late"
        await eventually(lambda: not at_direct_port(two.server))


@guest
async def test_a_node_that_stops_ends_the_direct_stream_too() -> None:
    async with pair() as (one, two):
        await two.stop()
        await eventually(lambda: one.log.named("peer.lost"))
        assert is_idle(two.server) and not two.transport._invited


@guest
async def test_under_backpressure_messages_queue_in_the_link_and_arrive_in_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pings, "PING_INTERVAL_S", 600.0)  # pings would also flush the queue
    async with peer(1, queue=64 << 20) as one, peer(2, direct=True) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        (connection,) = at_direct_port(two.server)
        assert connection._transport is not None
        connection._transport.pause_reading()
        link = one.transport._links[NodeId(2)]
        assert isinstance(link._stream, DirectStream)
        transport: Any = link._stream._dialed._transport
        for side, option in ((transport, socket.SO_SNDBUF), (connection._transport, socket.SO_RCVBUF)):
            side.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, option, 16_384)
        sent = 0
        while link.status().queue_bytes < 1 << 20:
            send(one.transport, 2, *(learn(number) for number in range(sent, sent + 1_000)))
            sent += 1_000
        assert transport.get_write_buffer_size() <= UNWRITTEN_BYTES + PARCEL_BYTES_MAX
        connection._transport.resume_reading()
        await eventually(lambda: len(two.got) == sent)
        assert [envelope.message for envelope in two.got] == [learn(number) for number in range(sent)]
        assert not link.status().queue_bytes and len(ways(one)) == 1


@guest
async def test_parcels_wait_for_the_connections_window_and_arrive_in_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pings, "PING_INTERVAL_S", 600.0)
    monkeypatch.setattr(connection_module, "RECEIVE_WINDOW_BYTES", 100_000)
    monkeypatch.setattr(connection_module.Connection, "receive_window_bytes", 100_000)
    async with peer(1, queue=64 << 20) as one, peer(2, direct=True) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        stream = one.transport._links[NodeId(2)]._stream
        assert stream is not None
        for first in range(0, 20_000, 1_000):
            send(one.transport, 2, *(learn(number) for number in range(first, first + 1_000)))
        assert not stream.is_ready
        await eventually(lambda: len(two.got) == 20_000)
        assert [envelope.message for envelope in two.got] == [learn(number) for number in range(20_000)]


@pytest.mark.parametrize("garbage", [px.Parcel(part=b"\xff\xff\xff").SerializeToString(), b"\xff\xff\xff"])
def test_malformed_parcel_closes_the_stream(garbage: bytes) -> None:
    @guest
    async def run() -> None:
        async with pair() as (one, two):
            stream = one.transport._links[NodeId(2)]._stream
            assert stream is not None
            stream.send(garbage)
            await eventually(lambda: two.server.edge.counters.requests_refused["ProtocolViolation"] == 1)
            await eventually(lambda: one.log.named("peer.lost") or one.log.named("peer.refused"))
            assert not two.log.named("rpc.bug") and not two.got

    run()


@guest
async def test_exception_in_the_receive_callback_is_logged_and_closes_the_stream() -> None:
    async with pair() as (one, two):

        def fail(_envelope: object) -> None:
            raise RuntimeError("planted")

        two.transport.start(fail, two.hung_up.append)
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.log.named("rpc.bug"))
        await eventually(lambda: one.log.named("peer.lost"))


# -- invitations, frame by frame ---------------------------------------------------------------------


def exchange(invitation: str, stream: int = 1) -> bytes:
    metadata = [(methods.MD_INVITATION, invitation)]
    return frame(HEADERS, frames.END_HEADERS, stream, headers_of(methods.EXCHANGE.path, "h:1", metadata))


@guest
async def test_unknown_invitation_is_refused_immediately() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        await client.send(exchange("00" * 16))
        assert await status_of(client) == "5"
        await client.send(frame(DATA, 0, 1, b"a parcel"))
        kind, _flags, _stream, payload = await client.frame()
        assert (kind, payload) == (RST_STREAM, Code.NO_ERROR.to_bytes(4, "big"))
        await eventually(lambda: is_idle(here.server))


@guest
async def test_invitation_can_be_used_only_once() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        got: list[object] = []
        here.server._transport.start(got.append, lambda _node: None)
        with here.server._transport.incoming(NodeId(2)) as incoming:
            await client.send(exchange(incoming.invitation))
            assert await status_of(client) == "none"
            await client.send(exchange(incoming.invitation, 3))
            assert await status_of(client) == "6"
        # Closing the main port's stream closes the direct stream.
        while (received := await client.frame())[0] != HEADERS or received[2] != 1:
            pass
        assert client.headers(received[3]) == {"grpc-status": "0"}
        await client.send(exchange(incoming.invitation, 5))
        while (received := await client.frame())[2] != 5:
            pass
        assert client.headers(received[3])["grpc-status"] in "56"
        await eventually(lambda: is_idle(here.server))


@guest
async def test_invitation_of_a_closed_stream_is_refused() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        with here.server._transport.incoming(NodeId(2)) as incoming:
            pass
        here.server._transport._invited["late"] = incoming
        await client.send(exchange("late"))
        assert await status_of(client) == "6"
        await eventually(lambda: is_idle(here.server))


def _append(taken: list[px.Parcel], _sender: NodeId, parcel: px.Parcel) -> None:
    taken.append(parcel)


PARCEL = px.Parcel(ping=1).SerializeToString()
FRAMED = frames.message_prefix(len(PARCEL)) + PARCEL


@pytest.mark.parametrize(
    "cuts",
    [[FRAMED + FRAMED], [FRAMED[:1], FRAMED[1:7], FRAMED[7:] + FRAMED[:6], FRAMED[6:]], [FRAMED, FRAMED]],
)
def test_stream_messages_may_be_split_across_frames_in_any_way(cuts: list[bytes]) -> None:
    @guest
    async def run() -> None:
        async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
            with here.server._transport.incoming(NodeId(2)) as incoming:
                taken: list[px.Parcel] = []
                incoming._deliver = partial(_append, taken)
                await client.send(exchange(incoming.invitation))
                await client.send(*(frame(DATA, 0, 1, cut) for cut in cuts))
                await eventually(lambda: len(taken) == 2)
                assert taken == [px.Parcel(ping=1)] * 2
                assert not listener_of(here.server)._held_bytes

    run()


@pytest.mark.parametrize(
    "bad",
    [
        frame(DATA, 0, 1, b"\1" + FRAMED[1:]),
        frame(DATA, 0, 1, b"\0\xff\xff\xff\xff"),
        frame(DATA, 0, 1, b"\0\xff") + frame(DATA, 0, 1, b"\xff\xff\xff"),
    ],
    ids=["compressed", "too-large", "too-large-in-parts"],
)
def test_compressed_or_oversized_message_closes_the_stream(bad: bytes) -> None:
    @guest
    async def run() -> None:
        async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
            with here.server._transport.incoming(NodeId(2)) as incoming:
                await client.send(exchange(incoming.invitation), bad)
                assert await status_of(client) == "none"
                assert await status_of(client) in ("8", "13")
                assert (await client.frame())[0] == RST_STREAM
                await eventually(lambda: is_idle(here.server))

    run()


@guest
async def test_parcels_arrive_even_if_clients_exhaust_the_request_buffer() -> None:
    few = EdgeLimits(direct_request_bytes_max=10)
    async with served_fake(edge=few) as (_node, here), client_of(here, BEGIN) as client:
        listener_of(here.server)._held_bytes = 10
        with here.server._transport.incoming(NodeId(2)) as incoming:
            taken: list[px.Parcel] = []
            incoming._deliver = partial(_append, taken)
            await client.send(exchange(incoming.invitation), frame(DATA, 0, 1, FRAMED + FRAMED[:6]))
            await client.send(frame(DATA, 0, 1, FRAMED[6:]))
            await eventually(lambda: len(taken) == 2)
            assert listener_of(here.server)._held_bytes == 10


@contextlib.contextmanager
def taking(here: Served, take: Callable[[Call, bytes], None]) -> Iterator[str]:
    """Yield an invitation to a stream whose messages are passed to ``take``."""

    class Taking:
        def follow(self, call: Call) -> None:
            call.accept(partial(take, call), lambda: None)

    invited: Any = here.server._transport._invited
    invited["taking"] = Taking()
    yield "taking"
    del invited["taking"]


@guest
async def test_stream_closed_by_its_handler_discards_the_remaining_messages() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        taken: list[bytes] = []

        def take(call: Call, message: bytes) -> None:
            taken.append(message)
            call.end()

        with taking(here, take) as invitation:
            await client.send(exchange(invitation), frame(DATA, 0, 1, FRAMED + FRAMED + FRAMED[:7]))
            assert await status_of(client) == "none"
            assert await status_of(client) == "0"
            assert taken == [PARCEL]
            await eventually(lambda: is_idle(here.server))


@guest
async def test_stream_closed_before_any_response_still_sends_headers() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        invited: Any = here.server._transport._invited
        invited["ending"] = SimpleNamespace(follow=lambda call: call.end())
        await client.send(exchange("ending"))
        assert client.headers((await client.frame())[3])[":status"] == "200"
        assert client.headers((await client.frame())[3]) == {"grpc-status": "0"}


@guest
async def test_resetting_the_direct_stream_disconnects_the_peer() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        with here.server._transport.incoming(NodeId(2)) as incoming:
            await client.send(exchange(incoming.invitation), frame(DATA, 0, 1, FRAMED))
            assert await status_of(client) == "none"
            await client.send(frames.reset(1, Code.CANCEL))

            with pytest.raises(Unavailable, match="node 2 has closed its stream"):
                await bridge.host().run(incoming.receive_by, Mock(), ())


@guest
async def test_direct_stream_abandoned_before_use_leaves_the_grpcio_stream_open() -> None:
    """This happens if this node's loop stalled: the peer has fallen back to grpcio, which must stay open."""
    async with served_fake() as (_node, here):
        with here.server._transport.incoming(NodeId(2)) as incoming:
            taken: list[px.Parcel] = []
            incoming._deliver = partial(_append, taken)
            async with client_of(here, BEGIN) as client:
                await client.send(exchange(incoming.invitation))
                assert await status_of(client) == "none"
            await eventually(lambda: is_idle(here.server))
            incoming._take_bytes(px.Parcel(ping=1).SerializeToString())
            assert taken == [px.Parcel(ping=1)]


@guest
async def test_length_prefix_inside_a_message_is_not_parsed() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        taken: list[bytes] = []
        with taking(here, lambda _call, message: taken.append(message)) as invitation:
            await client.send(exchange(invitation))
            await client.send(
                frame(DATA, 0, 1, frames.message_prefix(len(FRAMED))), frame(DATA, 0, 1, FRAMED)
            )
            await eventually(lambda: taken)
            assert taken == [FRAMED]


@guest
async def test_a_streams_window_opens_as_it_is_read() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        with here.server._transport.incoming(NodeId(2)) as incoming:
            await client.send(exchange(incoming.invitation))
            newer = b"\xfa\x7f\xe8\x07" + bytes(1_000)  # an unknown protobuf field
            part = px.Parcel(ping=1).SerializeToString() + newer
            message = frames.message_prefix(len(part)) + part
            many = message * (frames.FRAME_BYTES_MAX // len(message))
            for _ in range(200):
                await client.send(frame(DATA, 0, 1, many))
            but = (frames.SETTINGS, HEADERS)
            while (received := await client.frame(but=but))[:3] != (frames.WINDOW_UPDATE, 0, 1):
                pass
            assert int.from_bytes(received[3], "big") > 1_000_000


@guest
async def test_a_client_may_end_a_stream_with_a_message_or_with_trailers() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        for stream, ending in (
            (1, frame(DATA, frames.END_STREAM, 1, FRAMED)),
            (
                3,
                frame(
                    HEADERS, frames.END_HEADERS | frames.END_STREAM, 3, frames.pack_headers([(b"x", b"y")])
                ),
            ),
        ):
            with here.server._transport.incoming(NodeId(2)) as incoming:
                taken: list[px.Parcel] = []
                incoming._deliver = partial(_append, taken)
                await client.send(exchange(incoming.invitation, stream), ending)
                assert await status_of(client) == "none"
                assert await status_of(client) == "0"
                assert len(taken) == (stream == 1)
        await eventually(lambda: is_idle(here.server))


# -- over grpcio -------------------------------------------------------------------------------------


@guest
async def test_messages_sent_during_a_write_are_batched_into_the_next_parcel(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pings, "PING_INTERVAL_S", 600.0)
    begun: list[bytes] = []
    write = outgoing.GrpcStream.send

    def note(stream: outgoing.GrpcStream, parcel: bytes) -> None:
        begun.append(parcel)
        write(stream, parcel)

    monkeypatch.setattr(outgoing.GrpcStream, "send", note)
    async with peer(1) as one, peer(2, direct=False) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        await trio.testing.wait_all_tasks_blocked(0.05)
        begun.clear()
        send(one.transport, 2, learn(1), learn(2))
        assert len(begun) == 1, "what is sent together goes together, and at once"
        send(one.transport, 2, learn(3))
        send(one.transport, 2, learn(4))
        assert len(begun) == 1, "one write at a time"
        await eventually(lambda: len(two.got) == 4)
        assert len(begun) == 2
