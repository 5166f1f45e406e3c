"""Streaming calls, mostly frame by frame on the built-in server: flow control, stalled readers, errors."""

from types import SimpleNamespace
from typing import Any

import grpc
import grpc.aio
import pytest
import trio

from journal.connection import LINEARIZABLE, LOCAL
from journal.errors import RevisionInFuture, Unavailable
from journal.offers import Offer, Put, unpack_verdicts
from journal.rpc import bridge, methods
from journal.rpc.http2 import frames
from journal.rpc.http2.client import headers_of
from journal.rpc.http2.frames import DATA, HEADERS, RST_STREAM, Code, frame
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server import send_budget
from journal.rpc.server.connections import greedy_or_stalled
from journal.rpc.server.edge import EdgeLimits
from journal.types import Revision
from journal.util.transports import TRANSPORTS
from tests.journal.rpc.harness import batch, guest, on_both, served, served_fake
from tests.support.journal.dispatcher import connections_of, dispatcher_of, is_idle, other_connections
from tests.support.journal.http2_client import client_of, status_of
from tests.support.waiting import eventually

A_PUT = Offer(mutations=(Put(b"key", b"value"),))


@guest
async def test_scan_in_parts_gives_the_same_page_on_both_transports() -> None:
    pages: list[object] = []
    for transport in TRANSPORTS:
        async with served(transport=transport) as here:
            offers = [Offer((Put(b"%04d" % number, bytes(200)),)) for number in range(3_000)]
            await here.connection.submit(batch(*offers))
            page = await here.connection.scan(b"", b"", at=None, consistency=LINEARIZABLE, limit_keys=2_500)
            pages.append((page.revision, list(page.items), page.next_key))
    assert pages[0] == pages[1]


@guest
async def test_scan_error_is_the_same_on_both_transports() -> None:
    errors: list[object] = []
    for transport in TRANSPORTS:
        async with served(transport=transport) as here:
            with pytest.raises(RevisionInFuture) as caught:
                await here.connection.scan(b"", b"", at=Revision(7), consistency=LOCAL, limit_keys=1)
            errors.append(vars(caught.value))
    assert errors[0] == errors[1]


@on_both
@guest
async def test_stream_that_fails_after_its_first_message_reports_status_and_reason() -> None:
    async with served() as here:
        await here.put(b"a")
        async with here.connection.tail(Revision(0), []) as tail:
            await anext(tail)
            here.server.edge.close()
            with pytest.raises(Unavailable, match="the node is stopping"):
                while True:
                    await anext(tail)
        call: Any = here.channel.unary_stream(methods.TAIL.path, request_serializer=methods.encode)
        with pytest.raises(grpc.aio.AioRpcError) as failed:
            await bridge.host().run(_last_of, call(pb.TailRequest()))
        assert failed.value.code() is grpc.StatusCode.UNAVAILABLE
        assert failed.value.details() == "the node is stopping"


async def _last_of(call: Any) -> None:
    async for _message in call:
        pass


@on_both
@guest
async def test_closing_a_tail_cancels_it_on_the_node() -> None:
    async with served() as here:
        async with here.connection.tail(Revision(0), []) as tail:
            await anext(tail)
            assert here.node.tails.open == 1
        await eventually(lambda: here.node.tails.open == 0 and is_idle(here.server))


@guest
async def test_tail_raises_unavailable_when_its_connection_is_lost_and_can_be_reopened() -> None:
    async with served() as here:
        async with here.connection.tail(Revision(0), []) as tail:
            await anext(tail)
            for connection in list(connections_of(here.server)):
                connection.abort()
            with pytest.raises(Unavailable, match="connection was lost"):
                while True:
                    await anext(tail)
        async with here.connection.tail(Revision(0), []) as again:
            await anext(again)


