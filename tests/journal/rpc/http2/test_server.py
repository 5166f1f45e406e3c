"""The built-in HTTP/2 server, frame by frame: valid client input."""

from journal.rpc import methods
from journal.rpc.http2 import frames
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
    PRIORITY,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    WITH_PRIORITY,
    frame,
    pack_headers,
)
from journal.rpc.server.edge import EdgeLimits
from tests.journal.rpc.harness import guest, served
from tests.support.journal.dispatcher import is_idle
from tests.support.journal.http2_client import BEGIN, GET_REQUEST, call, client_of, head
from tests.support.waiting import eventually


@guest
async def test_server_sends_its_settings_first_and_then_acknowledges_the_clients() -> None:
    async with served() as here, client_of(here) as client:
        kind, flags, stream, payload = await client.frame(but=())
        assert (kind, flags, stream) == (SETTINGS, 0, 0)
        settings = dict(frames.unpack_settings(payload))
        limits = here.node.config.limits
        assert settings[frames.INITIAL_WINDOW_SIZE] > limits.batch_bytes_max
        assert settings[frames.MAX_CONCURRENT_STREAMS] == EdgeLimits().streams_per_connection_max
        assert (await client.frame(but=()))[0] == WINDOW_UPDATE
        assert await client.frame(but=()) == (SETTINGS, ACK, 0, b"")


@guest
async def test_request_that_arrives_one_byte_at_a_time_is_served() -> None:
    async with served() as here, client_of(here, BEGIN[:1]) as client:
        await here.put(b"key", b"value")
        for byte in BEGIN[1:] + call(1):
            await client.send(bytes([byte]))
        assert await client.value(1) == b"value"


@guest
async def test_request_may_use_any_valid_http2_framing() -> None:
    """Padding, priority, CONTINUATION, a message split across frames, and frames that are to be ignored."""
    async with served() as here, client_of(here) as client:
        await here.put(b"key", b"value")
        block = head()
        await client.send(
            frame(HEADERS, PADDED | WITH_PRIORITY, 1, b"\x03" + bytes(5) + block[:7] + bytes(3)),
            frame(CONTINUATION, 0, 1, block[7:9]),
            frame(CONTINUATION, END_HEADERS, 1, block[9:]),
            frame(PRIORITY, 0, 1, bytes(5)),
            frame(DATA, PADDED, 1, b"\x02" + GET_REQUEST[:3] + bytes(2)),
            frame(0xFA, 0xFF, 1, b"nobody knows this kind"),
            frame(DATA, 0, 1, b""),
            *(frame(DATA, 0, 1, GET_REQUEST[at : at + 1]) for at in range(3, len(GET_REQUEST))),
            frame(DATA, END_STREAM, 1),
        )
        assert await client.value(1) == b"value"
        await eventually(lambda: is_idle(here.server))


@guest
async def test_request_that_ends_with_trailers_is_served() -> None:
    async with served() as here, client_of(here) as client:
        await here.put(b"key", b"value")
        trailers = frame(HEADERS, END_HEADERS | END_STREAM, 1, pack_headers([(b"x", b"y")]))
        await client.send(frame(HEADERS, END_HEADERS, 1, head()), frame(DATA, 0, 1, GET_REQUEST), trailers)
        assert await client.value(1) == b"value"


@guest
async def test_cached_header_block_is_decoded_again_after_the_hpack_table_changes() -> None:
    """A connection caches decoded header blocks, but their indexes refer to the current dynamic table."""
    async with served() as here, client_of(here) as client:
        await here.put(b"key", b"value")

        def indexed(path: str) -> bytes:
            return b"\x44" + pack_headers([(b"", path.encode())])[2:]

        rest = pack_headers([(b":method", b"POST"), (b"content-type", b"application/grpc")])
        newest = b"\xbe" + rest
        await client.send(call(1, block=indexed(methods.GET.path) + rest))
        assert await client.value(1) == b"value"
        for stream in (3, 5):  # the second time from the cache
            await client.send(call(stream, block=newest))
            assert await client.value(stream) == b"value"
        await client.send(call(7, block=indexed("/no/method") + rest))
        assert await client.reply(7) == (b"", "12")
        assert (await client.frame())[0] == PING
        await client.send(call(9, block=newest))
        assert await client.reply(9) == (b"", "12")


@guest
async def test_identical_header_blocks_each_add_their_entry_to_the_hpack_table() -> None:
    async with served() as here, client_of(here) as client:
        await here.put(b"key", b"value")
        rest = pack_headers([(b":method", b"POST"), (b"content-type", b"application/grpc")])
        entering = b"\x44" + pack_headers([(b"", methods.GET.path.encode())])[2:] + rest
        await client.send(call(1, block=entering), call(3, block=entering), call(5, block=b"\xbf" + rest))
        assert [await client.value(stream) for stream in (1, 3, 5)] == [b"value"] * 3


@guest
async def test_ping_is_acknowledged_and_ping_ack_is_ignored() -> None:
    async with served() as here, client_of(here) as client:
        await client.send(frame(PING, ACK, 0, b"unasked!"), frame(PING, 0, 0, b"12345678"))
        assert await client.frame() == (PING, ACK, 0, b"12345678")


@guest
async def test_frames_on_closed_streams_are_ignored() -> None:
    async with served() as here, client_of(here) as client:
        await here.put(b"key", b"value")
        await client.send(call(1))
        assert await client.value(1) == b"value"
        late = (
            frame(DATA, END_STREAM, 1, b"late"),
            frame(HEADERS, END_HEADERS | END_STREAM, 1, pack_headers([(b"x", b"y")])),
            frame(RST_STREAM, 0, 1, bytes(4)),
            frame(WINDOW_UPDATE, 0, 1, b"\0\0\0\1"),
            frame(GOAWAY, 0, 0, bytes(8)),
        )
        await client.send(*late, call(3))
        assert await client.value(3) == b"value"


@guest
async def test_headers_on_a_closed_stream_still_update_the_hpack_table() -> None:
    async with served() as here, client_of(here) as client:
        await here.put(b"key", b"value")
        await client.send(call(1))
        assert await client.value(1) == b"value"
        rest = pack_headers([(b":method", b"POST"), (b"content-type", b"application/grpc")])
        late = b"\x44" + pack_headers([(b"", methods.GET.path.encode())])[2:]
        await client.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, late), call(3, block=b"\xbe" + rest))
        assert await client.value(3) == b"value"
