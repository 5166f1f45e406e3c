"""The built-in HTTP/2 server, frame by frame: errors that close the connection."""

import random

import pytest
import trio

from journal.rpc.http2 import frames
from journal.rpc.http2 import server as server_module
from journal.rpc.http2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PADDED,
    PING,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    WITH_PRIORITY,
    Code,
    frame,
)
from tests.journal.rpc.harness import guest, served
from tests.support.journal.dispatcher import is_idle, other_connections
from tests.support.journal.http2_client import A_TAIL, BEGIN, GET_REQUEST, call, client_of, head, more
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (frame(DATA, END_STREAM, 1, b"x"), Code.PROTOCOL_ERROR),
        (frame(HEADERS, END_HEADERS, 2, head()), Code.PROTOCOL_ERROR),
        (frame(HEADERS, END_HEADERS, 0, head()), Code.PROTOCOL_ERROR),
        (frame(HEADERS, END_HEADERS, 1, head()) * 2, Code.PROTOCOL_ERROR),
        (A_TAIL + frame(DATA, END_STREAM, 1, GET_REQUEST), Code.STREAM_CLOSED),
        (A_TAIL + frame(HEADERS, END_HEADERS | END_STREAM, 1, head()), Code.PROTOCOL_ERROR),
        (frame(HEADERS, END_HEADERS, 1, b"\x80"), Code.COMPRESSION_ERROR),
        (frame(HEADERS, PADDED | END_HEADERS, 1, b"\x09123"), Code.PROTOCOL_ERROR),
        (frame(HEADERS, PADDED | END_HEADERS, 1), Code.PROTOCOL_ERROR),
        (frame(HEADERS, WITH_PRIORITY | END_HEADERS, 1, b"1234"), Code.FRAME_SIZE_ERROR),
        (frame(HEADERS, 0, 1, head()) + frame(PING, 0, 0, bytes(8)), Code.PROTOCOL_ERROR),
        (frame(HEADERS, 0, 1, head()) + frame(CONTINUATION, 0, 3), Code.PROTOCOL_ERROR),
        (
            frame(HEADERS, 0, 1, bytes(9_000)) + frame(CONTINUATION, 0, 1, bytes(9_000)),
            Code.ENHANCE_YOUR_CALM,
        ),
        (frame(CONTINUATION, END_HEADERS, 1, head()), Code.PROTOCOL_ERROR),
        (frame(PUSH_PROMISE, END_HEADERS, 1, head()), Code.PROTOCOL_ERROR),
        (frame(PING, 0, 0, bytes(7)), Code.FRAME_SIZE_ERROR),
        (frame(SETTINGS, 0, 0, bytes(5)), Code.FRAME_SIZE_ERROR),
        (frame(SETTINGS, 0, 1), Code.PROTOCOL_ERROR),
        (frame(SETTINGS, ACK, 0, bytes(6)), Code.FRAME_SIZE_ERROR),
        (frame(PING, 0, 1, bytes(8)), Code.PROTOCOL_ERROR),
        (frame(GOAWAY, 0, 1, bytes(8)), Code.PROTOCOL_ERROR),
        (frame(GOAWAY, 0, 0, bytes(7)), Code.FRAME_SIZE_ERROR),
        (frames.settings({frames.MAX_FRAME_SIZE: 16_383}), Code.PROTOCOL_ERROR),
        (frames.settings({frames.MAX_FRAME_SIZE: 1 << 24}), Code.PROTOCOL_ERROR),
        (frames.settings({frames.ENABLE_PUSH: 2}), Code.PROTOCOL_ERROR),
        (frames.settings({frames.INITIAL_WINDOW_SIZE: 1 << 31}), Code.FLOW_CONTROL_ERROR),
        (more(0, 0), Code.PROTOCOL_ERROR),
        (more(1, 1), Code.PROTOCOL_ERROR),
        (more(0, frames.WINDOW_MAX), Code.FLOW_CONTROL_ERROR),
        (frame(WINDOW_UPDATE, 0, 0, bytes(3)), Code.FRAME_SIZE_ERROR),
        (frame(RST_STREAM, 0, 1, bytes(4)), Code.PROTOCOL_ERROR),
        (frame(RST_STREAM, 0, 1, bytes(3)), Code.FRAME_SIZE_ERROR),
        (b"\x00\x40\x01\x00\x00\x00\x00\x00\x01", Code.FRAME_SIZE_ERROR),
    ],
)
def test_protocol_violation_closes_the_connection(sent: bytes, code: Code) -> None:
    @guest
    async def run() -> None:
        async with served() as here, client_of(here) as client:
            await client.send(sent)
            assert await client.hung_up() is code
            await eventually(lambda: not other_connections(here))
            await eventually(lambda: is_idle(here.server))

    run()