@guest
async def test_node_buffers_only_one_message_for_a_stream_that_is_not_read() -> None:
    async with served() as here:
        for _ in range(100):
            await here.put(b"k", bytes(100_000))
        small_window = frames.settings({frames.INITIAL_WINDOW_SIZE: 100})
        async with client_of(here, frames.PREFACE + small_window) as client:
            request = pb.TailRequest(progress_ms=100).SerializeToString()
            block = headers_of(methods.TAIL.path, "h:1", ())
            await client.send(
                frame(HEADERS, frames.END_HEADERS, 1, block),
                frame(DATA, frames.END_STREAM, 1, frames.message_prefix(len(request)) + request),
            )
            assert await status_of(client) == "none"
            data = bytearray((await client.frame())[3])
            assert len(data) == 100
            (connection,) = other_connections(here)
            await here.put(b"meanwhile")
            (unsent,) = connection._unsent.values()
            assert len(unsent.data) <= here.node.config.limits.tail_message_bytes_max + 100
            assert connection.unread_bytes == 0, (
                "stream data blocked by flow control is not counted as unread"
            )
            # Each window update releases exactly that many more bytes, in order.
            last, opened, received = 0, 100, len(data)
            while last < 101:
                if received == opened:
                    await client.send(frames.window_update(0, 77_777), frames.window_update(1, 77_777))
                    opened += 77_777
                kind, _flags, _stream, payload = await client.frame()
                assert kind == DATA
                received += len(payload)
                assert received <= opened
                data += payload
                for message in frames.messages(data):
                    tail_message = pb.TailMessage.FromString(message)
                    assert tail_message.first == last + 1
                    last = tail_message.last


def a_tail(stream: int, after: int = 0) -> bytes:
    request = pb.TailRequest(after=after).SerializeToString()
    return frame(HEADERS, frames.END_HEADERS, stream, headers_of(methods.TAIL.path, "h:1", ())) + frame(
        DATA, frames.END_STREAM, stream, frames.message_prefix(len(request)) + request
    )


@pytest.mark.parametrize(("sizes", "loser"), [([10, 30], 1), ([28, 30], 0), ([1, 4, 4, 10], 1)])
def test_stream_is_taken_from_a_greedy_connection_or_else_from_the_longest_stalled(sizes, loser) -> None:
    buffering = [SimpleNamespace(stream_bytes=size) for size in sizes]
    assert greedy_or_stalled(buffering, 100) is buffering[loser]


@guest
async def test_over_the_total_stream_buffer_limit_the_longest_stalled_consumer_loses() -> None:
    begin = frames.PREFACE + frames.settings({frames.INITIAL_WINDOW_SIZE: 100})
    async with (
        served(edge=EdgeLimits(direct_stream_bytes_max=150_000)) as here,
        client_of(here, begin) as stalled,
        client_of(here, begin) as fresh,
    ):
        await here.put(b"k", bytes(100_000))
        await stalled.send(a_tail(1))
        assert [(await stalled.frame())[0] for _ in range(2)] == [HEADERS, DATA]
        await fresh.send(a_tail(1, after=here.node.space.revision))
        await here.put(b"l", bytes(105_000))
        await eventually(lambda: here.node.counters.limits_hit["direct_stream_bytes_max"])
        assert max(one.stream_bytes for one in other_connections(here)) > 105_000


@guest
async def test_over_the_total_stream_buffer_limit_a_slow_reader_outlasts_a_stalled_one(monkeypatch) -> None:
    monkeypatch.setattr(send_budget.SlowReaders, "_forget_stalled", lambda _slow: None)
    begin = frames.PREFACE + frames.settings({frames.INITIAL_WINDOW_SIZE: 100})
    async with (
        served(edge=EdgeLimits(direct_stream_bytes_max=150_000)) as here,
        client_of(here, begin) as slow,
        client_of(here, begin) as stalled,
    ):
        monkeypatch.setattr(send_budget.SendBudget, "admit", lambda *_: True)
        await here.put(b"k", bytes(100_000))
        await slow.send(a_tail(1))
        assert [(await slow.frame())[0] for _ in range(2)] == [HEADERS, DATA]
        await slow.send(frames.window_update(1, 100))
        assert (await slow.frame())[0] == DATA
        await stalled.send(a_tail(1))
        await eventually(lambda: here.node.counters.limits_hit["direct_stream_bytes_max"])
        await slow.send(frames.window_update(1, 100))
        assert (await slow.frame())[0] == DATA


