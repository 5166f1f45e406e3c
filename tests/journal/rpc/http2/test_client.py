"""The built-in HTTP/2 client, frame by frame: the frames it sends, and how it handles responses."""

from collections.abc import Callable
from typing import Any

import pytest
from hpack import Decoder, Encoder

from journal.errors import NotLeader
from journal.rpc.errors import trailers
from journal.rpc.http2 import client as client_module
from journal.rpc.http2 import frames
from journal.rpc.http2.client import Failure, Http2Client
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
    Code,
    frame,
)
from tests.journal.rpc.harness import Counted
from tests.support.journal.http2_server import BLOCK, SETTLED, CallerUnderTest, framed


def test_client_first_sends_the_preface_and_settings_that_disable_push() -> None:
    wire = CallerUnderTest()
    wire.caller.begin()
    assert wire.out.startswith(frames.PREFACE)
    wire.out = wire.out[len(frames.PREFACE) :]
    settings, window_update = wire.frames()
    assert (settings[0], window_update[0]) == (SETTINGS, WINDOW_UPDATE)
    assert dict(frames.unpack_settings(settings[3]))[frames.ENABLE_PUSH] == 0


def test_unary_call_is_headers_and_one_message_with_end_stream() -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"request")
    (head, body) = wire.frames()
    assert head[:3] == (HEADERS, END_HEADERS, stream)
    assert dict[Any, Any](Decoder().decode(head[3])) == {
        ":method": "POST",
        ":scheme": "http",
        ":path": "/a.Service/Method",
        ":authority": "host:1",
        "content-type": "application/grpc",
        "te": "trailers",
        "synod-cluster": "c",
    }
    assert body == (DATA, END_STREAM, stream, framed(b"request"))
    wire.hear(frames.whole_reply(stream, b"reply"))
    assert wire.got[stream] == [b"reply"] and wire.ended == {stream: None} and wire.accepted == [stream]
    assert wire.call(b"") == stream + 2


def test_response_may_be_split_at_any_byte() -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    message = bytes(range(256)) * 100
    head = frames.reply_head(stream)
    data = framed(message)
    padded = frame(DATA, PADDED, stream, b"\x03" + data[:3] + bytes(3))
    rest = b"".join(frame(DATA, 0, stream, data[at : at + 9_999]) for at in range(3, len(data), 9_999))
    whole = head + padded + rest + frames.reply_tail(stream)
    for at in range(0, len(whole), 7):
        wire.hear(whole[at : at + 7])
    assert wire.got[stream] == [message] and wire.ended == {stream: None}


def test_failed_call_reports_the_servers_status_message_and_trailers() -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    error = NotLeader(None, None)
    error_trailers = tuple(trailers(error))
    wire.hear(frames.failure(stream, 9, "100 % änders", error_trailers))
    failure = wire.ended[stream]
    assert failure is not None and (failure.status, failure.text) == (9, "100 % änders")
    assert set(error_trailers) <= set(failure.trailers) and not failure.is_unserved
    assert not wire.got[stream]


def test_servers_long_error_message_is_truncated_to_fit_the_header_size_limit() -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    reply = frames.failure(stream, 9, "ä" * 100_000, [("long-bin", bytes(100_000)), ("retry-after-ms", "50")])
    assert len(reply) < 8 * 1024, "the limit of gRPC's own clients"
    wire.hear(reply)
    failure = wire.ended[stream]
    assert failure is not None and not wire.closing
    assert set(failure.text) == {"ä"} and dict(failure.trailers)["retry-after-ms"] == "50"


def test_headers_on_a_closed_stream_still_update_the_hpack_table() -> None:
    encoder = Encoder()
    status, message = (b"grpc-status", b"5"), (b"grpc-message", b"said before")
    first = encoder.encode([status, message])
    second = encoder.encode([status, message])
    assert len(second) < len(first), "the second block is two table indexes"
    wire = CallerUnderTest(SETTLED)
    over, stream = wire.call(b""), wire.call(b"")
    wire.hear(frames.reset(over, Code.CANCEL))
    wire.hear(frame(HEADERS, END_HEADERS | END_STREAM, over, first))
    wire.hear(frame(HEADERS, END_HEADERS | END_STREAM, stream, second))
    failure = wire.ended[stream]
    assert failure is not None and (failure.status, failure.text) == (5, "said before")


