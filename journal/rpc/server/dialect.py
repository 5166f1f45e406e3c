"""Support for another system's API (a *dialect*, such as etcd's) on a node's ports, over gRPC and HTTP/1.1.

The listener admits a connection as usual, and hands it over to this module if its first bytes are HTTP/1.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from dataclasses import replace
from http import HTTPStatus
from typing import Any, NamedTuple, Protocol

import trio
from structlog.typing import FilteringBoundLogger

from journal.http import Door, HttpServer, Limits, Reply, Request, text
from journal.rpc.methods import Method
from journal.security.owner import PROBES, why_not_owner
from journal.security.policy import Caller

CONNECTIONS_MAX, CONNECTIONS_SHARE = 512, 3 / 16
UNAUTHENTICATED_MAX, UNAUTHENTICATED_SHARE = 64, 1 / 64
"""Unauthenticated callers have a separate connection pool, and may send only small requests."""
BODIES_BYTES_MAX = 64 * 1024 * 1024
_UNREAD_BYTES = 64 * 1024
_ARRIVALS_MAX = 1_024

DISCONNECTED: ContextVar[trio.Event] = ContextVar("disconnected")
"""In ``Dialect.respond``: the event that is set when the request's connection ends."""


class MethodHandler(NamedTuple):
    method: Method
    handler: Callable[..., Awaitable[Any]]
    """A ``Handler``, or a ``DuplexHandler`` if the server streams. It must authorize each request itself."""


class Dialect(Protocol):
    body_bytes_max: int
    services: tuple[str, ...]
    """The full names of its gRPC services."""

    def serving(self, path: str, metadata: Mapping[str, str]) -> MethodHandler | None:
        """Return a gRPC call's handler, or None if it is not of this API. Raises ``CallFailed`` to reject."""

    async def respond(self, request: Request) -> Reply:
        """Serve an HTTP/1.1 request. Runs on trio."""

    def oversized(self, head: Request, why: str) -> Reply:
        """Return the response to a request whose body exceeds ``body_bytes_max``."""

    async def prepare_to_stop(self) -> None:
        """End the calls that must write something as they end. The node still runs, and waits for this."""


class Http1:
    """A node's HTTP/1.1 connections, as for etcd's JSON gateway. ``run`` serves them."""

    def __init__(self, dialect: Dialect, log: FilteringBoundLogger) -> None:
        self.dialect = dialect
        self.refusal: Callable[[Caller], str] = lambda _caller: ""
        """Returns the reason to reject a caller, or an empty string. Called for each request."""
        self.connections: set[BridgedStream] = set()
        limits = Limits(
            connections_max=CONNECTIONS_MAX,
            files_share=CONNECTIONS_SHARE,
            body_bytes_max=dialect.body_bytes_max,
            bodies_bytes_max=BODIES_BYTES_MAX,
        )
        door = Door(serves_strangers=True)  # ``refusal`` decides
        self._server = HttpServer(self._respond, log, limits, door=door, oversized=dialect.oversized)
        unauthenticated_limits = replace(
            Limits(), connections_max=UNAUTHENTICATED_MAX, files_share=UNAUTHENTICATED_SHARE
        )
        self._unauthenticated_server = HttpServer(self._respond, log, unauthenticated_limits, door=door)
        self._arrive, self._arrivals = trio.open_memory_channel[tuple[HttpServer, BridgedStream]](
            _ARRIVALS_MAX
        )

    def take(self, connection: BridgedStream, *, is_unauthenticated: bool) -> None:
        """Queue a connection to be served on trio. Called from asyncio."""
        try:
            self._arrive.send_nowait(
                (self._unauthenticated_server if is_unauthenticated else self._server, connection)
            )
        except trio.WouldBlock:
            connection.abort()
        else:
            self.connections.add(connection)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            async for server, connection in self._arrivals:
                nursery.start_soon(self._serve, server, connection)

    async def _serve(self, server: HttpServer, connection: BridgedStream) -> None:
        DISCONNECTED.set(connection.disconnected)
        try:
            await server.serve_entered(connection, connection.caller, connection.abort)
        finally:
            self.connections.discard(connection)

    async def _respond(self, request: Request) -> Reply:
        why = self.refusal(request.caller)
        is_local_probe = request.path in PROBES and why == why_not_owner(request.caller)
        if why and not is_local_probe:
            return text(why, HTTPStatus.FORBIDDEN)
        return await self.dialect.respond(request)


class BridgedStream(asyncio.Protocol, trio.abc.Stream):
    """Adapts an asyncio connection to a trio stream. Both run in one thread (``journal.rpc.bridge``)."""

    def __init__(self, transport: asyncio.Transport, caller: Caller, trusted_until: float) -> None:
        self.caller = caller
        self.trusted_until = trusted_until
        self.disconnected = trio.Event()
        self._transport = transport
        self._unread = bytearray()
        self._is_paused = False
        self._readable, self._writable = trio.Event(), trio.Event()
        transport.set_write_buffer_limits(high=0)  # so a send completes once the kernel has all the data
        transport.set_protocol(self)

    def abort(self) -> None:
        self._transport.abort()

    # -- asyncio's side ---------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        self._unread += data
        if len(self._unread) > _UNREAD_BYTES:
            self._transport.pause_reading()
        self._readable.set()

    def connection_lost(self, _error: Exception | None) -> None:
        self.disconnected.set()
        self._readable.set()
        self._writable.set()

    def pause_writing(self) -> None:
        self._is_paused, self._writable = True, trio.Event()

    def resume_writing(self) -> None:
        self._is_paused = False
        self._writable.set()

    # -- trio's side ------------------------------------------------------------------------------

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        if not (self._unread or self.disconnected.is_set()):
            self._readable = trio.Event()
            self._transport.resume_reading()
            await self._readable.wait()
        data = bytes(self._unread[:max_bytes])
        del self._unread[: len(data)]
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint()
        if self._transport.is_closing():
            raise trio.BrokenResourceError("the client has disconnected")
        self._transport.write(data)
        await self.wait_send_all_might_not_block()

    async def wait_send_all_might_not_block(self) -> None:
        if self._is_paused:
            await self._writable.wait()

    async def aclose(self) -> None:
        self._transport.close()
        if self._transport.get_write_buffer_size():  # the client is not reading
            self.abort()
