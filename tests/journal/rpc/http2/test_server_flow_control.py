"""The built-in HTTP/2 server, frame by frame: flow control, and clients that do not read."""

import socket
from collections.abc import Callable
from typing import Any

import pytest
import trio

from journal.rpc import methods
from journal.rpc.http2 import frames
from journal.rpc.http2 import server as server_module
from journal.rpc.http2.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PADDED,
    PING,
    SETTINGS,
    WINDOW_UPDATE,
    Code,
    frame,
)
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server import dispatch as dispatch_module
from journal.rpc.server.edge import EdgeLimits
from tests.journal.rpc.harness import Counted, guest, served
from tests.support.journal.dispatcher import is_idle, other_connections
from tests.support.journal.http2_client import (
    A_TAIL,
    GET_REQUEST,
    VALUE,
    call,
    client_of,
    head,
    message,
    more,
)
from tests.support.waiting import eventually


@guest
async def test_response_is_sent_in_parts_as_the_stream_window_opens() -> None:
    async with served() as here:
        await here.put(b"key", VALUE)
        small = frames.settings({frames.INITIAL_WINDOW_SIZE: 100})
        async with client_of(here, frames.PREFACE + small) as client:
            await client.send(call(1))
            assert (await client.frame())[0] == HEADERS
            assert len((await client.frame())[3]) == 100
            await client.send(more(1, 7))
            assert len((await client.frame())[3]) == 7
            await client.send(frames.settings({frames.INITIAL_WINDOW_SIZE: 120}))
            assert len((await client.frame())[3]) == 20
            await client.send(frames.settings({frames.INITIAL_WINDOW_SIZE: 0}), more(1, 121))
            assert len((await client.frame())[3]) == 1
            await client.send(call(3), more(3, 1 << 20))  # the first stream does not block another
            kind, _flags, stream, _payload = await client.frame()
            assert (kind, stream) == (HEADERS, 3)
            received = 128
            while received < 65_535:  # the connection's own window
                kind, _flags, stream, payload = await client.frame()
                assert (kind, stream) == (DATA, 3)
                received += len(payload)
                if len(payload) < frames.FRAME_BYTES_MAX:
                    break
            await client.send(more(0, 1 << 20), more(1, 1 << 20))
            ends: set[int] = set()
            while ends != {1, 3}:
                kind, flags, stream, payload = await client.frame()
                if kind == HEADERS and flags & END_STREAM:
                    ends.add(stream)


@guest
async def test_window_update_that_arrives_before_the_response_starts_is_honored() -> None:
    async with served() as here:
        await here.put(b"key", VALUE)
        no_window = frames.settings({frames.INITIAL_WINDOW_SIZE: 0})
        async with client_of(here, frames.PREFACE + no_window) as client:
            body = frame(DATA, END_STREAM, 1, GET_REQUEST)
            await client.send(frame(HEADERS, END_HEADERS, 1, head()), more(1, 1 << 20), body)
            assert await client.value(1) == VALUE


@guest
async def test_responses_fill_but_never_exceed_the_connection_window() -> None:
    async with served() as here:
        await here.put(b"key", VALUE)
        async with client_of(here) as client:
            await client.send(call(1), call(3))
            received = 0
            while received < 65_535:
                kind, _flags, _stream, payload = await client.frame()
                received += len(payload) if kind == DATA else 0
            await client.send(frame(PING, 0, 0, bytes(8)))
            kind, *_rest = await client.frame()
            assert (received, kind) == (65_535, PING)
            await client.send(more(0, 1 << 20))
            while True:
                kind, flags, stream, payload = await client.frame()
                received += len(payload) if kind == DATA else 0
                if kind == HEADERS and flags & END_STREAM and stream == 3:
                    break
            assert received > 2 * len(VALUE)


@guest
async def test_small_responses_also_consume_the_connection_window() -> None:
    async with served() as here:
        await here.put(b"key", VALUE[:10_000])
        async with client_of(here) as client:
            await client.send(*(call(stream) for stream in range(1, 41, 2)))
            received, ended = 0, 0
            while received < 65_535:
                kind, flags, _stream, payload = await client.frame()
                received += len(payload) if kind == DATA else 0
                ended += kind == HEADERS and bool(flags & END_STREAM)
            await client.send(frame(PING, 0, 0, bytes(8)))
            while (await client.frame())[0] != PING:  # skip the headers of blocked responses
                pass
            assert (received, ended) == (65_535, 6)
            await client.send(more(0, 1 << 20))
            while ended < 20:
                kind, flags, _stream, _payload = await client.frame()
                ended += kind == HEADERS and bool(flags & END_STREAM)


