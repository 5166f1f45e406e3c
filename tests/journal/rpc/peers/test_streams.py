"""A stream between two peers: writing parcels (batches of Paxos messages), framing, and how it ends."""

import socket
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from journal.rpc import methods
from journal.rpc.call import Call
from journal.rpc.http2 import frames
from journal.rpc.http2 import server as connection_module
from journal.rpc.http2.client import headers_of
from journal.rpc.http2.frames import DATA, HEADERS, RST_STREAM, Code, frame
from journal.rpc.http2.on_asyncio import UNWRITTEN_BYTES
from journal.rpc.pb import paxos_pb2 as px
from journal.rpc.peers import outgoing, pings
from journal.rpc.peers.codec import pack_message
from journal.rpc.peers.outgoing import BuiltinStream
from journal.rpc.peers.send_queue import PARCEL_BYTES_MAX
from journal.rpc.server.edge import EdgeLimits
from journal.types import NodeId
from journal.util.transports import BUILTIN, GRPCIO
from tests.journal.rpc.harness import CLUSTER, Served, guest, on_both, served_fake
from tests.support.journal.dispatcher import connections_of, dispatcher_of, is_idle
from tests.support.journal.http2_client import Client, client_of, status_of
from tests.support.journal.peers import connected_pair, learn, peer, send
from tests.support.waiting import eventually

BEGIN = frames.PREFACE + frames.settings({})


@guest
async def test_builtin_stream_writes_each_batch_of_messages_before_send_returns(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pings, "PING_INTERVAL_S", 600.0)
    sent: list[bytes] = []
    real_send = BuiltinStream.send

    def note(stream: BuiltinStream, parcel: bytes) -> None:
        sent.append(parcel)
        real_send(stream, parcel)

    monkeypatch.setattr(BuiltinStream, "send", note)
    async with connected_pair() as (one, two):
        sent.clear()
        send(one.transport, 2, learn(1), learn(2))
        send(one.transport, 2, learn(3))
        assert len(sent) == 2, "each send() is one immediate write"
        await eventually(lambda: len(two.got) == 3)
        assert [envelope.message for envelope in two.got] == [learn(1), learn(2), learn(3)]


@guest
async def test_sender_reopens_its_stream_after_the_connection_is_lost() -> None:
    async with connected_pair() as (one, two):
        (connection,) = connections_of(two.server)
        connection.abort()
        await eventually(lambda: len(one.log.named("peer.connected")) == 2)
        assert "the connection was lost" in one.log.named("peer.lost")[0]["reason"]
        send(one.transport, 2, learn(7))
        await eventually(lambda: two.got)
        assert len(connections_of(two.server)) == 1


@guest
async def test_receiver_reports_a_closed_stream_and_delivers_nothing_more_from_it(
    both_transports: str,
) -> None:
    async with connected_pair() as (one, two):
        (incoming,) = two.transport._incoming.values()
        one.transport.set_peers({})
        await eventually(lambda: is_idle(two.server) and not two.transport._incoming)
        assert two.hung_up == [1]
        incoming._take_bytes(px.Parcel(envelopes=[pack_message(learn(1))]).SerializeToString())
        assert not two.got, "messages that arrive after the close are dropped"
        await eventually(lambda: not any(connection.calls_open for connection in connections_of(two.server)))
        if both_transports == BUILTIN:  # grpcio's server does not report that a connection has closed
            await eventually(lambda: not connections_of(two.server))


@on_both
@guest
async def test_stopping_node_ends_its_incoming_streams() -> None:
    async with connected_pair() as (one, two):
        await two.stop()
        await eventually(lambda: one.log.named("peer.lost"))
        await eventually(lambda: is_idle(two.server) and not two.transport._incoming)


@guest
async def test_under_backpressure_messages_queue_in_the_link_and_arrive_in_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pings, "PING_INTERVAL_S", 600.0)  # pings would also flush the queue
    async with peer(1, queue=64 << 20) as one, peer(2) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        (connection,) = connections_of(two.server)
        assert connection._transport is not None
        connection._transport.pause_reading()
        link = one.transport._links[NodeId(2)]
        assert isinstance(link._stream, BuiltinStream)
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
        assert not link.status().queue_bytes and len(one.log.named("peer.connected")) == 1


@guest
async def test_peer_messages_wait_for_the_flow_control_window_and_arrive_in_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pings, "PING_INTERVAL_S", 600.0)
    monkeypatch.setattr(connection_module, "RECEIVE_WINDOW_BYTES", 100_000)
    monkeypatch.setattr(connection_module.Connection, "receive_window_bytes", 100_000)
    async with peer(1, queue=64 << 20) as one, peer(2) as two:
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
@on_both
def test_malformed_peer_message_closes_the_stream_as_a_protocol_violation(garbage: bytes) -> None:
    @guest
    async def run() -> None:
        async with connected_pair() as (one, two):
            stream = one.transport._links[NodeId(2)]._stream
            assert stream is not None
            await eventually(lambda: stream.is_ready)  # a ping may be in flight
            stream.send(garbage)
            await eventually(lambda: two.server.edge.counters.requests_refused["ProtocolViolation"] == 1)
            await eventually(lambda: one.log.named("peer.lost") or one.log.named("peer.refused"))
            assert not two.log.named("rpc.bug") and not two.got

    run()


@on_both
@guest
async def test_exception_in_the_receive_callback_is_logged_and_closes_the_stream() -> None:
    async with connected_pair() as (one, two):

        def fail(_envelope: object) -> None:
            raise RuntimeError("planted")

        two.transport.start(fail, two.hung_up.append)
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.log.named("rpc.bug"))
        await eventually(lambda: one.log.named("peer.lost"))