def test_error_trailers_split_across_continuation_frames_are_decoded() -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    block = frames.pack_headers([(b":status", b"200"), (b"grpc-status", b"14")])
    wire.hear(
        frame(HEADERS, END_STREAM, stream, block[:4]), frame(CONTINUATION, END_HEADERS, stream, block[4:])
    )
    failure = wire.ended[stream]
    assert failure is not None and failure.status == 14


@pytest.mark.parametrize(
    ("answer", "is_unserved"),
    [
        (lambda stream: frames.http_failure(stream, 502), False),
        (lambda stream: frames.reset(stream, Code.REFUSED_STREAM), True),
        (lambda stream: frames.reset(stream, Code.CANCEL), False),
        (lambda stream: frames.goaway(stream - 1, Code.NO_ERROR, "bye"), True),
        (lambda stream: frames.reply_head(stream) + frame(DATA, END_STREAM, stream, framed(b"")), False),
        (lambda stream: frame(HEADERS, END_HEADERS | END_STREAM, stream, frames.pack_headers([])), False),
    ],
    ids=["http", "refused", "cancelled", "goaway", "no-trailers", "no-status"],
)
def test_abnormal_end_of_a_call_reports_whether_it_was_certainly_unprocessed(
    answer: Callable[[int], bytes], is_unserved: bool
) -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    wire.hear(answer(stream))
    failure = wire.ended[stream]
    assert failure is not None and failure.status != 0 and failure.is_unserved is is_unserved


@pytest.mark.parametrize("status", [b"00", b"17", b"-1", b"9" * 5_000], ids=["00", "17", "-1", "long"])
def test_invalid_grpc_status_fails_the_call_as_internal(status: bytes) -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    wire.hear(frames.headers(stream, frames.pack_headers([(b"grpc-status", status)]), is_last=True))
    failure = wire.ended[stream]
    assert failure is not None and failure.status == 13


def test_response_that_ends_with_status_ok_in_the_middle_of_a_message_fails_the_call() -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    wire.hear(
        frames.reply_head(stream), frame(DATA, 0, stream, framed(b"reply")[:-1]), frames.reply_tail(stream)
    )
    assert wire.ended == {stream: Failure(13, "the reply ended in the middle of a message")}


def test_repeated_response_headers_invoke_the_accepted_callback_once() -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    wire.hear(frames.reply_head(stream) * 2)
    assert wire.accepted == [stream]


@pytest.mark.parametrize("messages", [1, 2])
def test_call_cancelled_by_its_message_callback_gets_no_more_messages_and_no_window_update(
    messages: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_module, "STREAM_WINDOW_BYTES", 100)
    wire = CallerUnderTest(SETTLED)
    received: list[bytes] = []

    def cancel(message: bytes) -> None:
        received.append(message)
        wire.caller.cancel(call)

    call = wire.caller.call(BLOCK, b"", cancel, lambda _failure: None)
    wire.frames()
    wire.hear(frames.reply_head(call.stream), frame(DATA, 0, call.stream, framed(bytes(60)) * messages))
    assert len(received) == 1 and [kind for kind, *_rest in wire.frames()] == [RST_STREAM]


def test_goaway_with_a_long_hpack_error_fits_into_one_frame() -> None:
    """The error's text quotes the invalid header block."""
    wire = CallerUnderTest(SETTLED)
    wire.hear(frame(HEADERS, END_HEADERS, wire.call(b""), b"\0" + b"\xff" * 9_000))
    kind, _flags, _stream, payload = wire.frames()[-1]
    assert kind == GOAWAY and len(payload) <= frames.FRAME_BYTES_MAX


def test_after_goaway_accepted_calls_finish_and_no_new_ones_start() -> None:
    wire = CallerUnderTest(SETTLED)
    first, second = wire.call(b""), wire.call(b"")
    wire.hear(frames.goaway(first, Code.NO_ERROR))
    assert list(wire.ended) == [second]
    assert wire.caller.call(BLOCK, b"", lambda _m: None, lambda _f: None) is None
    wire.hear(frames.whole_reply(first, b""))
    assert wire.ended[first] is None