@pytest.mark.parametrize(
    "one_frame",
    [
        lambda _number: frames.settings({frames.INITIAL_WINDOW_SIZE: 0}),
        lambda _number: more(0, 1),
        lambda _number: more(1, 1),
        lambda number: frame(HEADERS, END_HEADERS, 2 * number + 101, head()),
    ],
    ids=["settings", "window", "stream window", "refused stream"],
)
def test_flood_of_small_frames_scans_blocked_responses_at_most_once(
    one_frame: Callable[[int], bytes],
) -> None:
    """A thousand responses may be blocked, and one read may hold tens of thousands of frames."""

    @guest
    async def run() -> None:
        async with served(edge=EdgeLimits(streams_per_connection_max=10)) as here:
            await here.put(b"key", VALUE)
            no_window = frames.settings({frames.INITIAL_WINDOW_SIZE: 0})
            async with client_of(here, frames.PREFACE + no_window) as client:
                await client.send(*(call(stream) for stream in range(1, 21, 2)))
                for _ in range(10):
                    assert (await client.frame())[0] == HEADERS
                (connection,) = other_connections(here)
                calls = connection._calls = Counted(connection._calls)
                unsent = connection._unsent = Counted(connection._unsent)
                connection.data_received(b"".join(one_frame(number) for number in range(100)))
                assert len(unsent) == 10 and calls.walks + unsent.walks <= 1

    run()


@guest
async def test_incomplete_request_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatch_module, "REQUEST_S", 0.01)
    async with served() as here, client_of(here) as client:
        await client.send(A_TAIL, frame(HEADERS, END_HEADERS, 3, head()), frame(DATA, 0, 3, GET_REQUEST[:7]))
        status = {}
        while "grpc-status" not in status:
            kind, _flags, stream, payload = await client.frame()
            status = client.headers(payload) if kind == HEADERS else {}
        assert (stream, status["grpc-status"]) == (3, "4")
        (connection,) = other_connections(here)
        assert list(connection._calls) == [1]


@guest
async def test_connection_window_is_replenished_as_requests_are_read() -> None:
    """Otherwise a connection would stall after one window's worth of bytes."""
    async with served() as here, client_of(here) as client:
        value = bytes(500_000)
        put = pb.Mutation(put=pb.Put(key=b"k", value=value))
        request = pb.SubmitRequest(batch=pb.Batch(offers=[pb.Offer(mutations=[put])]))
        body = message(request.SerializeToString())
        parts = [body[at : at + frames.FRAME_BYTES_MAX] for at in range(0, len(body), frames.FRAME_BYTES_MAX)]
        granted = sent = 0
        for stream in range(1, 81, 2):
            await client.send(
                frame(HEADERS, END_HEADERS, stream, head(methods.SUBMIT_ONCE.path)),
                *(frame(DATA, 0, stream, part) for part in parts),
                frame(DATA, END_STREAM, stream),
            )
            sent += len(body)
            ended = False
            while not ended:
                kind, flags, frame_stream, payload = await client.frame(but=(SETTINGS,))
                if kind == WINDOW_UPDATE and not frame_stream:
                    granted += int.from_bytes(payload, "big")
                ended = kind == HEADERS and bool(flags & END_STREAM)
        window = 65_535 + granted - sent
        assert server_module.RECEIVE_WINDOW_BYTES // 2 <= window <= server_module.RECEIVE_WINDOW_BYTES


@guest
async def test_padding_is_credited_back_to_the_stream_window() -> None:
    """The window equals the request size limit, so a client that pads could otherwise block forever."""
    async with served() as here, client_of(here) as client:
        await client.send(
            frame(HEADERS, END_HEADERS, 1, head()),
            *(frame(DATA, PADDED, 1, b"\xff" + one + bytes(255)) for one in (GET_REQUEST[:3], b"")),
        )
        opened = 0
        while opened < 2 * 256:
            kind, _flags, stream, payload = await client.frame(but=(SETTINGS,))
            assert kind == WINDOW_UPDATE
            opened += int.from_bytes(payload, "big") * (stream == 1)
        assert opened == 2 * 256
        await client.send(frame(DATA, PADDED | END_STREAM, 1, b"\x01" + GET_REQUEST[3:] + bytes(1)))
        assert (await client.reply(1))[1] == "0"


