"""The built-in HTTP/2 server, frame by frame: errors that fail a call but keep its connection open."""

import pytest

from journal.rpc.http2 import frames
from journal.rpc.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, PING, RST_STREAM, Code, frame
from journal.rpc.server.edge import EdgeLimits
from tests.journal.rpc.harness import guest, served, served_fake
from tests.support.journal.dispatcher import is_idle, other_connections
from tests.support.journal.http2_client import GET_REQUEST, VALUE, call, client_of, head
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b"", "3"),
        (b"\0\0\0\0", "3"),
        (GET_REQUEST[:-1], "3"),
        (GET_REQUEST + b"\0", "3"),
        (GET_REQUEST + GET_REQUEST, "3"),
        (b"\1" + GET_REQUEST[1:], "13"),
    ],
    ids=["none", "part of a prefix", "too short", "too long", "two", "compressed"],
)
def test_body_that_is_not_exactly_one_message_fails_only_its_call(body: bytes, status: str) -> None:
    @guest
    async def run() -> None:
        async with served() as here, client_of(here) as client:
            await here.put(b"key", b"value")
            await client.send(call(1, body))
            assert await client.reply(1) == (b"", status)
            halves = (frame(DATA, 0, 3, body[:2]), frame(DATA, END_STREAM, 3, body[2:]))
            await client.send(frame(HEADERS, END_HEADERS, 3, head()), *halves)
            assert await client.reply(3) == (b"", status)
            await client.send(call(5))
            assert await client.value(5) == b"value"
            await eventually(lambda: is_idle(here.server))

    run()


@guest
async def test_unary_request_is_answered_as_soon_as_its_message_is_complete_without_end_stream() -> None:
    async with served() as here, client_of(here) as client:
        await here.put(b"key", b"value")
        for stream, parts in ((1, (GET_REQUEST,)), (3, (GET_REQUEST[:7], GET_REQUEST[7:]))):
            await client.send(
                frame(HEADERS, END_HEADERS, stream, head()),
                *(frame(DATA, 0, stream, part) for part in parts),
            )
            assert await client.value(stream) == b"value"
            assert await client.frame() == (RST_STREAM, 0, stream, bytes(4))
        await eventually(lambda: is_idle(here.server))


@guest
async def test_second_message_fails_a_unary_call_in_progress() -> None:
    """Otherwise a client that treated SubmitOnce as a stream would silently lose its second batch."""
    async with served_fake() as (node, here), client_of(here) as client:
        await client.send(frame(HEADERS, END_HEADERS, 1, head()), frame(DATA, 0, 1, GET_REQUEST))
        await eventually(lambda: node.reads)
        await client.send(frame(DATA, 0, 1, GET_REQUEST))
        assert await client.reply(1) == (b"", "13")
        await eventually(lambda: is_idle(here.server))


@guest
async def test_call_without_a_request_body_fails_with_invalid_argument() -> None:
    async with served() as here, client_of(here) as client:
        await client.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, head()))
        assert await client.reply(1) == (b"", "3")


@pytest.mark.parametrize(
    ("body", "status"),
    [(b"\0\x7f\xff\xff\xff" + bytes(100), "8"), (GET_REQUEST + b"\0", "3")],
    ids=["too large", "more than one"],
)
def test_oversized_or_extra_message_fails_the_call_before_the_request_ends(body: bytes, status: str) -> None:
    @guest
    async def run() -> None:
        async with served() as here, client_of(here) as client:
            await client.send(frame(HEADERS, END_HEADERS, 1, head()), frame(DATA, 0, 1, body))
            assert await client.reply(1) == (b"", status)
            assert await client.frame() == (RST_STREAM, 0, 1, bytes(4))
            await eventually(lambda: is_idle(here.server))

    run()


@pytest.mark.parametrize(
    ("block", "status"),
    [(head(method="GET"), "405"), (head(content_type="text/html"), "415")],
)
def test_non_grpc_request_gets_http_status_405_or_415(block: bytes, status: str) -> None:
    @guest
    async def run() -> None:
        async with served() as here, client_of(here) as client:
            await client.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, block))
            kind, flags, stream, payload = await client.frame()
            assert (kind, flags, stream) == (HEADERS, END_HEADERS | END_STREAM, 1)
            assert client.headers(payload) == {":status": status}
            await client.send(call(3, block=block))  # small and already in flight: too late for a reset
            assert client.headers((await client.frame())[3]) == {":status": status}
            assert (await client.frame())[:3] == (PING, 0, 0), "or curl 7.88 waits for ever"
            await client.send(frame(HEADERS, END_HEADERS, 5, block), frame(DATA, 0, 5, b"the first of much"))
            assert client.headers((await client.frame())[3]) == {":status": status}
            assert await client.frame() == (RST_STREAM, 0, 5, bytes(4))

    run()


@guest
async def test_rejected_streams_whose_body_has_not_arrived_are_reset_beyond_the_stream_limit() -> None:
    async with served(edge=EdgeLimits(streams_per_connection_max=2)) as here, client_of(here) as client:
        refused = [frame(HEADERS, END_HEADERS, stream, head("/no/method")) for stream in (1, 3, 5)]
        await client.send(*refused)
        kinds = [(await client.frame())[0] for _ in range(4)]
        assert sorted(kinds) == [HEADERS, HEADERS, HEADERS, RST_STREAM]
        (connection,) = other_connections(here)
        assert len(connection._refused) == 2


@guest
async def test_responses_blocked_by_flow_control_count_toward_the_stream_limit() -> None:
    async with served(edge=EdgeLimits(streams_per_connection_max=2)) as here:
        await here.put(b"key", VALUE)
        no_window = frames.settings({frames.INITIAL_WINDOW_SIZE: 0})
        async with client_of(here, frames.PREFACE + no_window) as client:
            await client.send(call(1), call(3))
            assert [(await client.frame())[0] for _ in range(2)] == [HEADERS, HEADERS]
            await client.send(call(5))
            assert await client.frame() == (RST_STREAM, 0, 5, Code.REFUSED_STREAM.to_bytes(4, "big"))


@guest
async def test_stream_over_the_connections_limit_is_reset_with_refused_stream() -> None:
    async with (
        served_fake(edge=EdgeLimits(streams_per_connection_max=2)) as (node, here),
        client_of(here) as client,
    ):
        await client.send(call(1), call(3), call(5))
        code = Code.REFUSED_STREAM.to_bytes(4, "big")
        assert await client.frame() == (RST_STREAM, 0, 5, code)
        assert len(node.reads) == 2


@guest
async def test_incomplete_requests_count_toward_the_call_limit() -> None:
    async with served(edge=EdgeLimits(direct_calls_max=2)) as here, client_of(here) as client:
        await client.send(*(frame(HEADERS, END_HEADERS, stream, head()) for stream in (1, 3, 5)))
        assert await client.reply(5) == (b"", "8")
        await client.send(frames.reset(1, Code.CANCEL), frame(HEADERS, END_HEADERS, 7, head()))
        await client.send(frame(PING, 0, 0, bytes(8)))
        assert (await client.frame())[0] == PING