@guest
async def test_over_the_total_stream_buffer_limit_the_largest_consumer_loses_a_stream() -> None:
    async with served(edge=EdgeLimits(direct_stream_bytes_max=350_000)) as here:
        await here.put(b"k", bytes(100_000))
        begin = frames.PREFACE + frames.settings({frames.INITIAL_WINDOW_SIZE: 100})
        async with client_of(here, begin) as modest, client_of(here, begin) as greedy:
            await modest.send(a_tail(1))
            assert [(await modest.frame())[0] for _ in range(2)] == [HEADERS, DATA]
            await greedy.send(a_tail(1), a_tail(3), a_tail(5))
            trailers = {}
            while "grpc-status" not in trailers:
                kind, _flags, _stream, payload = await greedy.frame()
                trailers = greedy.headers(payload) if kind == HEADERS else {}
            assert (
                trailers["grpc-status"] == "8"
                and "direct_stream_bytes_max=350000" in trailers["grpc-message"]
            )
            await eventually(lambda: here.node.tails.open == 3)
            assert sorted(len(one._unsent) for one in other_connections(here)) == [1, 2]
            assert here.node.counters.limits_hit["direct_stream_bytes_max"] == 1
        await eventually(lambda: is_idle(here.server))


@guest
async def test_failed_stream_discards_data_blocked_by_flow_control() -> None:
    async with served() as here:
        await here.put(b"k", bytes(100_000))
        small_window = frames.settings({frames.INITIAL_WINDOW_SIZE: 100})
        async with client_of(here, frames.PREFACE + small_window) as client:
            request = pb.TailRequest().SerializeToString()
            block = headers_of(methods.TAIL.path, "h:1", ())
            await client.send(
                frame(HEADERS, frames.END_HEADERS, 1, block),
                frame(DATA, frames.END_STREAM, 1, frames.message_prefix(len(request)) + request),
            )
            assert await status_of(client) == "none"
            assert (await client.frame())[0] == DATA
            (call,) = dispatcher_of(here.server)._calls
            call.fail(14, "planted")
            trailers = client.headers((await client.frame())[3])
            assert trailers == {"grpc-status": "14", "grpc-message": "planted"}, (
                "the response headers are not repeated"
            )
            await client.send(frames.window_update(0, 1 << 20), frame(frames.PING, 0, 0, bytes(8)))
            assert (await client.frame())[0] == frames.PING