@pytest.mark.parametrize(
    "begin",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        frames.PREFACE + call(1),
        frames.PREFACE + frame(SETTINGS, ACK, 0),
        frames.PREFACE[:-1] + b"x",
    ],
)
def test_invalid_preface_closes_the_connection(begin: bytes) -> None:
    @guest
    async def run() -> None:
        async with served() as here, client_of(here, begin) as client:
            assert await client.hung_up() is Code.PROTOCOL_ERROR

    run()


@guest
async def test_second_goaway_does_not_claim_a_stream_that_the_first_declared_unserved() -> None:
    """The client may have retried that call elsewhere (RFC 9113, 6.8)."""
    async with served() as here, client_of(here) as client:
        await client.send(frame(PING, 0, 0, bytes(8)))
        assert (await client.frame())[0] == PING
        (connection,) = other_connections(here)
        connection.leave("reconnect")
        await client.send(call(1), frame(PING, 0, 0, b"short"))
        for code in (Code.NO_ERROR, Code.FRAME_SIZE_ERROR):
            kind, _flags, _stream, payload = await client.frame()
            assert (kind, payload[:8]) == (GOAWAY, bytes(4) + code.to_bytes(4, "big"))


@guest
async def test_client_that_sends_no_settings_is_disconnected() -> None:
    before, server_module.PREFACE_S = server_module.PREFACE_S, 0.01
    try:
        async with served() as here, client_of(here, frames.PREFACE) as client:
            with pytest.raises((EOFError, trio.BrokenResourceError)):
                await client.frame()
    finally:
        server_module.PREFACE_S = before


@guest
async def test_preface_timeout_is_cancelled_once_the_clients_settings_arrive() -> None:
    async with served() as here, client_of(here) as client:
        await client.send(frame(PING, 0, 0, bytes(8)))
        assert (await client.frame())[0] == PING
        (connection,) = other_connections(here)
        assert connection._timer is None, "an idle connection stays open"


@guest
async def test_connections_that_send_corrupted_frames_do_not_affect_other_clients() -> None:
    """Fuzz 300 sessions by changing, deleting or duplicating bytes; a valid client is still served."""
    rng = random.Random(11)
    async with served() as here:
        await here.put(b"key", b"value")
        block = head()
        whole = b"".join(
            (
                frame(HEADERS, PADDED, 1, b"\x02" + block[:5] + bytes(2)),
                frame(CONTINUATION, END_HEADERS, 1, block[5:]),
                frame(DATA, PADDED, 1, b"\x01" + GET_REQUEST[:4] + bytes(1)),
                frame(DATA, END_STREAM, 1, GET_REQUEST[4:]),
                frames.settings({frames.INITIAL_WINDOW_SIZE: 3}),
                call(3),
                more(3, 2),
                frames.reset(3, Code.CANCEL),
                call(5),
            )
        )
        for _ in range(300):
            data = bytearray(whole)
            for _ in range(rng.randrange(1, 4)):
                start, end = sorted(rng.randrange(len(data)) for _ in range(2))
                kind = rng.randrange(4)
                if kind == 0:
                    data[start] = rng.randrange(256)
                elif kind == 1:
                    del data[start : start + rng.randrange(20)]
                elif kind == 2:
                    data[start:start] = data[start:end]
                else:
                    data[start:end] = rng.randbytes(end - start)
            async with client_of(here, BEGIN + bytes(data)):
                pass
        await eventually(lambda: not other_connections(here))
        await eventually(lambda: is_idle(here.server))
        assert here.log.named("rpc.bug") == []
        async with client_of(here) as client:
            await client.send(call(1))
            assert await client.value(1) == b"value"
