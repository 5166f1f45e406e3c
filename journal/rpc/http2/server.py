"""The server side of a built-in HTTP/2 connection, which turns frames into calls and responses into frames.

It hands each complete request to its ``CallDispatcher``, and writes the responses of one loop iteration
together. Memory is bounded: the dispatcher limits calls and buffered requests across all connections,
clients that do not read their responses are disconnected, and HTTP/2 flow control bounds the rest.
"""

import asyncio
import math
import ssl
from collections.abc import Callable, Iterable
from typing import Any, cast

from journal.rpc.call import Call, CallDispatcher, RequestHead, Trailers
from journal.rpc.channels import enable_keepalive
from journal.rpc.http2 import frames
from journal.rpc.http2.end import HEADERS_BYTES_MAX, Http2End
from journal.rpc.http2.frames import MESSAGE_PREFIX_BYTES, Code, Header, Http2Error
from journal.security.credentials import caller_of
from journal.security.owner import with_user
from journal.security.policy import NOBODY

RECEIVE_WINDOW_BYTES = 16 * 1024 * 1024
"""The receive window of a whole connection."""
PREFACE_S = 10.0
"""Time limit for a client to send its preface and SETTINGS."""
LINGER_S = 1.0
"""Time allowed for a client to read the final frames when its connection is closed."""
GOAWAY_GRACE_S = 10.0
"""Grace period for open calls after a GOAWAY that asks the client to reconnect."""
_INVALID_ARGUMENT, _DEADLINE_EXCEEDED, _RESOURCE_EXHAUSTED, _INTERNAL, _UNAVAILABLE = 3, 4, 8, 13, 14
_HTTP_METHOD_NOT_ALLOWED, _HTTP_NOT_GRPC = 405, 415
_UNREAD_BYTES = 256 * 1024
"""Backpressure: no requests are read from a client while this many response bytes are unread."""


class _Unsent:
    """A response message blocked by flow control, and the offset up to which it has been sent.

    The offset begins below zero, in the message's prefix. Joining the two would copy many megabytes.
    """

    __slots__ = ("call", "data", "is_last", "offset")

    def __init__(self, call: Call, data: bytes, *, is_last: bool) -> None:
        self.call = call
        self.data = data
        self.is_last = is_last
        self.offset = -MESSAGE_PREFIX_BYTES