@guest
async def test_reset_frees_a_response_blocked_by_flow_control() -> None:
    async with served() as here:
        await here.put(b"key", VALUE)
        no_window = frames.settings({frames.INITIAL_WINDOW_SIZE: 0})
        async with client_of(here, frames.PREFACE + no_window) as client:
            await client.send(call(1))
            assert (await client.frame())[0] == HEADERS
            (connection,) = other_connections(here)
            assert connection.unread_bytes >= len(VALUE)
            await client.send(frames.reset(1, Code.CANCEL), more(1, 100), frame(PING, 0, 0, bytes(8)))
            assert (await client.frame())[0] == PING
            assert connection.unread_bytes == 0


@guest
async def test_stream_ended_while_its_message_is_blocked_sends_the_message_before_the_trailers() -> None:
    no_window = frames.settings({frames.INITIAL_WINDOW_SIZE: 0})
    async with served() as here, client_of(here, frames.PREFACE + no_window) as client:
        await client.send(frame(HEADERS, END_HEADERS, 1, head()), frame(PING, 0, 0, bytes(8)))
        assert (await client.frame())[0] == PING
        (connection,) = other_connections(here)
        open_call = connection._calls[1]
        assert not open_call.send(b"last message")
        open_call.end()
        await client.send(more(1, 100))
        assert await client.reply(1) == (b"last message", "0")
        assert connection.stream_bytes == connection.unread_bytes == 0


@guest
async def test_client_whose_unread_responses_exceed_the_limit_is_disconnected() -> None:
    async with served(edge=EdgeLimits(direct_unread_bytes_max=1_000_000)) as here:
        await here.put(b"key", VALUE)
        wide = frames.settings({frames.INITIAL_WINDOW_SIZE: 1 << 30}) + more(0, 1 << 30)
        async with client_of(here, frames.PREFACE + wide) as client:
            await eventually(lambda: other_connections(here))
            (connection,) = other_connections(here)
            # The kernel's default buffer can take 4 MB of these 5 MB, which leaves less than the limit.
            server_socket = connection._transport.get_extra_info("socket")
            server_socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65_536)
            await client.send(*(call(stream) for stream in range(1, 201, 2)))
            await eventually(lambda: here.node.counters.limits_hit["direct_unread_bytes_max"] == 1)
            await eventually(lambda: not other_connections(here))
        await eventually(lambda: is_idle(here.server))
        async with client_of(here) as client:
            await client.send(call(1))
            assert await client.value(1) == VALUE


@guest
async def test_client_with_a_zero_window_is_disconnected_once_blocked_responses_exceed_the_limit() -> None:
    async with served(edge=EdgeLimits(direct_unread_bytes_max=1_000_000)) as here:
        await here.put(b"key", VALUE)
        no_window = frames.settings({frames.INITIAL_WINDOW_SIZE: 0})
        async with client_of(here, frames.PREFACE + no_window) as client:
            await client.send(*(call(stream) for stream in range(1, 61, 2)))
            with pytest.raises((EOFError, trio.BrokenResourceError)):
                while True:
                    assert (await client.frame())[0] == HEADERS
        assert here.node.counters.limits_hit["direct_unread_bytes_max"] == 1


@guest
async def test_server_stops_reading_requests_until_the_client_reads_its_responses() -> None:
    calls = 400
    async with served() as here:
        await here.put(b"key", VALUE)
        wide = frames.settings({frames.INITIAL_WINDOW_SIZE: 1 << 30}) + more(0, 1 << 30)
        async with client_of(here, frames.PREFACE + wide) as client, trio.open_nursery() as nursery:

            async def ask() -> None:
                for number in range(calls):
                    await client.send(call(2 * number + 1))

            nursery.start_soon(ask)
            await eventually(lambda: other_connections(here))
            (connection,) = other_connections(here)
            transport: Any = connection._transport
            await eventually(lambda: not transport.is_reading())
            ended = 0
            while ended < calls:
                kind, flags, _stream, _payload = await client.frame()
                ended += kind == HEADERS and bool(flags & END_STREAM)
            await eventually(lambda: is_idle(here.server) and not connection.unread_bytes)