@guest
async def test_blocked_stream_counts_once_toward_the_stream_limit() -> None:
    async with served(edge=EdgeLimits(streams_per_connection_max=2)) as here:
        await here.put(b"k", bytes(100_000))
        small_window = frames.settings({frames.INITIAL_WINDOW_SIZE: 100})
        async with client_of(here, frames.PREFACE + small_window) as client:
            request = pb.TailRequest().SerializeToString()
            body = frames.message_prefix(len(request)) + request
            block = headers_of(methods.TAIL.path, "h:1", ())
            for stream in (1, 3, 5):
                await client.send(
                    frame(HEADERS, frames.END_HEADERS, stream, block),
                    frame(DATA, frames.END_STREAM, stream, body),
                )
                kind, _flags, frame_stream, _payload = await client.frame(
                    but=(frames.SETTINGS, frames.WINDOW_UPDATE, DATA)
                )
                assert (kind, frame_stream) == ((HEADERS if stream < 5 else RST_STREAM), stream)
                (connection,) = other_connections(here)
                await eventually(lambda: len(connection._unsent) == min(stream, 3) // 2 + 1)  # noqa: B023


@guest
async def test_connection_window_limits_response_streams() -> None:
    async with served() as here:
        wide = frames.settings({frames.INITIAL_WINDOW_SIZE: 1 << 30})
        async with client_of(here, frames.PREFACE + wide) as client:
            request = pb.TailRequest(progress_ms=100_000).SerializeToString()
            await client.send(
                frame(HEADERS, frames.END_HEADERS, 1, headers_of(methods.TAIL.path, "h:1", ())),
                frame(DATA, frames.END_STREAM, 1, frames.message_prefix(len(request)) + request),
            )
            assert await status_of(client) == "none"
            got, sent = len((await client.frame())[3]), 0
            # Messages consume the window until it is exhausted; the rest waits.
            while got < frames.DEFAULT_WINDOW_BYTES:
                await here.put(b"k", bytes(20_000))
                sent += 20_000
                while got < min(sent, frames.DEFAULT_WINDOW_BYTES):
                    kind, _flags, _stream, payload = await client.frame()
                    assert kind == DATA
                    got += len(payload)
            assert got == frames.DEFAULT_WINDOW_BYTES < sent
            await client.send(frame(frames.PING, 0, 0, bytes(8)))
            assert (await client.frame())[0] == frames.PING


@guest
async def test_scan_cancelled_while_blocked_by_flow_control_leaks_nothing() -> None:
    async with served() as here:
        await here.connection.submit(
            batch(*(Offer((Put(b"%04d" % number, bytes(300)),)) for number in range(3_000)))
        )
        for limit in (1, 2_500):
            small_window = frames.settings({frames.INITIAL_WINDOW_SIZE: 100})
            async with client_of(here, frames.PREFACE + small_window) as client:
                scan = pb.ScanRequest(limit_keys=limit, consistency=pb.CONSISTENCY_LOCAL)
                request = scan.SerializeToString()
                await client.send(
                    frame(HEADERS, frames.END_HEADERS, 1, headers_of(methods.SCAN_IN_PARTS.path, "h:1", ())),
                    frame(DATA, frames.END_STREAM, 1, frames.message_prefix(len(request)) + request),
                )
                assert await status_of(client) == "none"
                assert len((await client.frame())[3]) == 100
                await client.send(frames.reset(1, Code.CANCEL))
                await eventually(lambda: is_idle(here.server))


@guest
async def test_unread_socket_pauses_the_stream_and_memory_stays_bounded() -> None:
    async with served() as here:
        for _ in range(200):
            await here.put(b"k", bytes(200_000))
        wide = frames.settings({frames.INITIAL_WINDOW_SIZE: 1 << 30}) + frames.window_update(0, 1 << 30)
        async with client_of(here, frames.PREFACE + wide) as client:
            request = pb.TailRequest().SerializeToString()
            await client.send(
                frame(HEADERS, frames.END_HEADERS, 1, headers_of(methods.TAIL.path, "h:1", ())),
                frame(DATA, frames.END_STREAM, 1, frames.message_prefix(len(request)) + request),
            )
            await eventually(lambda: len(other_connections(here)) == 1)
            (connection,) = other_connections(here)
            await eventually(lambda: connection._is_paused)
            await here.put(b"meanwhile")
            assert connection.unread_bytes < 2 * here.node.config.limits.tail_message_bytes_max + 256 * 1024
            last, data = 0, bytearray()
            while last < 201:
                kind, _flags, _stream, payload = await client.frame()
                if kind == DATA:
                    data += payload
                    for message in frames.messages(data):
                        last = pb.TailMessage.FromString(message).last


# -- request streams ------------------------------------------------------------------------------


def submits(stream: int, *messages: bytes) -> bytes:
    """Return the beginning of a Submit stream."""
    return frame(HEADERS, frames.END_HEADERS, stream, headers_of(methods.SUBMIT.path, "h:1", ())) + b"".join(
        frames.pieces(stream, frames.message_prefix(len(message)) + message, is_last=False)
        for message in messages
    )


A_SUBMIT = pb.SubmitRequest(packed=bytes(100_000)).SerializeToString()


@guest
async def test_request_window_reopens_only_as_the_node_consumes_requests() -> None:
    async with served_fake(edge=EdgeLimits(stream_requests_max=3)) as (node, here), client_of(here) as client:
        await client.send(submits(1, *[A_SUBMIT] * 25))
        await node.submissions(3)
        (connection,) = other_connections(here)
        await eventually(lambda: connection.stream_bytes > 22 * len(A_SUBMIT))
        await client.send(frame(frames.PING, 0, 0, bytes(8)))
        opened = 0
        while True:
            kind, _flags, stream, payload = await client.frame(but=(frames.SETTINGS, HEADERS))
            if kind == frames.PING:
                break
            opened += int.from_bytes(payload, "big") if stream else 0
        assert not opened, "unconsumed requests do not reopen the window"
        answered = 0
        while answered < 25:
            await node.submissions(answered + 1)
            for _data, reply in node.submitted[answered:]:
                answered += 1
                reply([answered])
        while not opened:
            kind, _flags, stream, payload = await client.frame(but=(frames.SETTINGS, HEADERS, DATA))
            opened += int.from_bytes(payload, "big") if stream else 0
        await eventually(lambda: connection.stream_bytes == 0)


@guest
async def test_unconsumed_submit_requests_are_bounded_in_total() -> None:
    limits = EdgeLimits(stream_requests_max=1, direct_stream_bytes_max=1_000_000)
    async with served_fake(edge=limits) as (node, here), client_of(here) as greedy, client_of(here) as modest:
        await modest.send(submits(1, A_SUBMIT, A_SUBMIT))
        await greedy.send(submits(1, *[A_SUBMIT] * 12))
        trailers = {}
        while "grpc-status" not in trailers:
            kind, _flags, _stream, payload = await greedy.frame()
            trailers = greedy.headers(payload) if kind == HEADERS else {}
        assert (
            trailers["grpc-status"] == "8" and "direct_stream_bytes_max=1000000" in trailers["grpc-message"]
        )
        await eventually(lambda: here.server.edge.streams == 1)
        await eventually(
            lambda: sum(one.stream_bytes for one in other_connections(here)) <= len(A_SUBMIT) + 10
        )
        for _data, reply in list(node.submitted):
            reply([1])
        await node.submissions(3)


@pytest.mark.parametrize(
    ("rest", "status"),
    [
        (frame(DATA, frames.END_STREAM, 1, b"\0\0"), "3"),
        (frame(DATA, 0, 1, b"\0\x7f\xff\xff\xff"), "8"),
        (frame(DATA, 0, 1, b"\1\0\0\0\1x"), "13"),
    ],
    ids=["cut off", "too large", "packed in nothing"],
)
def test_malformed_request_fails_the_stream_and_releases_its_resources(rest: bytes, status: str) -> None:
    @guest
    async def run() -> None:
        async with served_fake() as (node, here), client_of(here) as client:
            await client.send(submits(1, A_SUBMIT))
            await node.submissions(1)
            await client.send(rest)
            assert await status_of(client) == "none"
            assert await status_of(client) == status
            await eventually(lambda: is_idle(here.server) and not here.server.edge.streams)
            node.submitted[0][1]([1])  # a late verdict for the failed stream

    run()


@guest
async def test_pending_responses_are_flushed_when_the_port_closes() -> None:
    async with served_fake() as (node, here), client_of(here) as client:
        await client.send(submits(1, A_SUBMIT, A_SUBMIT))
        await node.submissions(2)
        assert await status_of(client) == "none"
        node.submitted[0][1]([7])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(bridge.host().run, dispatcher_of(here.server).aclose)
            kind, _flags, _stream, payload = await client.frame()
            assert kind == DATA
            (result,) = pb.SubmitReply.FromString(payload[5:]).results
            assert unpack_verdicts(result.packed) == [7]
            assert await status_of(client) == "14"
