"""An HTTP/1.1 server with keep-alive, using h11 and trio.

It runs in the process's main event loop, so a handler can read the process's state without a lock.
hypercorn 0.18 is unsuitable: under trio the whole server exits when one client sends invalid HTTP, and it
shields its sends from every deadline, so one client that does not read blocks shutdown. The server in
prometheus_client needs a thread, and aiohttp another event loop.

Clients' resource use is bounded (``Limits``). An error on one connection closes only that connection.
One port serves both TLS and plaintext (``door``).
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus

import h11
import trio
from structlog.typing import FilteringBoundLogger

from journal.http.door import Door
from journal.http.messages import Reply, Request, Respond, text
from journal.security.owner import with_user
from journal.security.owner_ports import mark
from journal.security.policy import Caller
from journal.util.endpoints import host_port
from journal.util.lazy import dataclass
from journal.util.loopback import ip_of
from journal.util.open_files import ConnectionPool, allowed

RECEIVE_BYTES = 64 * 1024
CLOSE_TIMEOUT_S = 1.0
OVERFLOW_MAX = 128
"""Limit on extra connections, beyond ``connections_max``, yet to send a request. The oldest is evicted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """An HTTP server's resource limits and timeouts. The defaults suit a few monitoring pages."""

    connections_max: int = 64
    """Limit on open connections. A further one evicts an idle one; if all are busy, its request gets 503."""
    files_share: float = 0.1
    """The fraction of the process's file descriptors (``journal.util.open_files``) that connections may use.
    Extra connections that have not yet sent a request may use a further 25% of that."""
    head_bytes_max: int = 16 * 1024
    body_bytes_max: int = 16 * 1024
    larger_bodies: tuple[tuple[str, str, int], ...] = ()
    """Higher body limits for requests with a certain header: (lower-case name, value, maximum bytes)."""
    bodies_bytes_max: int | None = None
    """Total bytes of all bodies being read or served. Above it, a body over ``RECEIVE_BYTES`` gets 429."""
    request_timeout_s: float = 20.0
    """Timeout for receiving a request, and for sending each chunk of its response."""
    keep_alive_s: float = 90.0
    """Timeout of an idle connection; longer than the interval between metrics scrapes."""
    graceful_s: float = 5.0
    """Grace period at shutdown for requests in progress."""
    entry_timeout_s: float = 10.0
    """On a TLS port: timeout for the first byte and the handshake."""

    def body_bytes_for(self, headers: Mapping[str, str]) -> int:
        larger = (limit for name, value, limit in self.larger_bodies if headers.get(name) == value)
        return max([self.body_bytes_max, *larger])


Page = Callable[[Request], Reply]
"""A handler for GET and HEAD of one path. It must not block."""


def by_path(pages: Mapping[str, Page]) -> Respond:
    """Return a handler that dispatches to a fixed set of pages by path."""

    async def respond(request: Request) -> Reply:
        page = pages.get(request.path)
        if page is None:
            return text(f"not found; available paths: {', '.join(sorted(pages))}", HTTPStatus.NOT_FOUND)
        if request.method not in ("GET", "HEAD"):
            return text("only GET and HEAD", HTTPStatus.METHOD_NOT_ALLOWED)
        return page(request)

    return respond


async def listeners(listen: str) -> list[trio.SocketListener]:
    """Listen on ``host:port``. Raises ``ValueError`` or ``OSError``."""
    host, port = host_port(listen)
    return await trio.open_tcp_listeners(port, host=host)


