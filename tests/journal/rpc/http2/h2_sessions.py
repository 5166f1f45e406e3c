"""Seeded random sessions, in memory, between the library h2 and the built-in HTTP/2 server or client.

A session takes random steps: either side acts on a call, h2 changes a setting or a window, or some bytes
cross in one direction. h2 raises on any protocol error of ours. ``finish`` then lets every call complete, and
compares the messages that arrived with those that were sent.
"""

import random
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Mapping
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote, unquote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes
from hyperframe import frame as hyperframe

from journal.rpc.call import Call
from journal.rpc.http2 import frames
from journal.rpc.http2.client import ClientCall, Failure, Http2Client, headers_of
from journal.rpc.http2.end import HEADERS_BYTES_MAX, Http2End
from journal.rpc.http2.server import Connection

MESSAGE_BYTES_MAX = 70_000
MESSAGE_SIZES = (0, 1, 9, 100, 100, 3_000, 16_378, 16_379, 16_380, 40_000, 65_530, MESSAGE_BYTES_MAX)
"""With the five-byte prefix, 16,379 bytes fill a frame and 65,530 the default window."""
SETTING_VALUES = {
    SettingCodes.INITIAL_WINDOW_SIZE: (0, 1, 100, 16_384, 65_535, 1 << 20),
    SettingCodes.HEADER_TABLE_SIZE: (0, 30, 31, 200, 4_096, 65_536),
    SettingCodes.MAX_FRAME_SIZE: (16_384, 20_000, 2**24 - 1),
    SettingCodes.MAX_CONCURRENT_STREAMS: (1, 3, 100),
    0xF0: (0, 7),  # unknown, and to be ignored
}
GRPC = [("content-type", "application/grpc")]
STUB = SimpleNamespace(
    cancel=lambda: None,
    setsockopt=lambda *_option: None,
    getpeername=lambda: ("192.0.2.1", 1),
    getsockname=lambda: ("192.0.2.2", 1),
)
"""Stands in for a timer and for a socket."""


def framed(messages: list[bytes]) -> bytes:
    return b"".join(b"\0" + len(message).to_bytes(4, "big") + message for message in messages)


def parsed(data: bytes) -> Iterator[Any]:
    """Yield the frames in ``data``, as h2's own parser reads them."""
    view = memoryview(data)
    while view:
        frame, length = hyperframe.Frame.parse_frame_header(view[:9])
        assert length <= 16_384, f"a frame of {length} bytes"
        frame.parse_body(view[9 : 9 + length])
        yield frame
        view = view[9 + length :]


@dataclass
class Exchange:
    """One call: what each side is to send, and what has arrived."""

    kind: str
    metadata: dict[str, str]
    from_h2: list[bytes]
    from_us: list[bytes]
    status: int
    text: str
    stream: int = 0
    is_aborted: bool = False
    """True if either side cut the call short, so that only a prefix of its messages need arrive."""
    h2_unsent: bytes = b""
    h2_is_sending: bool = False
    h2_received: bytes = b""
    h2_headers: dict[str, str] = field(default_factory=dict)
    delivered: list[bytes] = field(default_factory=list)
    """The messages that our side has handed to its application."""
    unconsumed: deque[bytes] = field(default_factory=deque)
    is_over: bool = False
    """True once the client has seen the call end, or has cancelled it."""


