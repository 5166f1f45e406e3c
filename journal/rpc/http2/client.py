"""The client side of a built-in HTTP/2 connection to a node, used by peers and clients. No I/O.

Bytes from the node go into ``data_received``, and bytes for it come out of ``write``. A call's request and
its response may each be one message or a stream.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from journal.rpc.http2 import frames
from journal.rpc.http2.end import Http2End
from journal.rpc.http2.frames import MESSAGE_PREFIX_BYTES, Code, Header, Http2Error

RECEIVE_WINDOW_BYTES = 64 * 1024 * 1024
"""The receive window of the whole connection."""
STREAM_WINDOW_BYTES = 4 * 1024 * 1024
"""The receive window of one call. With ``is_paced`` it reopens only as the caller consumes messages."""
_TRANSFER_GAP_S_MAX, _TRANSFER_BYTES_PER_S_MIN = 1.0, 4000
_GRPCIO_SETTING = 0xFE03  # GRPC_ALLOW_TRUE_BINARY_METADATA, which only grpcio's C core sends
_DEFAULT_STREAMS_MAX = 100
"""Limit on concurrent calls until the node's SETTINGS give another."""
_STREAM_MAX = 2**31 - 1  # the highest stream id
_UNAVAILABLE, _INTERNAL = 14, 13  # gRPC status codes
_FAILURE_STATUSES = {str(status): status for status in range(1, 17)}


class Failure(NamedTuple):
    """The error with which a call ended."""

    status: int
    """The gRPC status code; never 0."""
    text: str
    trailers: tuple[tuple[str, str | bytes], ...] = ()
    is_unserved: bool = False
    """True if the node certainly did not process the call."""


class ClientCall:
    """One outgoing gRPC call. Its callbacks run in ``Http2Client``'s input methods and must not raise."""

    __slots__ = (
        "accepted",
        "credit",
        "ended",
        "is_complete",
        "is_last_unsent",
        "is_paced",
        "message",
        "part",
        "received",
        "stream",
        "unsent",
        "untaken",
    )

    def __init__(
        self,
        stream: int,
        message: Callable[[bytes], None],
        ended: Callable[[Failure | None], None],
        accepted: Callable[[Mapping[str, str]], None] | None,
        is_paced: bool,
    ) -> None:
        self.stream = stream
        self.message = message
        self.ended = ended
        self.accepted = accepted
        self.is_paced = is_paced
        self.received = 0
        """Bytes received since the last window update for this call."""
        self.untaken = 0
        """Bytes of delivered messages that are not yet consumed."""
        self.part = bytearray()
        """The bytes received so far of an incomplete response message."""
        self.credit = 0
        """The stream's send window relative to the initial size: window updates minus bytes sent."""
        self.unsent = bytearray()
        """Request bytes blocked by flow control."""
        self.is_last_unsent = False
        self.is_complete = False
        """True once the whole request has been sent."""