class HttpServer:
    """Serves requests with ``respond``. An exception from it is a bug: it is logged, and answered with 500.

    ``refusal`` builds the response to a refused or unreadable request, from a status and a message.
    ``oversized`` replaces it for a request whose body is too large, and gets the request's head.
    ``uncounted`` returns the number of open connections that have their own limit, not ``connections_max``.
    """

    def __init__(
        self,
        respond: Respond,
        log: FilteringBoundLogger,
        limits: Limits = Limits(),  # noqa: B008  (it is frozen)
        refusal: Callable[[int, str], Reply] = lambda status, why: text(why, status),
        door: Door | None = None,
        uncounted: Callable[[], int] = lambda: 0,
        oversized: Callable[[Request, str], Reply] | None = None,
    ) -> None:
        self._respond = respond
        self._log = log
        self._limits = limits
        self._refusal = refusal
        self._oversized = oversized or (lambda _head, why: refusal(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, why))
        self._door = door or Door()
        self._connections: set[_Connection] = set()
        self._admitted = ConnectionPool(
            lambda: self._connections_max + uncounted(), _Connection.evict, lambda each: each.is_idle
        )
        self._overflow = ConnectionPool(
            lambda: allowed(OVERFLOW_MAX, limits.files_share / 4), _Connection.evict
        )
        self._stopping = False

    @property
    def _connections_max(self) -> int:
        return allowed(self._limits.connections_max, self._limits.files_share)

    async def serve(self, sockets: list[trio.SocketListener], stop: trio.Event | None = None) -> None:
        """Serve until cancelled, or until ``stop`` is set; then give requests ``graceful_s`` to finish."""
        is_loopback = all(ip_of(each.socket.getsockname()[0]).is_loopback for each in sockets)
        with ExitStack() as marks:
            if self._door.trusts_owner(is_loopback_port=is_loopback):
                for each in sockets:
                    marks.enter_context(mark(each.socket.getsockname()[1]))
            await self._accept(sockets, stop, is_loopback=is_loopback)

    async def _accept(
        self, sockets: list[trio.SocketListener], stop: trio.Event | None, *, is_loopback: bool
    ) -> None:
        async with trio.open_nursery() as connections:
            async with trio.open_nursery() as accepting:
                listen = partial(trio.serve_listeners, handler_nursery=connections)
                accepting.start_soon(
                    listen, partial(self._connection, is_at_loopback_port=is_loopback), sockets
                )
                await (trio.Event() if stop is None else stop).wait()
                accepting.cancel_scope.cancel()
            self._stopping = True
            for connection in list(self._connections):
                connection.wait_scope.cancel()
            connections.cancel_scope.deadline = trio.current_time() + self._limits.graceful_s

    async def _connection(self, stream: trio.SocketStream, *, is_at_loopback_port: bool) -> None:
        if self._stopping:
            await trio.aclose_forcefully(stream)
            return
        caller = Caller(is_at_loopback_port=is_at_loopback_port)
        await self._serve(_Connection(stream, self._limits, stream.socket.close, caller), stream)

    async def serve_entered(self, stream: trio.abc.Stream, caller: Caller, abort: Callable[[], None]) -> None:
        """Serve a connection that another listener has accepted. ``abort`` closes its socket immediately."""
        await self._serve(_Connection(stream, self._limits, abort, caller), None)

    async def _serve(self, connection: _Connection, entering: trio.SocketStream | None) -> None:
        self._connections.add(connection)
        # A connection over the limit evicts no other until it sends a request, which a leaked one never does.
        (self._overflow if self._admitted.is_full else self._admitted).admit(connection)
        try:
            if entering is not None:
                await connection.enter(entering, self._door, self._log)
            while await self._exchange(connection):
                pass
        except trio.BrokenResourceError, trio.ClosedResourceError, h11.ProtocolError:
            pass  # the client disconnected or does not use HTTP: not worth logging
        except Exception as error:  # a bug closes only this connection
            self._log.error("http.bug", exc_info=error)
        finally:
            self._connections.discard(connection)
            connection.is_idle = True
            try:
                await connection.aclose()
            finally:
                self._admitted.discard(connection)
                self._overflow.discard(connection)

    def _admit(self, connection: _Connection) -> bool:
        """Count a connection that sent a request towards ``connections_max``; False if all are busy."""
        if connection in self._admitted:
            self._admitted.touch(connection)
        elif self._admitted.admit(connection):
            self._overflow.discard(connection)
        else:
            return False
        return True

    def _is_within_body_budget(self) -> bool:
        limit = self._limits.bodies_bytes_max
        return limit is None or sum(connection.body_bytes for connection in self._connections) <= limit

    async def _exchange(self, connection: _Connection) -> bool:
        """Read one request and send its response; return whether to keep the connection open."""
        connection.is_idle, connection.body_bytes = True, 0
        try:
            request = await connection.request(self._is_within_body_budget)
        except h11.RemoteProtocolError as error:
            status = error.error_status_hint or HTTPStatus.BAD_REQUEST
            await connection.refuse(self._refusal(status, "The request is not valid HTTP/1.1."))
            return False
        except BodyTooLarge as error:
            why = f"The body is larger than {self._limits.body_bytes_for(error.head.headers)} bytes."
            await connection.refuse(self._oversized(error.head, why))
            return False
        except _BodyBudgetExceeded:
            why = "Too many large requests at once. Retry later."
            await connection.refuse(self._refusal(HTTPStatus.TOO_MANY_REQUESTS, why))
            return False
        except trio.TooSlowError:
            why = "The request was not complete in time."
            await connection.refuse(self._refusal(HTTPStatus.REQUEST_TIMEOUT, why))
            return False
        if request is None or connection.is_evicted:
            return False
        connection.is_idle = False
        if not self._admit(connection):
            why = f"Too many connections: connections_max={self._connections_max} is reached. Retry later."
            refusal = self._refusal(HTTPStatus.SERVICE_UNAVAILABLE, why)
            await connection.refuse(replace(refusal, headers={**refusal.headers, "retry-after": "1"}))
            return False
        why = self._door.refusal(request.caller)
        if why:
            status = HTTPStatus.FORBIDDEN if request.caller.is_tls else HTTPStatus.BAD_REQUEST
            await connection.refuse(self._refusal(status, why))
            return False
        if why := self._door.why_stranger(request):
            await connection.refuse(self._refusal(HTTPStatus.FORBIDDEN, why))
            return False
        try:
            reply = await self._respond(request)
        except Exception as error:
            self._log.error("http.bug", path=request.path, exc_info=error)
            why = "internal error of this process; its log has the details"
            reply = self._refusal(HTTPStatus.INTERNAL_SERVER_ERROR, why)
        if reply.upgrade is not None:
            await connection.switch_protocols(reply, reply.upgrade)
            return False
        await connection.send(request.method, reply, last=self._stopping)
        return connection.next() and not self._stopping


