"""The server-side state of one gRPC call, and the interface between a transport and the dispatcher.

A transport's connection (``CallConnection``) delivers requests and writes responses. The dispatcher
(``CallDispatcher``) chooses the handler.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, Protocol

from journal.security.policy import Caller

Trailers = Iterable[tuple[str, str | bytes]]


class CallFailed(Exception):
    """Raised by a handler to fail its call with exactly this gRPC status and message."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = int(status)
        self.text = text


class RequestHead(NamedTuple):
    """A call's parsed request headers."""

    route: Any
    """How the dispatcher will handle the call: the result of ``CallDispatcher.route``."""
    http_status: int
    """The HTTP error status for a request that is not a gRPC call; otherwise 0."""
    encoding: str
    """The call's ``grpc-encoding`` header: the algorithm of its compressed messages."""


class CallConnection(Protocol):
    """The server connection, to which each ``Call`` method of the same name delegates."""

    caller: Caller

    def taken(self, call: Call, size: int) -> None: ...

    def hold(self, call: Call, more: int) -> bool: ...

    def begin(self, call: Call, metadata: Iterable[tuple[str, str]] = ()) -> None: ...

    def send(self, call: Call, message: bytes) -> bool: ...

    async def drained(self, call: Call) -> None: ...

    def end(self, call: Call) -> None: ...

    def reply(self, call: Call, message: bytes) -> None: ...

    def fail(self, call: Call, status: int, text: str, trailers: Trailers) -> None: ...

    def flush(self) -> None:
        """Send the buffered responses of all calls now."""


class Call:
    """One incoming gRPC call: the state of its request, and methods to send its response."""

    __slots__ = (
        "connection",
        "credit",
        "encoding",
        "finished",
        "gone",
        "has_begun",
        "has_request_data",
        "held",
        "is_complete",
        "is_over",
        "is_paced",
        "is_served",
        "part",
        "receive",
        "received",
        "room",
        "route",
        "stream",
        "work",
    )

    def __init__(self, connection: CallConnection, stream: int, head: RequestHead) -> None:
        self.connection = connection
        self.stream = stream
        self.route = head.route
        self.encoding = head.encoding
        self.part: bytearray | None = None
        """The bytes received so far of a message that spans several frames."""
        self.held = 0
        """Buffered request bytes, as counted against the dispatcher's limit."""
        self.has_request_data = False
        """True once any of the request body has arrived."""
        self.is_complete = False
        """True once the client has ended its side of the stream."""
        self.is_served = False
        """True once the message of a single-message request has arrived."""
        self.credit = 0
        """The stream's send window relative to the initial size: window updates minus bytes sent."""
        self.has_begun = False
        """True once the response headers are written."""
        self.is_over = False
        """True once the call has been answered, or abandoned by its client."""
        self.work: asyncio.Task[None] | None = None
        """The handler's task, to be cancelled if the call is abandoned."""
        self.receive: Callable[[bytes], None] | None = None
        """Receives each message of a streamed request. Must not raise."""
        self.finished: Callable[[], None] | None = None
        """Called at the end of a streamed request. If None, the call ends then."""
        self.gone: Callable[[], None] | None = None
        """Called when the client abandons a streamed request."""
        self.is_paced = False
        """If true, the receive window reopens only as the handler consumes messages (backpressure)."""
        self.received = 0
        """Bytes received on the stream since its last window update."""
        self.room: asyncio.Future[None] | None = None
        """Resolved when a streamed response may send more."""

    @property
    def caller(self) -> Caller:
        return self.connection.caller

    def accept(
        self,
        receive: Callable[[bytes], None],
        gone: Callable[[], None],
        metadata: Iterable[tuple[str, str]] = (),
    ) -> None:
        """Accept a streamed request, delivered message by message, and send the response headers now."""
        self.receive, self.gone = receive, gone
        self.begin(metadata)

    def pace(self, receive: Callable[[bytes], None], finished: Callable[[], None]) -> None:
        """Accept a streamed request with backpressure. ``receive`` gets each message with its length prefix;
        the client may send more only as the handler passes them to ``taken``."""
        self.receive, self.finished, self.is_paced = receive, finished, True

    def taken(self, message: bytes) -> None:
        """Report a request message from ``pace`` as consumed, which reopens the stream's receive window."""
        if not self.is_over:
            self.connection.taken(self, len(message))

    def hold(self, more: int) -> bool:
        """Count ``more`` buffered request bytes against the dispatcher's limit until the call ends.
        Return False if the call is over, for instance because this exceeded the limit."""
        return not self.is_over and self.connection.hold(self, more)

    def begin(self, metadata: Iterable[tuple[str, str]] = ()) -> None:
        """Send the response headers. Does nothing if the call is over."""
        if not self.is_over:
            self.connection.begin(self, metadata)

    def send(self, message: bytes) -> bool:
        """Send a message of a streamed response, unless the call is over. If this returns False, await
        ``drained`` before sending another."""
        return self.is_over or self.connection.send(self, message)

    async def drained(self) -> None:
        """Wait until flow control and the write buffer allow another response message."""
        if not self.is_over:
            await self.connection.drained(self)

    def end(self) -> None:
        """End a streaming call with status OK. Does nothing if the call is over."""
        if not self.is_over:
            self.connection.end(self)

    def reply(self, message: bytes) -> None:
        """Respond with a single message. Does nothing if the call is over."""
        if not self.is_over:
            self.connection.reply(self, message)

    def fail(self, status: int, text: str, trailers: Trailers = ()) -> None:
        """Respond with a gRPC error status. Does nothing if the call is over."""
        if not self.is_over:
            self.connection.fail(self, status, text, trailers)

    def abandon(self, status: int, text: str, trailers: Trailers = ()) -> None:
        """Fail the call and cancel its handler."""
        self.fail(status, text, trailers)
        self.leave()

    def leave(self) -> None:
        """Cancel the handler of a call that is over."""
        if self.work is not None:
            self.work.cancel()