def test_all_calls_fail_as_unavailable_when_the_connection_is_lost() -> None:
    wire = CallerUnderTest(frames.settings({frames.INITIAL_WINDOW_SIZE: 10}))
    streams = [wire.call(bytes(20)), wire.call(None)]
    assert wire.caller.has_unsent
    wire.caller.lost("gone")
    assert {stream: wire.ended[stream] for stream in streams} == dict.fromkeys(streams, Failure(14, "gone"))
    assert wire.caller.call(BLOCK, b"", lambda _m: None, lambda _f: None) is None
    assert not wire.caller.has_unsent


def test_client_respects_max_concurrent_streams() -> None:
    wire = CallerUnderTest(frames.settings({frames.MAX_CONCURRENT_STREAMS: 2}))
    first = wire.call(b"")
    wire.call(b"")
    assert wire.caller.call(BLOCK, b"", lambda _m: None, lambda _f: None) is None
    wire.hear(frames.whole_reply(first, b""))
    wire.call(b"")


# -- windows ---------------------------------------------------------------------------------------


def test_request_is_sent_in_parts_as_the_stream_window_opens() -> None:
    wire = CallerUnderTest(frames.settings({frames.INITIAL_WINDOW_SIZE: 10}))
    stream = wire.call(bytes(20))
    assert wire.data() == (framed(bytes(20))[:10], False) and wire.caller.has_unsent
    wire.hear(frames.window_update(stream, 14))
    assert wire.data() == (bytes(14), False)
    wire.hear(frames.window_update(stream, 100))
    assert wire.data() == (bytes(1), True) and not wire.caller.has_unsent


def test_messages_wait_for_the_connections_window_and_keep_their_order() -> None:
    wire = CallerUnderTest(frames.settings({frames.INITIAL_WINDOW_SIZE: 1 << 20}))
    large = bytes(frames.DEFAULT_WINDOW_BYTES - 5)
    first = wire.call(None)
    outgoing = wire.caller._calls[first]
    wire.caller.send(outgoing, large)
    assert wire.data() == (framed(large), False) and not wire.caller.has_unsent
    wire.caller.send(outgoing, b"next")
    second = wire.call(b"other")
    assert wire.data() == (b"", False)
    wire.caller.send(outgoing, b"last")
    wire.hear(frames.window_update(0, 5))
    wire.hear(frames.window_update(0, 1 << 20))
    sent = wire.frames()
    of_first = b"".join(payload for kind, _f, stream, payload in sent if kind == DATA and stream == first)
    assert of_first == framed(b"next") + framed(b"last")
    assert (DATA, END_STREAM, second, framed(b"other")) in sent


@pytest.mark.parametrize("is_for_stream", [False, True])
def test_flood_of_window_updates_scans_blocked_calls_at_most_once(is_for_stream: bool) -> None:
    wire = CallerUnderTest(frames.settings({frames.INITIAL_WINDOW_SIZE: 0}))
    streams = [wire.call(bytes(1_000)) for _ in range(10)]
    unsent = wire.caller._unsent = Counted(wire.caller._unsent)
    wire.hear(*[frames.window_update(streams[0] * is_for_stream, 1)] * 100)
    assert len(unsent) == 10 and unsent.walks <= 1
    assert len(wire.data()[0]) == 100 * is_for_stream


def test_smaller_initial_window_applies_to_open_streams() -> None:
    wire = CallerUnderTest(frames.settings({frames.INITIAL_WINDOW_SIZE: 100}))
    stream = wire.call(None)
    outgoing = wire.caller._calls[stream]
    wire.caller.send(outgoing, bytes(75))
    assert len(wire.data()[0]) == 80
    wire.hear(frames.settings({frames.INITIAL_WINDOW_SIZE: 50}))
    wire.caller.send(outgoing, bytes(10))
    assert wire.data() == (b"", False)
    wire.hear(frames.window_update(stream, 31))
    assert len(wire.data()[0]) == 1


def test_window_updates_may_total_more_than_the_maximum_window_over_a_streams_life(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A peer's stream lasts for days, and soon carries more than 2 GiB."""
    monkeypatch.setattr(frames, "WINDOW_MAX", 100_000)
    wire = CallerUnderTest(frames.settings({frames.INITIAL_WINDOW_SIZE: 1_000}))
    stream = wire.call(None)
    outgoing = wire.caller._calls[stream]
    for _ in range(300):
        wire.caller.send(outgoing, bytes(995))
        assert len(wire.data()[0]) == 1_000 and not wire.caller.has_unsent
        wire.hear(frames.window_update(stream, 1_000), frames.window_update(0, 1_000))
    assert not wire.closing


def test_received_data_replenishes_the_connection_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Http2Client, "receive_window_bytes", 100)
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    wire.frames()
    wire.hear(frames.reply_head(stream), frame(DATA, 0, stream, framed(bytes(20))))
    assert not wire.frames()
    wire.hear(frame(DATA, 0, stream, framed(bytes(21))))
    assert wire.frames() == [(WINDOW_UPDATE, 0, 0, (51).to_bytes(4, "big"))]