class BodyTooLarge(Exception):
    """A request's body, or its declared length, exceeds the limit."""

    def __init__(self, head: Request) -> None:
        self.head = head


class _BodyBudgetExceeded(Exception):
    """The bodies of all connections together exceed ``bodies_bytes_max``."""


class _Connection:
    def __init__(
        self, stream: trio.abc.Stream, limits: Limits, abort: Callable[[], None], caller: Caller
    ) -> None:
        self._stream = stream
        self._abort = abort
        self._caller = caller
        self._limits = limits
        self._h11 = h11.Connection(h11.SERVER, max_incomplete_event_size=limits.head_bytes_max)
        self.is_idle = True
        """True while no request is being served."""
        self.is_evicted = False
        self.body_bytes = 0
        """The body size of the request that is being read or served."""
        self._is_send_interrupted = False
        """True after a send was interrupted; nothing more can be sent."""
        self.wait_scope = trio.CancelScope()
        """Cancelled at shutdown. It encloses the waits for the next request and for a streaming response."""

    async def enter(self, socket: trio.SocketStream, door: Door, log: FilteringBoundLogger) -> None:
        """Negotiate TLS or plaintext. Raises ``trio.BrokenResourceError`` on failure or timeout."""
        with self.wait_scope:
            self.wait_scope.deadline = trio.current_time() + self._limits.entry_timeout_s
            self._stream, caller = await door.enter(socket, log)
            self._caller = with_user(
                caller, socket.socket, is_at_loopback_port=self._caller.is_at_loopback_port
            )
        if self.wait_scope.cancelled_caught:
            raise trio.BrokenResourceError("it was not received in time")
        self.wait_scope = trio.CancelScope()

    def evict(self) -> None:
        """Close the socket now. The connection's task ends with ``trio.ClosedResourceError``."""
        self.is_evicted = True
        self._abort()

    async def aclose(self) -> None:
        """Close the connection, sending TLS's close_notify if that takes at most ``CLOSE_TIMEOUT_S``."""
        with (
            trio.move_on_after(CLOSE_TIMEOUT_S),
            suppress(trio.BrokenResourceError, trio.ClosedResourceError),
        ):
            await self._stream.aclose()

    async def request(self, has_room: Callable[[], bool]) -> Request | None:
        """Return the next request, or None if the client has disconnected or was idle for too long. Raises
        ``h11.RemoteProtocolError``, ``BodyTooLarge``, ``_BodyBudgetExceeded`` or ``trio.TooSlowError``."""
        with self.wait_scope:
            self.wait_scope.deadline = trio.current_time() + self._limits.keep_alive_s
            if not self._h11.trailing_data[0] and not await self._receive():
                return None
            self.wait_scope.deadline = float("inf")
        if self.wait_scope.cancelled_caught:
            return None
        self.wait_scope = trio.CancelScope()
        with trio.fail_after(self._limits.request_timeout_s):
            head = await self._event()
            if isinstance(head, h11.ConnectionClosed):
                return None
            assert isinstance(head, h11.Request), head
            headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in head.headers}
            limit = self._limits.body_bytes_for(headers)
            body = await self._body(headers.get("content-length", "0"), limit, has_room)
        path, _, query = head.target.decode("latin-1").partition("?")
        request = Request(head.method.decode("latin-1"), path, query, headers, body or b"", self._caller)
        if body is None:
            raise BodyTooLarge(request)
        return request

    async def _body(self, length: str, limit: int, has_room: Callable[[], bool]) -> bytes | None:
        """Read the request body; return None if it exceeds ``limit``."""
        if len(length) > 18 or int(length) > limit:  # h11 has checked that these are digits
            return None
        if self._h11.they_are_waiting_for_100_continue:
            await self._send(h11.InformationalResponse(status_code=100, headers=[]))
        body = bytearray()
        while isinstance(event := await self._event(), h11.Data):
            body += event.data
            self.body_bytes = len(body)
            if len(body) > limit:
                return None
            if len(body) > RECEIVE_BYTES and not has_room():
                raise _BodyBudgetExceeded
        return bytes(body)

    async def _event(self) -> h11.Event:
        """Return the next HTTP event from h11, reading as needed. Raises ``h11.RemoteProtocolError``."""
        while (event := self._h11.next_event()) is h11.NEED_DATA:
            await self._receive()
        assert not isinstance(event, type), event  # paused only before a reply is complete
        return event

    async def _receive(self) -> bool:
        """Feed the next received bytes to h11; return False at the end of the stream."""
        data = await self._stream.receive_some(RECEIVE_BYTES)
        self._h11.receive_data(bytes(data))
        return bool(data)

    async def send(self, method: str, reply: Reply, *, last: bool) -> None:
        """Send a response. Raises ``trio.BrokenResourceError`` if the client does not read it in time."""
        headers = {"content-type": reply.content_type, **reply.headers}
        if reply.stream is None:  # else h11 frames it: in chunks, or up to the connection's end
            headers["content-length"] = str(len(reply.body))
        if last:
            headers["connection"] = "close"
        response = h11.Response(
            status_code=reply.status, headers=list(headers.items()), reason=HTTPStatus(reply.status).phrase
        )
        body = h11.Data(data=b"" if method == "HEAD" else reply.body)
        if reply.stream is None:
            await self._send(response, body, h11.EndOfMessage())
            return
        try:
            await self._send(response, body)
            if method != "HEAD":
                await self._stream_out(reply.stream, reply)
        finally:
            close = getattr(reply.stream, "aclose", None)
            if close is not None:
                with trio.CancelScope(shield=True, deadline=trio.current_time() + self._limits.graceful_s):
                    await close()
        await self._send(h11.EndOfMessage())

    async def switch_protocols(self, reply: Reply, use: Callable[[trio.abc.Stream], Awaitable[None]]) -> None:
        """Upgrade the connection, and let ``use`` run another protocol on it until the server stops. Raises
        ``h11.LocalProtocolError`` if the request did not ask for an upgrade."""
        if self._h11.trailing_data[0]:
            raise trio.BrokenResourceError("it did not wait for the response")
        headers = [*reply.headers.items(), ("connection", "upgrade")]
        await self._send(h11.InformationalResponse(status_code=reply.status, headers=headers))
        with self.wait_scope:
            await use(self._stream)

    async def _stream_out(self, pieces: AsyncIterator[bytes], reply: Reply) -> None:
        """Send chunks as they come, until they end, the server stops, or the client disconnects."""
        is_gone = is_whole = False
        failure: Exception | None = None

        async def watch() -> None:
            nonlocal is_gone
            try:
                while await self._receive():
                    if len(self._h11.trailing_data[0]) > RECEIVE_BYTES:
                        return  # a pipelining client: read the rest after this response
            except trio.BrokenResourceError:
                pass
            is_gone = True
            sending.cancel_scope.cancel()

        async def end_after(until: Callable[[], Awaitable[None]]) -> None:
            await until()
            sending.cancel_scope.cancel()

        with self.wait_scope:
            async with trio.open_nursery() as sending:
                sending.start_soon(watch)
                if reply.until is not None:
                    sending.start_soon(end_after, reply.until)
                try:
                    async for piece in pieces:
                        if piece:
                            await self._send(h11.Data(data=piece))
                    is_whole = True
                except Exception as error:  # kept, because the nursery would wrap it in a group
                    failure = error
                sending.cancel_scope.cancel()
        self.wait_scope = trio.CancelScope()
        if failure is not None:
            raise failure
        if is_gone:
            raise trio.BrokenResourceError("the client has disconnected")
        if reply.is_finite and not is_whole:
            raise trio.BrokenResourceError("the server stopped during the response")

    async def refuse(self, reply: Reply) -> None:
        """Send an error response and mark the connection for closing, unless a response has already begun."""
        if self._h11.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            await self.send("", reply, last=True)

    async def _send(self, *events: h11.Event) -> None:
        if self._is_send_interrupted:
            raise trio.BrokenResourceError("the previous response was cut short")
        data = b"".join(self._h11.send(event) or b"" for event in events)
        self._is_send_interrupted = True
        with trio.move_on_after(self._limits.request_timeout_s) as scope:
            await self._stream.send_all(data)
        if scope.cancelled_caught:
            raise trio.BrokenResourceError("the client does not read its response")
        self._is_send_interrupted = False

    def next(self) -> bool:
        """Prepare for the next request; return False if the connection cannot be reused."""
        if self._h11.our_state is not h11.DONE or self._h11.their_state is not h11.DONE:
            return False
        self._h11.start_next_cycle()
        return True