class Http2Client(Http2End):
    """The client side of one HTTP/2 connection to a node, without I/O. Call ``begin`` first."""

    receive_window_bytes = RECEIVE_WINDOW_BYTES

    def __init__(self, write: Callable[[bytes], None], closing: Callable[[str], None]) -> None:
        """``closing`` gets the reason for a protocol error; it must close the socket and call ``lost``."""
        super().__init__()
        self._has_begun = True
        self._write_out = write
        self._closing = closing
        self._next_stream = 1
        self._streams_max = _DEFAULT_STREAMS_MAX
        self._calls: dict[int, ClientCall] = {}
        self._unsent: dict[int, ClientCall] = {}
        self._is_leaving = False
        self.is_server_grpcio = False
        """True once the server's SETTINGS have shown that it is grpcio's."""
        self.freed: Callable[[], None] = lambda: None
        """Called when a call has ended, so that another one can start."""

    @property
    def has_calls(self) -> bool:
        return bool(self._calls)

    @property
    def is_full(self) -> bool:
        """True if the node's limit on concurrent calls is reached."""
        return len(self._calls) >= self._streams_max

    @property
    def is_spent(self) -> bool:
        """True if this connection will never accept another call."""
        return self._is_closing or self._is_leaving or self._next_stream > _STREAM_MAX

    @property
    def has_settings(self) -> bool:
        """True once the node's SETTINGS have arrived, which shows that it speaks HTTP/2."""
        return self._has_settings

    @property
    def is_mid_frame(self) -> bool:
        """True if only part of a frame has arrived: the node has responded, and the network is the delay."""
        return bool(self._rest)

    @property
    def has_unsent(self) -> bool:
        """True if any request is blocked by flow control."""
        return bool(self._unsent)

    def begin(self) -> None:
        """Send the connection preface, settings and initial window."""
        self._write(
            frames.PREFACE
            + frames.settings({frames.ENABLE_PUSH: 0, frames.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES})
            + frames.window_update(0, RECEIVE_WINDOW_BYTES - frames.DEFAULT_WINDOW_BYTES)
        )

    def call(
        self,
        block: bytes,
        message: bytes | None,
        received: Callable[[bytes], None],
        ended: Callable[[Failure | None], None],
        accepted: Callable[[Mapping[str, str]], None] | None = None,
        *,
        is_paced: bool = False,
    ) -> ClientCall | None:
        """Start a call with one request message or, if ``message`` is None, with a streamed request.

        ``block`` is the header block (``headers_of``). ``accepted`` gets the response headers, ``received``
        each response message, and ``ended`` the failure, or None on success. With ``is_paced``, the node can
        send at most one window beyond the messages reported as ``taken``. Returns None, without invoking any
        callback, if the connection ``is_full`` or ``is_spent``.
        """
        if self.is_spent or self.is_full:
            return None
        stream = self._last_stream = self._next_stream
        self._next_stream += 2
        call = self._calls[stream] = ClientCall(stream, received, ended, accepted, is_paced)
        head = self._with_table_update(frames.headers(stream, block, is_last=False))
        if message is None:
            self._write(head)
        else:
            self._send(call, message, head, is_last=True)
        return call

    def send(self, call: ClientCall, message: bytes) -> None:
        """Send a message of a streamed request."""
        self._send(call, message, b"", is_last=False)

    def taken(self, call: ClientCall, message: bytes) -> None:
        """Report a response message of an ``is_paced`` call as consumed, so that the node may send more."""
        call.untaken -= len(message) + MESSAGE_PREFIX_BYTES
        self._open_window(call)

    def cancel(self, call: ClientCall) -> None:
        """Cancel a call: reset its stream, and invoke none of its callbacks."""
        if self._calls.pop(call.stream, None) is not None:
            self._unsent.pop(call.stream, None)
            self._write(frames.reset(call.stream, Code.CANCEL))
            self.freed()

    def lost(self, why: str) -> None:
        """Fail all calls because the connection has closed."""
        self._is_closing = True
        self._unsent.clear()
        failure = Failure(_UNAVAILABLE, why)
        while self._calls:
            _stream, call = self._calls.popitem()
            call.ended(failure)
        self.freed()

    # -- sending ----------------------------------------------------------------------------------

    def _send(self, call: ClientCall, message: bytes, before: bytes, *, is_last: bool) -> None:
        data = frames.message_prefix(len(message)) + message
        room = min(self._window, self._stream_window + call.credit)
        if call.unsent or len(data) > room:
            call.unsent += data
            call.is_last_unsent = is_last
            self._unsent[call.stream] = call
            if before:
                self._write(before)
            self._send_rest(call)
            return
        call.credit -= len(data)
        call.is_complete = is_last
        self._window -= len(data)
        self._write(before + frames.pieces(call.stream, data, is_last=is_last))

    def _send_blocked(self) -> None:
        """Send as much blocked data as the windows allow, oldest call first."""
        for call in list(self._unsent.values()):
            self._send_rest(call)

    def _send_rest(self, call: ClientCall) -> None:
        room = min(self._window, self._stream_window + call.credit, len(call.unsent))
        if room <= 0:
            return
        is_all = room == len(call.unsent)
        data = bytes(call.unsent[:room])
        del call.unsent[:room]
        call.credit -= room
        self._window -= room
        self._write(frames.pieces(call.stream, data, is_last=is_all and call.is_last_unsent))
        if is_all:
            call.is_complete = call.is_last_unsent
            del self._unsent[call.stream]

    def _write(self, data: bytes) -> None:
        if not self._is_closing:
            self._write_out(data)

    # -- receiving --------------------------------------------------------------------------------

    def _close_with_goaway(self, code: Code, why: str) -> None:
        self._write(frames.goaway(0, code, why))
        self._is_closing = True
        self._closing(f"{why} ({code.name})")

    def _on_setting(self, setting: int, value: int) -> None:
        self.is_server_grpcio |= setting == _GRPCIO_SETTING
        if setting == frames.MAX_CONCURRENT_STREAMS:
            self._streams_max = value

    def _on_stream_window(self, stream: int, more: int) -> None:
        self._check_was_open(stream)
        call = self._calls.get(stream)
        if call is not None:
            call.credit += more
            if self._stream_window + call.credit > frames.WINDOW_MAX:
                raise Http2Error(Code.FLOW_CONTROL_ERROR, "a window of more than 2 GiB")
            self._send_rest(call)

    def _on_goaway(self, payload: bytes) -> None:
        self._is_leaving = True
        last = int.from_bytes(payload[:4], "big") & 0x7FFFFFFF
        why = payload[8:].decode("utf-8", "replace") or "the node accepts no more calls on this connection"
        for stream in [stream for stream in self._calls if stream > last]:
            self._end(stream, Failure(_UNAVAILABLE, why, is_unserved=True))

    def _on_reset(self, stream: int, payload: bytes) -> None:
        self._check_was_open(stream)
        code = int.from_bytes(payload, "big")
        is_unserved = code == Code.REFUSED_STREAM
        self._end(stream, Failure(_UNAVAILABLE, f"the call was reset ({code})", is_unserved=is_unserved))

    def _end_answered(self, call: ClientCall, failure: Failure | None, *, is_whole: bool = True) -> None:
        """End a call that the node has answered. If the response (not ``is_whole``) or the request is
        unfinished, reset the stream, which would otherwise stay open on the node."""
        if not (is_whole and call.is_complete) and call.stream in self._calls:
            self._write(frames.reset(call.stream, Code.CANCEL))
        self._end(call.stream, failure)

    def _end(self, stream: int, failure: Failure | None) -> None:
        call = self._calls.pop(stream, None)
        if call is not None:
            self._unsent.pop(stream, None)
            call.ended(failure)
            self.freed()

    def _on_data(self, flags: int, stream: int, payload: bytes) -> None:
        call = self._calls.get(stream)
        if call is None:
            self._check_was_open(stream)
            return  # a late frame of a finished call
        data = frames.unpadded(flags, payload)
        call.received += len(payload)
        if not call.part and frames.is_one_message(data):
            self._deliver(call, frames.plain(data))
        else:
            call.part += data
            for message in frames.messages(call.part):
                self._deliver(call, message)
                if stream not in self._calls:  # the callback has cancelled the call
                    return
        self._open_window(call)
        if flags & frames.END_STREAM:
            self._end_answered(call, Failure(_INTERNAL, "the reply has no trailers"))

    @staticmethod
    def _deliver(call: ClientCall, message: bytes) -> None:
        if call.is_paced:
            call.untaken += len(message) + MESSAGE_PREFIX_BYTES
        call.message(message)

    def _open_window(self, call: ClientCall) -> None:
        """Send a window update once half of the stream's window has been consumed."""
        more = call.received - call.untaken
        if more > STREAM_WINDOW_BYTES // 2 and call.stream in self._calls:
            call.received -= more
            self._write(frames.window_update(call.stream, more))

    def _on_header_block(self, stream: int, flags: int, block: bytes) -> None:
        head: Mapping[str, str] = self._decode_headers(block)
        call = self._calls.get(stream)
        if call is None:
            self._check_was_open(stream)
            return
        is_whole = bool(flags & frames.END_STREAM)
        status = head.get(":status", "200")
        if status.startswith("1") and not is_whole:
            return  # a 1xx status: the final response follows
        if status != "200":
            self._end_answered(call, Failure(_UNAVAILABLE, f"HTTP status {status}"), is_whole=is_whole)
        elif is_whole:
            truncated = (
                Failure(_INTERNAL, "the reply ended in the middle of a message") if call.part else None
            )
            self._end_answered(call, _failure(head) or truncated)
        elif call.accepted is not None:
            accepted, call.accepted = call.accepted, None
            accepted(head)

    def _parse_headers(self, headers: list[Header]) -> Mapping[str, str]:
        return {name.decode("latin-1"): value.decode("latin-1") for name, value in headers}


def transfer_s(waited_s: float, received_bytes: int) -> float:
    """Return how much of a wait for the rest of a frame is transfer time, by which callers extend their
    timeouts. It is capped, so that a call on a stalled link still times out."""
    return min(waited_s, _TRANSFER_GAP_S_MAX, received_bytes / _TRANSFER_BYTES_PER_S_MIN)


def headers_of(path: str, authority: str, metadata: Iterable[tuple[str, str]]) -> bytes:
    """Return the HPACK-encoded request headers of a gRPC call to the method at ``path``."""
    return frames.pack_headers(
        [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", path.encode()),
            (b":authority", authority.encode()),
            (b"content-type", b"application/grpc"),
            (b"te", b"trailers"),
            *((name.encode(), value.encode()) for name, value in metadata),
        ]
    )


def _failure(head: Mapping[str, str]) -> Failure | None:
    """Return the failure that a call's trailers report, or None on success."""
    status = head.get("grpc-status", "")
    if status == "0":
        return None
    number = _FAILURE_STATUSES.get(status, _INTERNAL)
    text = frames.percent_decoded(head.get("grpc-message", ""))
    trailers = tuple((name, frames.metadata_of(name, value)) for name, value in head.items())
    return Failure(number, text, trailers)