def test_received_data_replenishes_the_stream_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_module, "STREAM_WINDOW_BYTES", 100)
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    wire.frames()
    wire.hear(frames.reply_head(stream), frame(DATA, 0, stream, framed(bytes(40))))
    assert not wire.frames()
    wire.hear(frame(DATA, 0, stream, framed(bytes(200))[:20]))
    assert wire.frames() == [(WINDOW_UPDATE, 0, stream, (65).to_bytes(4, "big"))]


def test_call_with_backpressure_reopens_its_window_only_as_messages_are_consumed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(client_module, "STREAM_WINDOW_BYTES", 100)
    wire = CallerUnderTest(SETTLED)
    got: list[bytes] = []
    call = wire.caller.call(BLOCK, b"", got.append, lambda _failure: None, is_paced=True)
    assert call is not None
    wire.frames()
    wire.hear(frames.reply_head(call.stream), frame(DATA, 0, call.stream, framed(bytes(40)) * 2))
    assert len(got) == 2 and not wire.frames()
    wire.caller.taken(call, got[0])
    assert not wire.frames()
    wire.caller.taken(call, got[1])
    assert wire.frames() == [(WINDOW_UPDATE, 0, call.stream, (90).to_bytes(4, "big"))]
    # A message larger than the window still arrives.
    large = framed(bytes(500))
    for at in range(0, len(large), 50):
        wire.hear(frame(DATA, 0, call.stream, large[at : at + 50]))
    opened = sum(int.from_bytes(payload, "big") for kind, *_rest, payload in wire.frames())
    assert opened >= 400 and got[2] == bytes(500)
    wire.hear(frame(DATA, 0, call.stream, framed(bytes(90))))
    wire.hear(frames.reply_tail(call.stream))
    wire.frames()
    wire.caller.taken(call, got[2])
    wire.caller.taken(call, got[3])
    assert not wire.frames(), "a finished call needs no window update"


def test_client_resets_a_call_that_fails_before_its_request_is_complete() -> None:
    """Otherwise the stream would stay open on the node and count toward its stream limit."""
    wire = CallerUnderTest(frames.settings({frames.INITIAL_WINDOW_SIZE: 10}))
    for message in (None, bytes(20)):
        stream = wire.call(message)
        wire.frames()
        wire.hear(frames.failure(stream, 8, "no more"))
        assert wire.frames() == [(RST_STREAM, 0, stream, Code.CANCEL.to_bytes(4, "big"))]
    stream = wire.call(b"all")
    wire.frames()
    wire.hear(frames.failure(stream, 8, "no more"))
    assert not wire.frames()


def test_http_1xx_response_is_ignored() -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(b"")
    wire.hear(frames.headers(stream, frames.pack_headers([(b":status", b"103")]), is_last=False))
    assert not wire.ended and not wire.accepted
    wire.hear(frames.whole_reply(stream, b"reply"))
    assert wire.ended == {stream: None} and wire.got[stream] == [b"reply"]


def test_cancelled_call_is_reset_and_its_late_frames_are_ignored() -> None:
    wire = CallerUnderTest(frames.settings({frames.INITIAL_WINDOW_SIZE: 10}))
    stream = wire.call(bytes(20))
    outgoing = wire.caller._calls[stream]
    wire.frames()
    wire.caller.cancel(outgoing)
    assert wire.frames() == [(RST_STREAM, 0, stream, Code.CANCEL.to_bytes(4, "big"))]
    wire.caller.cancel(outgoing)
    wire.hear(frames.whole_reply(stream, b"late"), frames.window_update(stream, 100))
    assert not wire.out and not wire.got[stream] and not wire.ended and not wire.caller.has_unsent


