"""The writing end of a stream to a peer, on grpcio or on the built-in HTTP/2."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol

from journal.errors import Unavailable
from journal.rpc import methods
from journal.rpc.http2.client import Failure, headers_of
from journal.rpc.http2.on_asyncio import AsyncioConnection
from journal.util.transports import BUILTIN, GRPCIO

Ended = Callable[[Unavailable | None], None]
"""Receives the reason that a stream ended, or None if the call's own status gives it."""


class Stream(Protocol):
    """A stream to a peer. A ``Link`` writes one gRPC message at a time, and only when it ``is_ready``."""

    by: str
    """The name of the transport, for logs."""

    @property
    def is_ready(self) -> bool:
        """True if no earlier write is still blocked."""

    def send(self, parcel: bytes) -> None:
        """Send one serialized batch of Paxos messages, synchronously if the socket accepts it."""

    def close(self) -> None:
        """Close the stream; no callback runs after this."""


class GrpcStream:
    """A ``Stream`` over grpcio. Calls ``ready`` after each successful write, and ``ended`` if one fails."""

    by = GRPCIO

    def __init__(self, call: Any, ready: Callable[[], None], ended: Ended) -> None:
        self._call = call
        self._ready = ready
        self._ended = ended
        self._is_closed = False
        self._writing: asyncio.Task[None] | None = None
        self.is_ready = True

    def send(self, parcel: bytes) -> None:
        self.is_ready = False
        self._writing = asyncio.get_running_loop().create_task(self._call.write(parcel))
        self._writing.add_done_callback(self._written)

    def _written(self, writing: asyncio.Task[None]) -> None:
        error = asyncio.CancelledError() if writing.cancelled() else writing.exception()
        if self._is_closed:
            return
        self.is_ready = True
        if error is None:
            self._ready()
        else:
            self._ended(None)  # the call's status says why

    def close(self) -> None:
        self._is_closed = True


class BuiltinStream:
    """A ``Stream`` over the built-in HTTP/2. Await ``accepted``, and then call ``set_callbacks``."""

    by = BUILTIN

    def __init__(
        self, dialed: AsyncioConnection, authority: str, metadata: Iterable[tuple[str, str]]
    ) -> None:
        """Start the Exchange call. Raises ``Unavailable``."""
        self._dialed = dialed
        self._ready: Callable[[], None] = lambda: None
        self._ended: Ended | None = None
        self._is_closed = self._is_over = False
        self.failure: Failure | None = None
        """The error with which the call ended, if any."""
        self.accepted: asyncio.Future[Mapping[str, str]] = asyncio.get_running_loop().create_future()
        """Resolves to the peer's response metadata if it accepts, and to ``Unavailable`` otherwise."""
        headers = headers_of(methods.EXCHANGE.path, authority, metadata)
        call = dialed.caller.call(headers, None, _no_reply, self._over, self._accept)
        if call is None:
            raise Unavailable(f"{authority} accepts no calls")
        self._call = call

    def set_callbacks(self, ready: Callable[[], None], ended: Ended) -> None:
        """Set the callbacks: ``ready`` when the stream becomes writable again, ``ended`` when it ends."""
        self._ready, self._ended = ready, ended
        self._dialed.on_ready = self._on_ready
        if self._is_over:
            ended(self._error)

    @property
    def trouble(self) -> Exception | None:
        """The error that closed the connection, if known."""
        return self._dialed.trouble

    @property
    def is_ready(self) -> bool:
        return self._dialed.is_ready and not (self._is_closed or self._is_over)

    def send(self, parcel: bytes) -> None:
        self._dialed.caller.send(self._call, parcel)

    def _on_ready(self) -> None:
        if not self._is_closed:
            self._ready()

    def _accept(self, head: Mapping[str, str]) -> None:
        if not self.accepted.done():
            self.accepted.set_result(head)

    @property
    def _error(self) -> Unavailable:
        return Unavailable(self.failure.text if self.failure is not None else "the stream ended")

    def _over(self, failure: Failure | None) -> None:
        self._is_over, self.failure = True, failure
        if not self.accepted.done():
            self.accepted.set_exception(self._error)
            self.accepted.exception()  # or asyncio logs it if nothing awaits it
        if self._ended is not None and not self._is_closed:
            self._ended(self._error)

    def close(self) -> None:
        self._is_closed = True
        self._dialed.close()


def _no_reply(_message: bytes) -> None:
    """Ignore a response message; a peer's stream is one-way."""