class Connection(Http2End, asyncio.Protocol):
    """The server side of one HTTP/2 connection; implements ``CallConnection`` and ``ServedConnection``."""

    receive_window_bytes = RECEIVE_WINDOW_BYTES

    def __init__(
        self,
        acceptor: CallDispatcher[Connection],
        loop: asyncio.AbstractEventLoop,
        *,
        is_at_loopback_port: bool = False,
    ) -> None:
        super().__init__()
        self._dispatcher = acceptor
        self._loop = loop
        self._is_at_loopback_port = is_at_loopback_port
        self._transport: asyncio.Transport | None = None
        message_bytes_max = acceptor.request_bytes_max + MESSAGE_PREFIX_BYTES
        self._receive_window = max(message_bytes_max, frames.DEFAULT_WINDOW_BYTES)  # of each stream
        self._calls: dict[int, Call] = {}
        self._out: list[bytes | memoryview] = []
        self._is_flush_due = False
        self._unsent: dict[int, _Unsent] = {}
        self._unsent_replies = 0  # entries of _unsent that are the last message of a finished call
        self._unsent_bytes = 0  # their total size
        self.stream_bytes = 0
        self._refused: set[int] = set()  # streams answered before their request body, which may still come
        self._unfinished: set[int] = set()  # streams with incomplete requests at the last ``end_unfinished``
        self._is_paused = False
        self._last_served: int | None = None  # the stream id in the GOAWAY that ``leave`` sent
        self._timer: asyncio.TimerHandle | None = None
        self.caller = NOBODY
        self.certificate = b""
        self.trusted_until = math.inf
        self.done: asyncio.Future[None] = loop.create_future()

    @property
    def unread_bytes(self) -> int:
        return self._unsent_bytes + (self._transport.get_write_buffer_size() if self._transport else 0)

    @property
    def unflushed_bytes(self) -> int:
        return sum(map(len, self._out))

    def end_unfinished(self) -> None:
        unfinished = {
            call.stream
            for call in self._calls.values()
            if not (call.is_complete or call.is_served) and call.receive is None
        }
        for stream in unfinished & self._unfinished:
            self._calls[stream].fail(_DEADLINE_EXCEEDED, "the request was not completed")
        self._unfinished = unfinished

    def check_alive(self) -> None:
        """Ping a client that has open calls and has been silent since the previous check; disconnect it if
        it is still silent at the next. TCP keepalive detects a dead host sooner, but not behind a proxy."""
        self._silent_checks = self._silent_checks + 1 if self._calls else 0
        if self._silent_checks == 2:
            self._write(frames.frame(frames.PING, 0, 0, bytes(8)))
        elif self._silent_checks > 2:
            self.abort()

    def largest_stream(self) -> Call:
        waiting = {call: call.held for call in self._calls.values() if call.is_paced}
        for unsent in self._unsent.values():
            if not unsent.is_last:
                waiting[unsent.call] = waiting.get(unsent.call, 0) + len(unsent.data)
        return max(waiting, key=lambda call: waiting[call])

    @property
    def calls_open(self) -> int:
        return len(self._calls)

    @property
    def peer_name(self) -> Any:
        """The client's address, or None once disconnected."""
        return self._transport.get_extra_info("peername") if self._transport is not None else None

    # -- asyncio's side -----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        tls = transport.get_extra_info("ssl_object")
        caller, socket = (
            caller_of(transport.get_extra_info("peername"), tls),
            transport.get_extra_info("socket"),
        )
        self.caller = with_user(caller, socket, is_at_loopback_port=self._is_at_loopback_port)
        if self.caller.identity is not None:
            self.trusted_until = ssl.cert_time_to_seconds(tls.getpeercert()["notAfter"])
            self.certificate = ssl.DER_cert_to_PEM_cert(tls.getpeercert(binary_form=True)).encode()
        if not self._dispatcher.opened(self):
            self._transport.abort()
            return
        self._transport.set_write_buffer_limits(high=_UNREAD_BYTES)
        enable_keepalive(socket)
        self._out.append(  # flushed once the client's preface has arrived
            frames.settings(
                {
                    frames.MAX_CONCURRENT_STREAMS: self._dispatcher.streams_max,
                    frames.INITIAL_WINDOW_SIZE: self._receive_window,
                    frames.MAX_HEADER_LIST_SIZE: HEADERS_BYTES_MAX,
                }
            )
            + frames.window_update(0, RECEIVE_WINDOW_BYTES - frames.DEFAULT_WINDOW_BYTES)
        )
        self._timer = self._loop.call_later(PREFACE_S, self.abort)

    def connection_lost(self, _error: Exception | None) -> None:
        self._is_closing = True
        self._transport = None
        self._stop_timer()
        self._drop_all()
        self._dispatcher.closed(self)
        if not self.done.done():
            self.done.set_result(None)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def pause_writing(self) -> None:
        self._is_paused = True
        if self._transport is not None:
            self._transport.pause_reading()
        self._dispatcher.unread(_UNREAD_BYTES)

    def resume_writing(self) -> None:
        self._is_paused = False
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()
        for call in self._calls.values():
            _wake_writer(call)

    def eof_received(self) -> bool:
        return False  # treat a half-close as a disconnect

    def _on_preface(self, data: bytes) -> int:
        preface = frames.PREFACE
        if not preface.startswith(data[: len(preface)]):
            is_http1 = data[:1].isupper() and not data.startswith(preface[:3])
            if not (is_http1 and self._transport and self._dispatcher.hand_over(self, self._transport, data)):
                raise Http2Error(Code.PROTOCOL_ERROR, "expected the HTTP/2 preface: this port serves gRPC")
            self.connection_lost(None)
            return len(data)
        if len(data) < len(preface):
            return 0
        self._has_begun = True
        self.flush()
        return len(preface)

    def _on_data(self, flags: int, stream: int, payload: bytes) -> None:
        call = self._calls.get(stream)
        if call is None:
            self._check_was_open(stream)
            self._on_refused_body(stream, is_last=bool(flags & frames.END_STREAM))
            return
        if call.is_complete:
            raise Http2Error(Code.STREAM_CLOSED, "data after the end of a request")
        data = frames.unpadded(flags, payload)
        if len(data) < len(payload) and call.receive is None and not flags & frames.END_STREAM:
            # The window fits the largest message, but not padding between its parts, so refund that.
            self._write(frames.window_update(stream, len(payload) - len(data)))
        self._on_request(call, data, len(payload), is_last=bool(flags & frames.END_STREAM))

    def _on_request(self, call: Call, data: bytes, size: int, *, is_last: bool) -> None:
        """Handle the next part of a request's body. ``size`` is the length of ``data`` plus its padding."""
        call.is_complete = is_last
        call.has_request_data = True
        if call.receive is not None:
            self._on_request_stream(call, call.receive, data, size, is_last=is_last)
        elif call.is_served:
            if data:  # the first message is being served, so the status must not imply that it had no effect
                call.abandon(_INTERNAL, "expected one message, got a second")
        elif call.part is None and (is_last or frames.is_one_message(data)):
            self._serve(call, data)
        else:
            self._collect(call, data)

    def _collect(self, call: Call, data: bytes) -> None:
        """Buffer part of a request that spans several frames."""
        part = call.part = bytearray() if call.part is None else call.part
        part += data
        if not self.hold(call, len(data)):
            return
        length = _length_of(part) if len(part) >= MESSAGE_PREFIX_BYTES else len(part)
        if call.is_complete or len(part) >= MESSAGE_PREFIX_BYTES + length:
            whole = bytes(part)
            self._release_request(call)
            self._serve(call, whole)
        elif length > self._dispatcher.request_bytes_max:
            self._refuse_size(call, length)

    def _on_request_stream(
        self, call: Call, receive: Callable[[bytes], None], data: bytes, size: int, *, is_last: bool
    ) -> None:
        """Deliver each complete message of a streamed request."""
        call.received += size
        # Peers' streams are unpaced, and exempt from the buffer limit, so that clients cannot make them fail.
        if call.is_paced and not self.hold(call, len(data)):
            return
        try:
            self._deliver_messages(call, receive, data)
        except Http2Error as error:
            call.abandon(_INTERNAL, str(error))
        if call.is_over:
            return
        if not is_last:
            self._open_window(call)
        elif call.part is None:
            (call.finished or call.end)()
        else:
            call.abandon(_INVALID_ARGUMENT, "request: ended in the middle of a message")

    def _deliver_messages(self, call: Call, receive: Callable[[bytes], None], data: bytes) -> None:
        take = bytes if call.is_paced else frames.plain
        if call.part is None and frames.is_one_message(data):
            receive(take(data))
            return
        part = call.part = bytearray() if call.part is None else call.part
        part += data
        for message in frames.messages(part, take):
            receive(message)
            if call.is_over:
                return
        if not part:
            call.part = None
        elif len(part) >= MESSAGE_PREFIX_BYTES and _length_of(part) > self._dispatcher.request_bytes_max:
            self._refuse_size(call, _length_of(part))

    def taken(self, call: Call, size: int) -> None:
        self.hold(call, -size)
        if not call.is_complete:
            self._open_window(call)

    def _open_window(self, call: Call) -> None:
        """Send a window update once half of the stream's window has been consumed."""
        untaken = call.held - len(call.part or b"") if call.is_paced else 0
        more = call.received - untaken
        if more > self._receive_window // 2:
            call.received -= more
            self._write(frames.window_update(call.stream, more))

    def hold(self, call: Call, more: int) -> bool:
        call.held += more
        if call.is_paced:
            self.stream_bytes += more
            self._dispatcher.count_stream_bytes(self, more)
        else:
            self._dispatcher.hold(call, more)
        return not call.is_over

    def _release_request(self, call: Call) -> None:
        call.part = None
        if call.held:
            self.hold(call, -call.held)

    def _serve(self, call: Call, data: bytes) -> None:
        """Dispatch a request that must be exactly one gRPC message, without waiting for END_STREAM."""
        call.is_served = True
        length = len(data) - MESSAGE_PREFIX_BYTES
        if not frames.is_one_message(data):
            call.fail(_INVALID_ARGUMENT, "request: must be one message, got none, a partial one, or several")
        elif length > self._dispatcher.request_bytes_max:
            self._refuse_size(call, length)
        elif not data[0]:
            self._dispatcher.serve(call, data[MESSAGE_PREFIX_BYTES:])
        elif self.hold(call, len(data)):
            self._dispatcher.unpack(call, data)

    def _refuse_size(self, call: Call, length: int) -> None:
        limit = self._dispatcher.request_bytes_max
        why = f"the message has {length} bytes, more than the {limit} that are allowed"
        call.abandon(_RESOURCE_EXHAUSTED, why)

    # -- headers ----------------------------------------------------------------------------------

    def _on_header_block(self, stream: int, flags: int, block: bytes) -> None:
        head: RequestHead = self._decode_headers(block)  # for any stream, to keep the HPACK table in sync
        call = self._calls.get(stream)
        if call is not None:  # request trailers, whose content is ignored
            if not flags & frames.END_STREAM or call.is_complete:
                raise Http2Error(Code.PROTOCOL_ERROR, "headers in the middle of a request, or after it")
            self._on_request(call, b"", 0, is_last=True)
            return
        if stream <= self._last_stream and stream & 1:  # trailers of a finished call
            self._on_refused_body(stream, is_last=True)
            return
        if not stream & 1:
            raise Http2Error(Code.PROTOCOL_ERROR, f"a client may not open stream {stream}")
        self._last_stream = stream
        if self._last_served is not None:
            return  # the GOAWAY has told the client that this stream is not served
        if self._is_full:
            self._write(frames.reset(stream, Code.REFUSED_STREAM))
            return
        if head.http_status:
            self._write(self._with_table_update(frames.http_failure(stream, head.http_status)))
            if not flags & frames.END_STREAM:
                self._refuse(stream)
            return
        call = self._calls[stream] = Call(self, stream, head)
        call.is_complete = bool(flags & frames.END_STREAM)
        self._dispatcher.begun(call)
        if call.is_complete and not call.is_over:
            self._on_request(call, b"", 0, is_last=True)

    @property
    def _is_full(self) -> bool:
        """True if the limit on open calls is reached. A response blocked by flow control counts as one."""
        return len(self._calls) + self._unsent_replies >= self._dispatcher.streams_max

    def _parse_headers(self, headers: list[Header]) -> RequestHead:
        path, method, content_type = "", b"", b""
        metadata = {}
        for name, value in headers:
            if name == b":path":
                path = value.decode("latin-1")
            elif name == b":method":
                method = value
            elif name == b"content-type":
                content_type = value
            elif not name.startswith(b":"):
                metadata[name.decode("latin-1")] = value.decode("latin-1")
        if method != b"POST":
            return RequestHead(None, _HTTP_METHOD_NOT_ALLOWED, "")
        if not content_type.startswith(b"application/grpc"):
            return RequestHead(None, _HTTP_NOT_GRPC, "")
        return RequestHead(self._dispatcher.route(path, metadata), 0, metadata.get("grpc-encoding", ""))

    # -- other frames ---------------------------------------------------------------------------------

    def _on_first_settings(self) -> None:
        self._stop_timer()

    def _on_stream_window(self, stream: int, more: int) -> None:
        unsent = self._unsent.get(stream)
        call = unsent.call if unsent is not None else self._calls.get(stream)
        if call is None:
            self._check_was_open(stream)
            return
        call.credit += more
        if self._stream_window + call.credit > frames.WINDOW_MAX:
            raise Http2Error(Code.FLOW_CONTROL_ERROR, "a window of more than 2 GiB")
        if unsent is not None:
            self._send_rest(unsent)

    def _on_reset(self, stream: int, payload: bytes) -> None:
        self._check_was_open(stream)
        if (call := self._calls.get(stream)) is not None:
            self._drop(call)
        self._refused.discard(stream)
        self._drop_unsent(stream)

    def _buffer(self, unsent: _Unsent) -> None:
        """Buffer a response message until the client's flow-control window opens."""
        self._unsent[unsent.call.stream] = unsent
        if unsent.is_last:
            self._unsent_replies += 1
            self._unsent_bytes += len(unsent.data)
        else:
            self.stream_bytes += len(unsent.data)
            self._dispatcher.count_stream_bytes(self, len(unsent.data))

    def _drop_unsent(self, stream: int) -> None:
        """Discard the response message that flow control has blocked on a stream, if any."""
        unsent = self._unsent.pop(stream, None)
        if unsent is None:
            return
        if unsent.is_last:
            self._unsent_replies -= 1
            self._unsent_bytes -= len(unsent.data)
        else:
            self.stream_bytes -= len(unsent.data)
            self._dispatcher.count_stream_bytes(self, -len(unsent.data))

    def _drop(self, call: Call) -> None:
        """End a call that the client has abandoned."""
        self._finish(call)
        call.leave()
        if call.gone is not None:
            call.gone()

    def _drop_all(self) -> None:
        for call in list(self._calls.values()):
            self._drop(call)
        for stream in list(self._unsent):
            self._drop_unsent(stream)
        self._out.clear()

    def _finish(self, call: Call) -> None:
        call.is_over = True
        _wake_writer(call)
        self._release_request(call)
        del self._calls[call.stream]
        self._dispatcher.ended(call)

    # -- replies ------------------------------------------------------------------------------------

    def reply(self, call: Call, message: bytes) -> None:
        self._finish(call)
        size = len(message) + MESSAGE_PREFIX_BYTES
        if size <= frames.FRAME_BYTES_MAX and size <= min(self._window, self._stream_window + call.credit):
            self._window -= size
            self._write(self._with_table_update(frames.whole_reply(call.stream, message)))
            self._stop_request(call)
            return
        self._write(self._with_table_update(frames.reply_head(call.stream)))
        self._send_later(call, message, is_last=True)

    def begin(self, call: Call, metadata: Iterable[tuple[str, str]] = ()) -> None:
        call.has_begun = True
        self._write(self._with_table_update(frames.reply_head(call.stream, metadata)))

    def send(self, call: Call, message: bytes) -> bool:
        if not call.has_begun:
            self.begin(call)
        size = len(message) + MESSAGE_PREFIX_BYTES
        if size <= min(self._window, self._stream_window + call.credit) and call.stream not in self._unsent:
            call.credit -= size
            self._window -= size
            for part in frames.whole_message(call.stream, message):
                self._write(part)
        else:
            self._send_later(call, message, is_last=False)
        return not (self._is_paused or call.stream in self._unsent)

    def _send_later(self, call: Call, message: bytes, *, is_last: bool) -> None:
        assert call.stream not in self._unsent, "one message at a time"
        unsent = _Unsent(call, message, is_last=is_last)
        if not self._send_part(unsent):
            self._buffer(unsent)
        if is_last:
            self._dispatcher.unread(len(unsent.data))

    async def drained(self, call: Call) -> None:
        while not call.is_over and (self._is_paused or call.stream in self._unsent):
            call.room = self._loop.create_future()
            await call.room

    def end(self, call: Call) -> None:
        stream = call.stream
        self._finish(call)
        if (unsent := self._unsent.get(stream)) is not None:  # the trailers must wait for this message
            self._drop_unsent(stream)
            unsent.is_last = True
            self._buffer(unsent)
            self._dispatcher.unread(len(unsent.data))
            return
        if not call.has_begun:
            self._write(self._with_table_update(frames.reply_head(stream)))
        self._write(self._with_table_update(frames.reply_tail(stream)))
        self._stop_request(call)

    def fail(self, call: Call, status: int, text: str, trailers: Trailers) -> None:
        self._finish(call)
        self._drop_unsent(call.stream)
        reply = frames.failure(call.stream, status, text, trailers, has_begun=call.has_begun)
        self._write(self._with_table_update(reply))
        self._stop_request(call)

    def _stop_request(self, call: Call) -> None:
        """After the response is written, stop the client from sending the rest of its request."""
        if call.is_complete:
            return
        if call.has_request_data:
            self._write(frames.reset(call.stream, Code.NO_ERROR))
        else:
            self._refuse(call.stream)

    def _refuse(self, stream: int) -> None:
        """Remember a stream that was answered before its request body arrived. It is reset only if the body
        exceeds one frame: a small body is already in flight, and curl fails if a reset crosses it."""
        if len(self._refused) >= self._dispatcher.streams_max:
            self._write(frames.reset(self._refused.pop(), Code.NO_ERROR))
        self._refused.add(stream)

    def _on_refused_body(self, stream: int, *, is_last: bool) -> None:
        """Handle the request body of a call that was answered early: reset the stream if more is to come.
        Otherwise send a PING, because curl 7.88 notices that the stream has closed only on its next read."""
        if stream in self._refused:
            self._refused.discard(stream)
            ping = frames.frame(frames.PING, 0, 0, bytes(8))
            self._write(ping if is_last else frames.reset(stream, Code.NO_ERROR))

    def _send_blocked(self) -> None:
        """Send as much of the buffered responses as flow control now allows, oldest first."""
        for unsent in list(self._unsent.values()):
            if self._window <= 0:
                return
            self._send_rest(unsent)

    def _send_rest(self, unsent: _Unsent) -> None:
        offset = unsent.offset
        if self._send_part(unsent):
            self._drop_unsent(unsent.call.stream)
        elif unsent.offset > offset and not unsent.is_last:
            self._dispatcher.took_part(self)

    def _send_part(self, unsent: _Unsent) -> bool:
        """Send as much of a message as the windows allow; return whether it is now fully sent."""
        data, stream = memoryview(unsent.data), unsent.call.stream
        while unsent.offset < len(data):
            room = min(self._window, self._stream_window + unsent.call.credit, frames.FRAME_BYTES_MAX)
            if room <= 0:
                return False
            start, size = unsent.offset, min(room, len(data) - unsent.offset)
            self._write(frames.HEADER.pack(size >> 8, size & 0xFF, frames.DATA, 0, stream))
            if start < 0:
                self._out.append(frames.message_prefix(len(data))[start:][:size])
            unsent.offset += size
            # A view: a response of many megabytes is copied only by ``flush``.
            self._out.append(data[max(start, 0) : max(unsent.offset, 0)])
            unsent.call.credit -= size
            self._window -= size
        if unsent.is_last:
            self._write(self._with_table_update(frames.reply_tail(stream)))
            self._stop_request(unsent.call)
        else:
            _wake_writer(unsent.call)
        return True

    def _write(self, data: bytes) -> None:
        self._out.append(data)
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        self._is_flush_due = False
        out, self._out = self._out, []
        if self._transport is not None and out and not self._transport.is_closing():
            self._transport.write(b"".join(out))

    # -- closing ------------------------------------------------------------------------------------

    def abort(self) -> None:
        """Close the connection at once, without GOAWAY; calls in flight get no response."""
        self._is_closing = True
        self._drop_all()
        if self._transport is not None:
            self._transport.abort()

    def close(self) -> None:
        """Send GOAWAY, flush the pending responses, and close."""
        if not self._is_closing:
            self._close_with_goaway(Code.NO_ERROR, "the node is stopping")

    def evict(self, why: str) -> None:
        """Send GOAWAY with the reason and release the socket now, whether or not the client reads it."""
        if not self._is_closing:
            self._close_with_goaway(Code.NO_ERROR, why)
        self.abort()

    def leave(self, why: str) -> None:
        """Ask the client to reconnect: send GOAWAY, and let it close once its open calls have ended. The
        server closes only after ``GOAWAY_GRACE_S``, because that could discard data already sent."""
        if not self._is_closing and self._last_served is None:
            self._last_served = self._last_stream
            self._write(frames.goaway(self._last_stream, Code.NO_ERROR, why))
            self._stop_timer()
            self._timer = self._loop.call_later(GOAWAY_GRACE_S, self.dismiss, _UNAVAILABLE, why)

    def dismiss(self, status: int, why: str, trailers: Trailers = ()) -> None:
        """Fail all calls with a gRPC status and close the connection."""
        for call in list(self._calls.values()):
            call.abandon(status, why, trailers)
        if not self._is_closing:
            self._close_with_goaway(Code.NO_ERROR, why)

    def _close_with_goaway(self, code: Code, why: str) -> None:
        self._is_closing = True
        last_served = self._last_stream if self._last_served is None else self._last_served
        self._out.append(frames.goaway(last_served, code, why))
        self.flush()
        if self._transport is not None:
            self._transport.close()
            self._stop_timer()
            self._timer = self._loop.call_later(LINGER_S, self.abort)


def _length_of(part: bytearray) -> int:
    """Return the message length from the prefix at the front of ``part``."""
    return int.from_bytes(part[1:MESSAGE_PREFIX_BYTES], "big")


def _wake_writer(call: Call) -> None:
    if call.room is not None and not call.room.done():
        call.room.set_result(None)