class Session:
    """A random HTTP/2 session with h2: its side, the bytes in flight, and checks on the frames we write."""

    ours: Http2End

    def __init__(self, seed: int, *, is_h2_client: bool) -> None:
        self.rng = random.Random(seed)
        self.h2 = H2Connection(H2Configuration(client_side=is_h2_client, header_encoding="latin-1"))
        self.h2.initiate_connection()
        self.to_us, self.to_h2 = bytearray(self.h2.data_to_send()), bytearray()
        self.exchanges: dict[int, Exchange] = {}
        self.corrupt: Callable[[bytes], bytes] | None = None
        """If set, it alters each frame from h2, and h2 receives nothing more."""
        self.is_closed = self.is_finishing = False
        self.goaways: list[Any] = []
        """The GOAWAY frames that we have sent."""
        self._ended: set[int] = set()
        self._reset: set[int] = set()
        self._pings: deque[bytes] = deque()
        self._awaits_settings_ack = True
        self._activity = 0

    # -- implemented by each role -----------------------------------------------------------------

    def start_call(self) -> None: ...

    def h2_send(self, exchange: Exchange) -> None: ...

    def our_step(self, exchange: Exchange) -> None: ...

    def our_abort(self, exchange: Exchange) -> None: ...

    def go_away(self) -> None: ...

    def on_event(self, event: Any, exchange: Exchange) -> None: ...

    def check_outcome(self, exchange: Exchange) -> None: ...

    def disconnect(self) -> None: ...

    # -- running ----------------------------------------------------------------------------------

    def run(self, steps: int) -> None:
        on_connection = {
            self.start_call: 8,
            self.deliver_to_us: 20,
            self.deliver_to_h2: 15,
            self.settle: 3,
            self.h2_change_settings: 4,
            self.h2_resize_table: 1,
            self.h2_ping: 1,
            self.go_away: 0.2,
        }
        on_call = {
            self.h2_send: 25,
            self.our_step: 25,
            self.h2_grant: 10,
            self.h2_reset: 1,
            self.our_abort: 1,
        }
        weights: dict[Any, float] = on_connection | on_call
        for step in self.rng.choices(list(weights), list(weights.values()), k=steps):
            if step in on_connection:
                step()
            elif open_calls := self.open_calls():
                step(self.rng.choice(open_calls))
            self.collect_from_h2()
            self.check_buffers()

    def finish(self) -> None:
        """Let every call run to its end, and check its outcome."""
        self.is_finishing = True
        idle_rounds = 0
        while open_calls := self.open_calls():
            activity = self._activity
            for exchange in open_calls:
                self.h2_send(exchange)
                self.our_step(exchange)
                self.h2_grant(exchange)
            self.settle()
            self.check_buffers()
            idle_rounds = idle_rounds + 1 if self._activity == activity else 0
            assert idle_rounds < 20, f"streams {[exchange.stream for exchange in open_calls]} are stuck"
        self.settle()
        assert not self._pings and not self._awaits_settings_ack
        for exchange in self.exchanges.values():
            assert exchange.delivered == exchange.from_h2[: len(exchange.delivered)]
            assert framed(exchange.from_us).startswith(exchange.h2_received)
            if not exchange.is_aborted:
                assert exchange.delivered == exchange.from_h2
                assert exchange.h2_received == framed(exchange.from_us)
                self.check_outcome(exchange)

    def open_calls(self) -> list[Exchange]:
        return [exchange for exchange in self.exchanges.values() if not exchange.is_over]

    def new_exchange(self, kind: str, from_h2: int, from_us: int) -> Exchange:
        """Plan a call in which h2 sends ``from_h2`` random messages, and our side ``from_us``."""
        rng = self.rng
        metadata = {f"x-{rng.randrange(4)}": rng.choice("ab") * rng.choice((1, 1, 130, 1_500)) for _ in "ab"}
        h2s, ours = ([rng.randbytes(rng.choice(MESSAGE_SIZES)) for _ in range(n)] for n in (from_h2, from_us))
        if kind == "bidi" and rng.random() < 0.1:  # several windows' worth, to test backpressure
            h2s = [rng.randbytes(30_000) for _ in range(7)]
        status, text = rng.choice((0, 0, 0, 0, 5, 14)), "".join(rng.choices("a %ä\n☃", k=rng.randrange(40)))
        return Exchange(kind, metadata, h2s, ours, status, f"<{text}>", h2_unsent=framed(h2s))

    def check_buffers(self) -> None:
        assert len(self.ours._rest) < 9 + 16_384
        assert self.ours._partial_block is None or len(self.ours._partial_block[2]) <= HEADERS_BYTES_MAX
        assert len(self.ours._header_cache) <= 64
        for exchange in () if self.corrupt else self.open_calls():  # backpressure, if h2 obeys our windows
            all_but_largest = sorted(map(len, exchange.unconsumed))[:-1]
            assert sum(all_but_largest) <= 1.5 * self.h2.remote_settings.initial_window_size

    def may_consume(self, exchange: Exchange) -> bool:
        """Return whether our application takes a message now: only once h2 is blocked, or by chance."""
        if not exchange.unconsumed:
            return False
        is_blocked = self.is_open_in_h2(exchange) and self.h2.local_flow_control_window(exchange.stream) <= 0
        return is_blocked or self.rng.random() < 0.03

    # -- bytes in flight --------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Take bytes from our side, and check the rules of RFC 9113 that h2 does not enforce."""
        if data.startswith(frames.PREFACE):
            self.to_h2 += frames.PREFACE
        for frame in parsed(data.removeprefix(frames.PREFACE)):
            assert frame.stream_id not in self._reset, f"{frame} after our RST_STREAM"
            if isinstance(frame, hyperframe.DataFrame | hyperframe.HeadersFrame):
                assert frame.stream_id not in self._ended, f"{frame} after our END_STREAM"
            if "END_STREAM" in frame.flags:
                self._ended.add(frame.stream_id)
            if isinstance(frame, hyperframe.RstStreamFrame):
                self._reset.add(frame.stream_id)
            if isinstance(frame, hyperframe.GoAwayFrame):  # withheld: h2 would reject every frame after it
                assert all(frame.last_stream_id <= sent.last_stream_id for sent in self.goaways)
                self.goaways.append(frame)
            else:
                self.to_h2 += frame.serialize()

    def collect_from_h2(self) -> None:
        """Put h2's frames in flight, with the valid framings that h2 never chooses by itself."""
        rng = self.rng
        for frame in parsed(self.h2.data_to_send()):
            parts = [frame]
            if isinstance(frame, hyperframe.HeadersFrame):
                if rng.random() < 0.3:
                    frame.flags.add("PADDED")
                    frame.pad_length = rng.randrange(256)
                while rng.random() < 0.3:
                    last, cut = parts[-1], rng.randint(0, len(parts[-1].data))
                    parts.append(hyperframe.ContinuationFrame(frame.stream_id, last.data[cut:]))
                    last.data = last.data[:cut]
                    last.flags.discard("END_HEADERS")
                parts[-1].flags.add("END_HEADERS")
            for part in parts:
                self.to_us += self.corrupt(part.serialize()) if self.corrupt else part.serialize()
            if rng.random() < 0.03:
                self.to_us += frames.frame(0xF0, rng.randrange(256), frame.stream_id, b"of an unknown type")

    def _fragment(self, in_flight: bytearray) -> bytes:
        size = self.rng.choice((1, 8, 9, 10, self.rng.randint(1, 200), 20_000, 1 << 20, 1 << 20))
        fragment = bytes(in_flight[:size])
        del in_flight[:size]
        self._activity += len(fragment)
        return fragment

    def deliver_to_us(self) -> None:
        if self.to_us:
            self.ours.data_received(self._fragment(self.to_us))

    def deliver_to_h2(self) -> None:
        data = self._fragment(self.to_h2)
        for event in () if self.corrupt else self.h2.receive_data(data):
            if isinstance(event, events.PingAckReceived):
                assert event.ping_data == self._pings.popleft()
            elif isinstance(event, events.SettingsAcknowledged):
                assert self._awaits_settings_ack
                self._awaits_settings_ack = False
            elif exchange := self.exchanges.get(getattr(event, "stream_id", 0)):
                if isinstance(event, events.DataReceived):
                    exchange.h2_received += event.data
                exchange.h2_headers.update(getattr(event, "headers", ()))
                self.on_event(event, exchange)
        self.collect_from_h2()

    def settle(self) -> None:
        """Deliver everything in flight. After that, only a closed window may hold back data of ours."""
        self.collect_from_h2()
        while (self.to_us or self.to_h2) and not self.is_closed:
            self.deliver_to_us()
            self.deliver_to_h2()
        assert self.corrupt or not self.is_closed, self.goaways
        for stream in () if self.corrupt else self.ours._unsent:
            assert self.h2.remote_flow_control_window(stream) <= 0, f"stream {stream} ignores its window"

    # -- h2's side --------------------------------------------------------------------------------

    def is_open_in_h2(self, exchange: Exchange) -> bool:
        stream = self.h2.streams.get(exchange.stream)
        return stream is not None and stream.open

    def h2_send_data(self, exchange: Exchange, *, may_end: bool) -> None:
        """Send one DATA frame of a random size, perhaps padded, within the windows that we have granted."""
        rng = self.rng
        room = min(self.h2.local_flow_control_window(exchange.stream), 16_384)
        padding = rng.choice((None, None, 0, rng.randrange(256))) if room > 256 else None
        if room <= 0:
            return
        room -= 0 if padding is None else padding + 1
        size = min(room, rng.choice((0, 1, 4, 5, rng.randrange(300), room, room, room, room)))
        data, exchange.h2_unsent = exchange.h2_unsent[:size], exchange.h2_unsent[size:]
        is_last = may_end and not exchange.h2_unsent
        self.h2.send_data(exchange.stream, data, end_stream=is_last, pad_length=padding)
        exchange.h2_is_sending = not is_last

    def h2_grant(self, exchange: Exchange) -> None:
        """Open the stream's window or the connection's. While finishing, open only one that is used up."""
        more = 30_000 if self.is_finishing else self.rng.choice((1, 5, 1_000, 16_384, 100_000))
        if self.is_open_in_h2(exchange):
            if not self.is_finishing:
                self.h2.increment_flow_control_window(more, self.rng.choice((None, exchange.stream)))
            elif self.h2.inbound_flow_control_window <= 0:
                self.h2.increment_flow_control_window(more)
            elif self.h2.remote_flow_control_window(exchange.stream) <= 0:
                self.h2.increment_flow_control_window(more, exchange.stream)

    def h2_reset(self, exchange: Exchange) -> None:
        if self.is_open_in_h2(exchange):
            self.h2.reset_stream(exchange.stream, ErrorCodes.CANCEL)
            exchange.is_aborted = True
            exchange.is_over = self.h2.config.client_side

    def h2_change_settings(self) -> None:
        if not self._awaits_settings_ack:  # h2 mismatches the acknowledgements of overlapping changes
            self._awaits_settings_ack = True
            settings = self.rng.sample(list(SETTING_VALUES), self.rng.randrange(4))
            self.h2.update_settings(
                {setting: self.rng.choice(SETTING_VALUES[setting]) for setting in settings}
            )

    def h2_resize_table(self) -> None:
        self.h2.encoder.header_table_size = self.rng.choice(
            [size for size in (0, 100, 2_000, 4_096) if size != self.h2.encoder.header_table_size]
        )

    def h2_ping(self) -> None:
        self._pings.append(self.rng.randbytes(8))
        self.h2.ping(self._pings[-1])