# -- the built-in server, frame by frame --------------------------------------------------------------


def exchange(stream: int = 1) -> bytes:
    """Return the headers with which node 2 opens a stream to node 1."""
    metadata = [
        (methods.MD_PROTOCOL, methods.PEER_PROTOCOL),
        (methods.MD_CLUSTER, CLUSTER),
        (methods.MD_SENDER, "2"),
        (methods.MD_RECEIVER, "1"),
        (methods.MD_WINDOW, "32"),
    ]
    return frame(HEADERS, frames.END_HEADERS, stream, headers_of(methods.EXCHANGE.path, "h:1", metadata))


async def open_stream(here: Served, client: Client, stream: int = 1) -> list[px.Parcel]:
    """Open a stream as node 2, and return a list that collects the messages the server receives on it."""
    await client.send(exchange(stream))
    assert await status_of(client) == "none"
    parcels: list[px.Parcel] = []
    here.server._transport._incoming[NodeId(2)]._deliver = lambda _sender, parcel: parcels.append(parcel)
    return parcels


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
            delivered = await open_stream(here, client)
            await client.send(*(frame(DATA, 0, 1, cut) for cut in cuts))
            await eventually(lambda: len(delivered) == 2)
            assert delivered == [px.Parcel(ping=1)] * 2
            assert not dispatcher_of(here.server)._held_bytes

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
            await open_stream(here, client)
            await client.send(bad)
            assert await status_of(client) in ("8", "13")
            assert (await client.frame())[0] == RST_STREAM
            await eventually(lambda: is_idle(here.server))

    run()


@guest
async def test_peer_messages_arrive_even_if_clients_exhaust_the_request_buffer() -> None:
    few = EdgeLimits(direct_request_bytes_max=10)
    async with served_fake(edge=few) as (_node, here), client_of(here, BEGIN) as client:
        dispatcher_of(here.server)._held_bytes = 10
        delivered = await open_stream(here, client)
        await client.send(frame(DATA, 0, 1, FRAMED + FRAMED[:6]))
        await client.send(frame(DATA, 0, 1, FRAMED[6:]))
        await eventually(lambda: len(delivered) == 2)
        assert dispatcher_of(here.server)._held_bytes == 10


async def open_stream_to(here: Served, client: Client, receive: Callable[[Call, bytes], None]) -> None:
    """Open a peer's stream whose messages are passed to ``receive``."""

    async def serve(call: Call, _metadata: object) -> None:
        call.accept(partial(receive, call), lambda: None)

    dispatcher_of(here.server)._peers.serve = serve
    await client.send(exchange())
    assert await status_of(client) == "none"


@guest
async def test_stream_closed_by_its_handler_discards_the_remaining_messages() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        delivered: list[bytes] = []

        def take(call: Call, message: bytes) -> None:
            delivered.append(message)
            call.end()

        await open_stream_to(here, client, take)
        await client.send(frame(DATA, 0, 1, FRAMED + FRAMED + FRAMED[:7]))
        assert await status_of(client) == "0"
        assert delivered == [PARCEL]
        await eventually(lambda: is_idle(here.server))


@guest
async def test_stream_closed_before_any_response_still_sends_headers() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        dispatcher_of(here.server)._peers.serve = AsyncMock(side_effect=lambda call, _metadata: call.end())
        await client.send(exchange())
        assert client.headers((await client.frame())[3])[":status"] == "200"
        assert client.headers((await client.frame())[3]) == {"grpc-status": "0"}


@guest
async def test_reset_of_a_peers_stream_is_reported_as_a_hang_up() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        hung_up: list[NodeId] = []
        here.server._transport.start(lambda _envelope: None, hung_up.append)
        await open_stream(here, client)
        await client.send(frame(DATA, 0, 1, FRAMED), frames.reset(1, Code.CANCEL))
        await eventually(lambda: hung_up == [2] and is_idle(here.server))


@guest
async def test_frame_that_looks_like_a_whole_grpc_message_is_taken_as_the_rest_of_the_pending_one() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        delivered: list[bytes] = []
        await open_stream_to(here, client, lambda _call, message: delivered.append(message))
        await client.send(frame(DATA, 0, 1, frames.message_prefix(len(FRAMED))), frame(DATA, 0, 1, FRAMED))
        await eventually(lambda: delivered)
        assert delivered == [FRAMED]


@guest
async def test_server_sends_window_updates_as_it_reads_a_peers_stream() -> None:
    async with served_fake() as (_node, here), client_of(here, BEGIN) as client:
        await open_stream(here, client)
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
            delivered = await open_stream(here, client, stream)
            await client.send(ending)
            assert await status_of(client) == "0"
            assert len(delivered) == (stream == 1)
        await eventually(lambda: is_idle(here.server))


# -- over grpcio -------------------------------------------------------------------------------------


@guest
async def test_messages_sent_during_a_grpcio_write_are_batched_into_the_next_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pings, "PING_INTERVAL_S", 600.0)
    begun: list[bytes] = []
    write = outgoing.GrpcStream.send

    def note(stream: outgoing.GrpcStream, parcel: bytes) -> None:
        begun.append(parcel)
        write(stream, parcel)

    monkeypatch.setattr(outgoing.GrpcStream, "send", note)
    async with peer(1, transport=GRPCIO) as one, peer(2) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        await trio.testing.wait_all_tasks_blocked(0.05)
        begun.clear()
        send(one.transport, 2, learn(1), learn(2))
        assert len(begun) == 1, "each send() is one immediate write"
        send(one.transport, 2, learn(3))
        send(one.transport, 2, learn(4))
        assert len(begun) == 1, "one write at a time"
        await eventually(lambda: len(two.got) == 4)
        assert len(begun) == 2
