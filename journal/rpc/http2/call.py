"""One call to a node: what came of it so far, and the way of its reply.

A connection takes it apart and writes its frames (``Carrier``); what serves it is for the port to say
(``Acceptor``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, Protocol, TypeVar

from journal.rpc.http2 import frames
from journal.security.policy import Caller

Connected = TypeVar("Connected", contravariant=True)


class CallFailed(Exception):
    """Ends a call with exactly this status of gRPC and this text."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = int(status)
        self.text = text


class Head(NamedTuple):
    """What a call's headers come to."""

    route: Any
    """What the acceptor made of them."""
    http_status: int
    """0, or with what a request is answered that is no gRPC call."""
    encoding: str
    """How its messages are packed, those that are."""


class Carrier(Protocol):
    """What a call asks of its connection. Each does what the method of ``Call`` with its name says."""

    caller: Caller

    def taken(self, call: Call, size: int) -> None: ...

    def hold(self, call: Call, more: int) -> bool: ...

    def begin(self, call: Call, metadata: Iterable[tuple[str, str]] = ()) -> None: ...

    def send(self, call: Call, message: bytes) -> bool: ...

    async def drained(self, call: Call) -> None: ...

    def end(self, call: Call) -> None: ...

    def reply(self, call: Call, message: bytes) -> None: ...

    def fail(self, call: Call, reply: bytes) -> None: ...


class Call:
    """See the module."""

    __slots__ = (
        "connection",
        "credit",
        "encoding",
        "finished",
        "gone",
        "has_begun",
        "has_come",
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

    def __init__(self, connection: Carrier, stream: int, head: Head) -> None:
        self.connection = connection
        self.stream = stream
        self.route = head.route
        self.encoding = head.encoding
        self.part: bytearray | None = None
        """What has come of a message that does not come in one piece."""
        self.held = 0
        """Bytes of its request that are kept, and counted by the acceptor."""
        self.has_come = False
        """Some of its request has."""
        self.is_complete = False
        """The client has sent all of its request."""
        self.is_served = False
        """Its request was one message, and that has come."""
        self.credit = 0
        """How far the client has opened this stream's window beyond what they all begin with, less what was
        sent."""
        self.has_begun = False
        """The head of its reply is written."""
        self.is_over = False
        """It was answered, or nobody waits for an answer any more."""
        self.work: asyncio.Task[None] | None = None
        """What is to be cancelled when nobody waits any more."""
        self.receive: Callable[[bytes], None] | None = None
        """Takes the messages of a request that is a stream. Must not raise."""
        self.finished: Callable[[], None] | None = None
        """Called when the client has sent the last of them; None: that ends the call."""
        self.gone: Callable[[], None] | None = None
        """Called when the client has left such a stream."""
        self.is_paced = False
        """Its client may send ahead of what was ``taken`` only as much as its window has."""
        self.received = 0
        """Bytes of a stream since its window was last opened."""
        self.room: asyncio.Future[None] | None = None
        """Done when there is room for more of a reply that is a stream."""

    @property
    def caller(self) -> Caller:
        """Who makes it."""
        return self.connection.caller

    def accept(
        self,
        receive: Callable[[bytes], None],
        gone: Callable[[], None],
        metadata: Iterable[tuple[str, str]] = (),
    ) -> None:
        """Take a request that is a stream, message by message, and tell its client so at once."""
        self.receive, self.gone = receive, gone
        self.begin(metadata)

    def pace(self, receive: Callable[[bytes], None], finished: Callable[[], None]) -> None:
        """Take a request that is a stream, each message as it came, with its prefix; say when it is
        ``taken``."""
        self.receive, self.finished, self.is_paced = receive, finished, True

    def taken(self, message: bytes) -> None:
        """A message of a stream that is paced is kept no more."""
        if not self.is_over:
            self.connection.taken(self, len(message))

    def hold(self, more: int) -> bool:
        """Have the acceptor count so many bytes more of the request, for as long as the call lasts; return
        whether it goes on, or was failed because there are too many."""
        return not self.is_over and self.connection.hold(self, more)

    def begin(self, metadata: Iterable[tuple[str, str]] = ()) -> None:
        """Send the head of the reply. Does nothing where nobody waits any more."""
        if not self.is_over:
            self.connection.begin(self, metadata)

    def send(self, message: bytes) -> bool:
        """Send a message of a reply that is a stream; return whether there is room for another one.

        Does nothing where nobody waits any more.
        """
        return self.is_over or self.connection.send(self, message)

    async def drained(self) -> None:
        """Wait until there is room for another message."""
        if not self.is_over:
            await self.connection.drained(self)

    def end(self) -> None:
        """End a stream, of either side: it went well. Does nothing where it has ended."""
        if not self.is_over:
            self.connection.end(self)

    def reply(self, message: bytes) -> None:
        """Answer with a message. Does nothing where nobody waits any more."""
        if not self.is_over:
            self.connection.reply(self, message)

    def fail(self, status: int, text: str, trailers: Iterable[tuple[str, str | bytes]] = ()) -> None:
        """Answer with a gRPC status other than 0. Does nothing where nobody waits any more."""
        if not self.is_over:
            reply = frames.failure(self.stream, status, text, trailers, has_begun=self.has_begun)
            self.connection.fail(self, reply)

    def abandon(self, status: int, text: str, trailers: Iterable[tuple[str, str | bytes]] = ()) -> None:
        """``fail`` a call that is being worked on."""
        self.fail(status, text, trailers)
        self.leave()

    def leave(self) -> None:
        """End the work on a call that is over."""
        if self.work is not None:
            self.work.cancel()


class Acceptor(Protocol[Connected]):
    """What serves the calls of all connections of a port, each of them a ``Connected``."""

    streams_max: int
    """Calls that one connection may have open."""
    request_bytes_max: int
    """A request's message."""

    def opened(self, connection: Connected) -> bool:
        """Count a connection in; False: there are too many."""

    def closed(self, connection: Connected) -> None: ...

    def hand_over(self, connection: Connected, transport: asyncio.Transport, data: bytes) -> bool:
        """Take away a connection that has begun to speak HTTP/1, with ``data``. False: that is not served."""

    def begun(self, call: Call) -> None:
        """Count a call in. It is over when this returns where it is refused, and ``receive`` is set where its
        request is a stream."""

    def ended(self, call: Call) -> None:
        """Count a call out: it was answered, or nobody waits any more."""

    def route(self, path: str, metadata: Mapping[str, str]) -> Any:
        """Return what ``Call.route`` is to be for calls with these headers. Must not raise."""

    def serve(self, call: Call, message: bytes) -> None:
        """Begin to serve a call; answer it now or later. Must not raise."""

    def unpack(self, call: Call, message: bytes) -> None:
        """The same for a message that is packed."""

    def hold(self, call: Call, more: int) -> None:
        """Count so many bytes of a request that is not complete, or is packed: fail the call if there are too
        many. ``more`` is negative when they are let go."""

    def unread(self, more: int) -> None:
        """So many bytes of replies more may wait to be read: hang up on somebody if there are too many."""

    def stream_waits(self, more: int) -> None:
        """Count so many bytes of streams that wait for their readers, at either end: fail some of them if
        there are too many. ``more`` is negative when they wait no more."""