class Future:
    """A future for a coroutine that the session resumes by hand."""

    is_done = False

    def done(self) -> bool:
        return self.is_done

    def set_result(self, _result: None) -> None:
        self.is_done = True

    def __await__(self) -> Iterator[None]:
        yield
        while not self.is_done:
            yield


async def next_step() -> None:
    future = Future()
    future.set_result(None)
    await future


class ServerSession(Session):
    """h2 calls our server. The session stands in for the server's event loop, transport and dispatcher."""

    ours: Connection
    streams_max = 6
    request_bytes_max = MESSAGE_BYTES_MAX

    def __init__(self, seed: int) -> None:
        super().__init__(seed, is_h2_client=True)
        self.calls: dict[int, Call] = {}
        self._handlers: dict[int, Coroutine[Any, Any, None]] = {}
        self._callbacks: deque[Callable[[], None]] = deque()
        self._may_be_refused: set[int] = set()
        self._open_calls = self._held_bytes = self._stream_bytes = 0
        self._is_paused = False
        self._pause_chance = self.rng.choice((0, 0.1))  # each resumption could hide a lost wakeup
        self.ours = Connection(self, self)
        self.ours.connection_made(self)

    def start_call(self) -> None:
        rng, h2 = self.rng, self.h2
        limit = h2.remote_settings.max_concurrent_streams
        if h2.open_outbound_streams >= limit:
            return
        requests, responses = rng.randrange(4), rng.randrange(4)
        counts = {"unary": (1, 1), "download": (1, responses), "upload": (requests, 0)}
        counts |= {"bidi": (requests, responses), "unknown": (1, 0), "not-grpc": (1, 0)}
        (kind,) = rng.choices(list(counts), (4, 3, 2, 4, 1, 1))
        exchange = self.new_exchange(kind, *counts[kind])
        exchange.stream, exchange.h2_is_sending = (
            h2.get_next_available_stream_id() + rng.choice((0, 0, 4)),
            True,
        )
        exchange.is_aborted = kind in ("unknown", "not-grpc")
        self.exchanges[exchange.stream] = exchange
        if limit > self.streams_max:  # our SETTINGS have not arrived
            self._may_be_refused.add(exchange.stream)
        method = "PUT" if kind == "not-grpc" else "POST"
        headers = [(":method", method), (":scheme", "http"), (":path", f"/{kind}"), (":authority", "node")]
        weight = rng.choice((None, rng.randint(1, 256)))
        h2.send_headers(
            exchange.stream, [*headers, *GRPC, *exchange.metadata.items()], priority_weight=weight
        )

    def h2_send(self, exchange: Exchange) -> None:
        if self.rng.random() < 0.03:
            self.h2.prioritize(exchange.stream, weight=7, depends_on=exchange.stream + 2)
        if not (exchange.h2_is_sending and self.is_open_in_h2(exchange)):
            return
        if exchange.h2_unsent:
            self.h2_send_data(exchange, may_end=self.rng.random() < 0.6)
            return
        exchange.h2_is_sending = False
        if self.rng.random() < 0.5:
            self.h2.end_stream(exchange.stream)
        else:
            self.h2.send_headers(exchange.stream, [("x-trailer", str(exchange.stream))], end_stream=True)

    def on_event(self, event: Any, exchange: Exchange) -> None:
        if isinstance(event, events.StreamEnded):
            exchange.is_over = True
        elif isinstance(event, events.StreamReset) and not exchange.is_over:
            assert event.error_code == ErrorCodes.REFUSED_STREAM
            assert self._may_be_refused and exchange.stream not in self.calls
            exchange.is_over = exchange.is_aborted = True

    def open_calls(self) -> list[Exchange]:
        last = self.goaways[0].last_stream_id if self.goaways else 1 << 31
        for exchange in self.exchanges.values():
            if exchange.stream > last:
                assert exchange.stream not in self.calls, "GOAWAY said that this call is not served"
                exchange.is_over = exchange.is_aborted = True
        return super().open_calls()

    def check_outcome(self, exchange: Exchange) -> None:
        headers = exchange.h2_headers
        assert self.calls[exchange.stream].route == (exchange.kind, exchange.metadata)
        assert (headers[":status"], headers["grpc-status"]) == ("200", str(exchange.status))
        assert not exchange.status or unquote(headers["grpc-message"]) == exchange.text

    def finish(self) -> None:
        super().finish()
        assert (self._open_calls, self._held_bytes, self._stream_bytes, self.ours.unread_bytes) == (
            0,
            0,
            0,
            0,
        )
        self.ours.close()
        assert self.goaways[-1].error_code == ErrorCodes.NO_ERROR

    def disconnect(self) -> None:
        self.ours.connection_lost(None)
        assert (self._open_calls, self._held_bytes, self._stream_bytes, self.ours.unread_bytes) == (
            0,
            0,
            0,
            0,
        )
        for handler in self._handlers.values():
            handler.close()

    def check_buffers(self) -> None:
        super().check_buffers()
        assert len(self.ours._calls) <= self.streams_max >= len(self.ours._refused)
        assert all(len(call.part or b"") <= MESSAGE_BYTES_MAX + 5 for call in self.ours._calls.values())

    # -- the handlers -----------------------------------------------------------------------------

    def our_step(self, exchange: Exchange) -> None:
        """Consume a request message of a call, or resume its handler."""
        if self.may_consume(exchange):
            self.calls[exchange.stream].taken(exchange.unconsumed.popleft())
        elif handler := self._handlers.get(exchange.stream):
            try:
                handler.send(None)
            except StopIteration:
                del self._handlers[exchange.stream]

    def our_abort(self, exchange: Exchange) -> None:
        if call := self.calls.get(exchange.stream):
            exchange.is_aborted = True
            call.abandon(8, "aborted")

    def go_away(self) -> None:
        if self.rng.random() < 0.5:
            self.ours.leave("reconnect")
        else:
            self.to_us += hyperframe.GoAwayFrame(last_stream_id=0).serialize()

    async def _respond(self, call: Call, exchange: Exchange, request_ended: Future | None = None) -> None:
        if exchange.kind == "unary" and not exchange.status:
            call.reply(exchange.from_us[0])
            return
        if exchange.kind == "unary":
            exchange.from_us = []
        for number, message in enumerate(exchange.from_us, 1):
            if call.send(message):
                await next_step()
            elif number < len(exchange.from_us) or exchange.status or self.rng.random() < 0.7:
                await call.drained()  # a handler whose last write is cancelled ends its call without this
        if request_ended is not None:
            await request_ended
        if exchange.status:
            call.fail(exchange.status, exchange.text)
        else:
            call.end()

    # -- as the dispatcher ------------------------------------------------------------------------

    def route(self, path: str, metadata: Mapping[str, str]) -> Any:
        return path[1:], metadata

    def begun(self, call: Call) -> None:
        self._open_calls += 1
        self.calls[call.stream] = call
        exchange, kind = self.exchanges.get(call.stream), call.route[0]
        if exchange is None or kind != exchange.kind or kind == "unknown":
            call.fail(12, "no such method")
        elif kind == "upload":
            exchange.status = 0  # such a call ends by itself, with its request
            call.accept(exchange.delivered.append, lambda: None)
        elif kind == "bidi":

            def receive(data: bytes) -> None:
                exchange.delivered.append(data[5:])
                exchange.unconsumed.append(data)

            request_ended = Future()
            call.pace(receive, lambda: request_ended.set_result(None))
            self._handlers[call.stream] = self._respond(call, exchange, request_ended)

    def serve(self, call: Call, message: bytes) -> None:
        exchange = self.exchanges[call.stream]
        exchange.delivered.append(message)
        self._handlers[call.stream] = self._respond(call, exchange)

    def unpack(self, call: Call, message: bytes) -> None:
        call.fail(13, "compressed")

    def ended(self, call: Call) -> None:
        self._open_calls -= 1

    def hold(self, call: Call, more: int) -> None:
        self._held_bytes += more

    def count_stream_bytes(self, _connection: object, more: int) -> None:
        self._stream_bytes += more

    def took_part(self, _connection: object) -> None:
        pass

    def opened(self, connection: Connection) -> bool:
        return True

    def closed(self, connection: Connection) -> None: ...

    def unread(self, more: int) -> None: ...

    # -- as the event loop and the transport ------------------------------------------------------

    def deliver_to_us(self) -> None:
        """Run a loop iteration, in which the write buffer may fill or drain. A full one stops reading."""
        if self._is_paused:
            self.ours.resume_writing()
        elif self.rng.random() < self._pause_chance:
            self.ours.pause_writing()
        else:
            super().deliver_to_us()
        while self._callbacks:
            self._callbacks.popleft()()

    def settle(self) -> None:
        self.deliver_to_us()
        super().settle()

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._callbacks.append(callback)

    def call_later(self, *_arguments: Any) -> Any:
        return STUB

    def create_future(self) -> Future:
        return Future()

    def get_extra_info(self, name: str) -> Any:
        return STUB if name == "socket" else None

    def set_write_buffer_limits(self, high: int) -> None: ...

    def get_write_buffer_size(self) -> int:
        return 0

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False

    def is_closing(self) -> bool:
        return self.is_closed

    def close(self) -> None:
        self.is_closed = True