class CallDispatcher[Connected](Protocol):
    """The dispatcher that serves the calls of all connections; ``Connected`` is the connection type."""

    streams_max: int
    """Limit on the open calls of one connection."""
    request_bytes_max: int
    """Limit on the size of a request message."""

    def opened(self, connection: Connected) -> bool:
        """Register a new connection; return False to reject it."""

    def closed(self, connection: Connected) -> None: ...

    def hand_over(self, connection: Connected, transport: asyncio.Transport, data: bytes) -> bool:
        """Take over a connection whose first bytes, ``data``, are HTTP/1. Return False if unsupported."""

    def begun(self, call: Call) -> None:
        """Register a new call. On return, a refused call is over, and a call with a streamed request has
        ``receive`` set."""

    def ended(self, call: Call) -> None:
        """Unregister a call that has been answered or abandoned."""

    def route(self, path: str, metadata: Mapping[str, str]) -> Any:
        """Return the ``Call.route`` for calls with these headers. Must not raise."""

    def serve(self, call: Call, message: bytes) -> None:
        """Start serving a call, and respond now or later. Must not raise."""

    def unpack(self, call: Call, message: bytes) -> None:
        """Decompress a call's request message, and then ``serve`` it."""

    def hold(self, call: Call, more: int) -> None:
        """Count ``more`` bytes of an incomplete or compressed request, and fail the call if over the limit.
        ``more`` is negative when they are released."""

    def took_part(self, connection: Connected) -> None:
        """Note that a client has taken a part of a buffered stream message, and so has not stalled."""

    def unread(self, more: int) -> None:
        """Note up to ``more`` response bytes that a client has not read. If all clients together exceed the
        limit on unread bytes, disconnect the one with the most."""

    def count_stream_bytes(self, connection: Connected, more: int) -> None:
        """Note that a connection's buffered stream bytes, in either direction, have grown by ``more``, and
        fail streams if over the limit. ``more`` is negative when they are released."""