def test_call_reset_by_the_server_discards_its_unsent_data() -> None:
    wire = CallerUnderTest(frames.settings({frames.INITIAL_WINDOW_SIZE: 10}))
    stream = wire.call(bytes(20))
    wire.hear(frames.reset(stream, Code.CANCEL))
    assert not wire.caller.has_unsent
    wire.out = b""
    wire.hear(frames.window_update(stream, 100), frames.window_update(0, 100))
    assert wire.data() == (b"", False)
    wire.hear(frames.whole_reply(stream, b"late"))
    assert not wire.got[stream] and not wire.closing


# -- protocol violations and limits --------------------------------------------------------------


def test_ping_is_acknowledged_and_ping_ack_is_ignored() -> None:
    wire = CallerUnderTest(SETTLED)
    wire.hear(frame(PING, 0, 0, b"12345678"), frame(PING, ACK, 0, b"87654321"))
    assert wire.frames() == [(PING, ACK, 0, b"12345678")]


@pytest.mark.parametrize(
    "received",
    [
        frame(PING, 0, 0, b"1"),
        frame(PUSH_PROMISE, END_HEADERS, 1, bytes(4)),
        frame(GOAWAY, 0, 0, bytes(3)),
        frame(RST_STREAM, 0, 1, bytes(3)),
        frame(HEADERS, END_HEADERS, 1, b"\xff\xff\xff\xff\xff\xff"),
        frame(DATA, 0, 1, b"\1" + framed(b"")[1:]),
        frame(DATA, 0, 1, b"\1\0\0\0\1") + frame(DATA, 0, 1, b"x"),
        frame(WINDOW_UPDATE, 0, 1, bytes(4)),
        frames.reset(3, Code.CANCEL),
        frames.whole_reply(3, b"of a call that was never made"),
        frames.window_update(2, 1),
        frames.window_update(1, frames.WINDOW_MAX) * 2,
        frames.HEADER.pack(64, 1, DATA, 0, 1),
        frame(
            HEADERS,
            END_STREAM | END_HEADERS,
            1,
            frames.pack_headers([(b"grpc-status", b"1"), (b"x-bin", b"a!")]),
        ),
    ],
    ids=range(14),
)
def test_protocol_violation_closes_the_connection(received: bytes) -> None:
    wire = CallerUnderTest(SETTLED)
    stream = wire.call(None)
    wire.hear(received)
    assert len(wire.closing) == 1 and [kind for kind, *_rest in wire.frames()][-1] == GOAWAY
    wire.hear(frames.whole_reply(stream, b"more"))
    assert not wire.got[stream] and not wire.ended, "later frames are ignored"
    wire.caller.lost(wire.closing[0])
    assert wire.ended[stream] is not None


def test_server_that_does_not_begin_with_settings_is_disconnected() -> None:
    wire = CallerUnderTest()
    wire.hear(frames.whole_reply(1, b""))
    assert wire.closing == ["expected SETTINGS first (PROTOCOL_ERROR)"]


def test_connection_with_exhausted_stream_ids_takes_no_more_calls() -> None:
    wire = CallerUnderTest(SETTLED)
    wire.caller._next_stream = 2**31 - 1
    stream = wire.call(b"")
    assert wire.caller.is_spent and not wire.caller.is_full
    assert wire.caller.call(BLOCK, b"", lambda _m: None, lambda _f: None) is None
    wire.hear(frames.whole_reply(stream, b"reply"))
    assert wire.got[stream] == [b"reply"]


def test_freed_callback_runs_after_a_call_succeeds_or_is_reset_cancelled_or_disconnected() -> None:
    wire = CallerUnderTest(frames.settings({frames.MAX_CONCURRENT_STREAMS: 1}))
    freed: list[bool] = []
    wire.caller.freed = lambda: freed.append(wire.caller.is_full)
    endings: list[Callable[[int], None]] = [
        lambda stream: wire.hear(frames.whole_reply(stream, b"")),
        lambda stream: wire.hear(frames.reset(stream, Code.CANCEL)),
        lambda stream: wire.caller.cancel(wire.caller._calls[stream]),
        lambda _stream: wire.caller.lost("gone"),
    ]
    for ending in endings:
        stream = wire.call(b"")
        assert wire.caller.is_full
        ending(stream)
        assert freed == [False]
        freed.clear()


def test_default_stream_limit_applies_before_the_servers_settings() -> None:
    wire = CallerUnderTest()
    for _ in range(client_module._DEFAULT_STREAMS_MAX):
        wire.call(None)
    assert wire.caller.call(BLOCK, None, lambda _m: None, lambda _f: None) is None