class ClientSession(Session):
    """A session in which the built-in client calls h2, which acts as a gRPC server."""

    ours: Http2Client

    def __init__(self, seed: int) -> None:
        super().__init__(seed, is_h2_client=False)
        self.outcomes: dict[int, Failure | None] = {}
        self._calls: dict[int, ClientCall] = {}
        self._unsent: dict[int, deque[bytes]] = {}
        self._accepted: dict[int, Mapping[str, str]] = {}
        self._responding: set[int] = set()
        self._last_served = 1 << 31
        self.ours = Http2Client(self.write, lambda _why: setattr(self, "is_closed", True))
        self.ours.begin()

    def start_call(self) -> None:
        rng = self.rng
        if len(self.open_calls()) >= 6:
            return
        kind = rng.choice(("unary", "bidi"))
        exchange = self.new_exchange(kind, rng.randrange(5), 1 if kind == "unary" else rng.randrange(4))
        is_paced = rng.random() < 0.5

        def received(message: bytes) -> None:
            assert not exchange.is_over, "a message for a call that is over"
            exchange.delivered.append(message)
            if is_paced:
                exchange.unconsumed.append(message)
            if rng.random() < 0.05:
                self.our_abort(exchange)

        def ended(failure: Failure | None) -> None:
            assert not exchange.is_over, "the call is over already"
            assert failure is None or failure.status != 0
            exchange.is_over, self.outcomes[exchange.stream] = True, failure

        def accepted(headers: Mapping[str, str]) -> None:
            assert exchange.stream not in self._accepted, "the call has been accepted already"
            self._accepted[exchange.stream] = headers

        block = headers_of(f"/{kind}", "node", exchange.metadata.items())
        request = exchange.from_us[0] if kind == "unary" else None
        if call := self.ours.call(block, request, received, ended, accepted, is_paced=is_paced):
            exchange.stream = call.stream
            self.exchanges[call.stream], self._calls[call.stream] = exchange, call
            self._unsent[call.stream] = deque(exchange.from_us if request is None else ())

    def our_step(self, exchange: Exchange) -> None:
        """Consume a response message of a call, or send its next request message."""
        call, unsent = self._calls[exchange.stream], self._unsent[exchange.stream]
        if self.may_consume(exchange):
            self.ours.taken(call, exchange.unconsumed.popleft())
        elif unsent:
            self.ours.send(call, unsent.popleft())

    def our_abort(self, exchange: Exchange) -> None:
        self.ours.cancel(self._calls[exchange.stream])
        exchange.is_over = exchange.is_aborted = True

    def go_away(self) -> None:
        self._last_served = min(self._last_served, self.h2.highest_inbound_stream_id)
        self.to_us += hyperframe.GoAwayFrame(last_stream_id=self._last_served).serialize()

    def is_open_in_h2(self, exchange: Exchange) -> bool:
        return exchange.stream <= self._last_served and super().is_open_in_h2(exchange)

    def on_event(self, event: Any, exchange: Exchange) -> None:
        if isinstance(event, events.RequestReceived):
            assert not self.h2.remote_settings.enable_push, "a PUSH_PROMISE would be an error to our client"
            exchange.h2_is_sending = True

    def h2_send(self, exchange: Exchange) -> None:
        rng, stream = self.rng, exchange.stream
        if not (exchange.h2_is_sending and self.is_open_in_h2(exchange)):
            return
        head = [(":status", "200"), *GRPC, *exchange.metadata.items()]
        trailers = [("grpc-status", str(exchange.status)), ("grpc-message", quote(exchange.text))]
        is_request_whole = exchange.h2_received == framed(exchange.from_us)
        if stream not in self._responding and rng.random() < 0.1:
            self.h2.send_headers(stream, [(":status", "103")])
        elif stream not in self._responding and (exchange.from_h2 or rng.random() < 0.5):
            self._responding.add(stream)
            self.h2.send_headers(stream, head)
        elif exchange.h2_unsent and rng.random() < 0.99:
            self.h2_send_data(exchange, may_end=False)
        elif is_request_whole or rng.random() < 0.1:
            exchange.is_aborted |= bool(exchange.h2_unsent) or not is_request_whole
            exchange.h2_is_sending = False
            self.h2.send_headers(stream, trailers if stream in self._responding else head + trailers, True)

    def finish(self) -> None:
        self.settle()
        unserved = [exchange for exchange in self.exchanges.values() if exchange.stream > self._last_served]
        for exchange in unserved:
            exchange.is_aborted = True
        super().finish()
        assert not (self.ours.has_calls or self.ours.has_unsent)
        for stream, failure in self.outcomes.items():
            assert bool(failure and failure.is_unserved) == (stream > self._last_served)
            exchange = self.exchanges[stream]
            if failure is None:  # a success has delivered every byte that h2 sent
                assert framed(exchange.delivered) + exchange.h2_unsent == framed(exchange.from_h2)

    def check_outcome(self, exchange: Exchange) -> None:
        failure = self.outcomes[exchange.stream]
        assert (failure and failure[:2]) == ((exchange.status, exchange.text) if exchange.status else None)
        assert exchange.metadata.items() <= exchange.h2_headers.items()
        if exchange.stream in self._responding:
            assert exchange.metadata.items() <= self._accepted[exchange.stream].items()

    def settle(self) -> None:
        """Deliver everything in flight; check that our client will credit h2 every byte, padding too."""
        super().settle()
        for exchange in () if self.corrupt else filter(self.is_open_in_h2, self.open_calls()):
            window = self.h2.streams[exchange.stream].outbound_flow_control_window
            assert (
                window + self._calls[exchange.stream].received == self.h2.remote_settings.initial_window_size
            )

    def disconnect(self) -> None:
        self.ours.lost("disconnected")
        assert not (self.open_calls() or self.ours.has_calls or self.ours.has_unsent)
