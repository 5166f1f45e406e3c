"""Dispatch of calls to their handlers, and the resource limits shared by all connections.

Both servers (``builtin_port``, ``grpcio_port``) pass every call to the one ``Dispatcher``. Offers need no
task of their own here: a client's batch goes straight to the node, and the responses from one iteration of
the node's loop are sent together.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, NamedTuple, Protocol, cast

from google.protobuf.message import Message
from grpc_health.v1 import health_pb2  # type: ignore[import-untyped]

from journal.errors import JournalError, Overloaded, PermissionDenied, WrongCluster
from journal.rpc import methods
from journal.rpc.call import Call, CallFailed
from journal.rpc.errors import status_of, trailers
from journal.rpc.http2.compression import ENCODINGS, PLAIN, Decompressor
from journal.rpc.http2.server import LINGER_S
from journal.rpc.http2.streams import Http2BidiStream, ResponseWriter
from journal.rpc.methods import Method
from journal.rpc.pb.journal_pb2 import LeaseKeepAliveReply
from journal.rpc.server.call_memory import FREE_BYTES, CallMemory
from journal.rpc.server.connections import LIMIT, Connections, ServedConnection, greedy_or_stalled
from journal.rpc.server.dialect import BridgedStream, Http1
from journal.rpc.server.edge import BidiStream, Edge, Writer, decoded
from journal.rpc.server.generic import HEALTH_CHECK
from journal.rpc.server.listener import Listener
from journal.rpc.server.peers import Peers
from journal.rpc.server.reply_pacing import LARGE_REPLY_BYTES
from journal.rpc.server.submissions import Answer, Submissions
from journal.rpc.server.unauthenticated import UnauthenticatedConnections
from journal.security.identity import Role
from journal.security.owner import why_stranger
from journal.security.policy import Caller

RETRY_AFTER_MS = 50
CONNECT_AFTER_MS = 500
REQUEST_S = 60.0
"""A request that is still incomplete after this long (at most twice this) is aborted."""
_CHECKS_PER_LIMIT = 64
"""Unread response bytes are recounted each time ``direct_unread_bytes_max`` divided by this is added."""

Handler = Callable[[Any, Caller], Awaitable[Message]]
"""Handler of a unary call."""
StreamHandler = Callable[[Any, Writer], Awaitable[None]]
"""Handler of a server-streaming call."""
DuplexHandler = Callable[[BidiStream], Awaitable[None]]
"""Handler of a bidirectional streaming call."""

_NOT_FOUND, _FAILED_PRECONDITION, _UNIMPLEMENTED, _INTERNAL = 5, 9, 12, 13


class Port(Protocol):
    """A server on one address. It registers each connection with the dispatcher, and passes it the calls."""

    async def listen(self, host: str, port: int) -> int:
        """Start to accept connections, and return the port number. Raises ``OSError``."""

    def close_unregistered(self) -> None:
        """Close the connections that have completed a handshake but are not registered yet."""

    async def stop_accepting(self) -> None: ...

    async def aclose(self) -> None:
        """Finish stopping, after the dispatcher has closed the connections."""


class _Route(NamedTuple):
    """How the dispatcher serves a call, as determined from its path and metadata."""

    serve: Callable[[Call, bytes], None] | None = None
    """Starts serving a call whose request is a single message."""
    begin: Callable[[Call], None] | None = None
    """Runs as soon as the headers arrive, to reject the call or to start reading a request stream."""
    is_of_peers: bool = False
    is_for_operators: bool = False
    """True for status, health and admin calls, which are served even on a connection over the limit."""
    has_priority: bool = False
    """True for lease renewals, which are admitted until twice the limit on open calls is reached."""
    is_ordered: bool = False
    """True if one connection's calls of this method must be served in the order in which they were made."""


def _refused(status: int, text: str, *trailers: tuple[str, str]) -> _Route:
    return _Route(begin=lambda call: call.fail(status, text, trailers))


def _has_priority(call: Call) -> bool:
    """Return whether a call is a lease renewal or a peer's stream, which client load must not crowd out."""
    identity = call.caller.identity
    return bool(
        call.route.has_priority
        or (call.route.is_of_peers and (identity is None or identity.role is Role.NODE))
    )


class Dispatcher:
    """Routes the calls from all ports of one node to their handlers, and enforces the shared limits."""

    def __init__(
        self,
        edge: Edge,
        submissions: Submissions,
        handlers: Mapping[Method, Handler],
        stream_handlers: Mapping[Method, StreamHandler],
        duplex_handlers: Mapping[Method, DuplexHandler],
        *,
        request_bytes_max: int,
        health: Callable[[str], int | None],
        peers: Peers,
        listener: Listener | None = None,
        http1: Http1 | None = None,
        serves_all_users: bool = False,
    ) -> None:
        """``handlers``: the unary methods, except SubmitOnce. ``health``: returns a service's serving
        status, or None if it is unknown. ``listener``: None if the node serves only plaintext.
        ``http1``: holds the dialect served in addition to the journal's own API, if any."""
        self._edge = edge
        self._submissions = submissions
        self._routes = {
            methods.SUBMIT_ONCE.path: _Route(self._submit, is_ordered=True),
            methods.LEASE_RENEW.path: _Route(self._renew, has_priority=True),
            HEALTH_CHECK.path: _Route(self._check_health, is_for_operators=True),
        }
        for method, handler in handlers.items():
            self._routes[method.path] = _Route(
                partial(self._answer_one, method, handler),
                is_for_operators=method.service == methods.ADMIN or method is methods.STATUS,
            )
        for method, stream_handler in stream_handlers.items():
            self._routes[method.path] = _Route(partial(self._answer_stream, method, stream_handler))
        for method, duplex_handler in duplex_handlers.items():
            self._routes[method.path] = _Route(begin=partial(self._answer_duplex, method, duplex_handler))
        self._health = health
        self._peers = peers
        self._listener = listener
        self._http1 = http1
        self._serves_all_users = serves_all_users
        if http1 is not None:
            http1.refusal = self._refusal
        self._unauthenticated = UnauthenticatedConnections()
        self._pools = Connections(edge.limits.direct_connections_max)
        self._ports: list[Port] = []
        self._connections: set[ServedConnection] = set()
        self._plaintext: set[ServedConnection] = set()  # those served without TLS
        edge.unsent_bytes = self._unsent_bytes
        self._calls: set[Call] = set()  # in progress, including those that the client has abandoned
        self._applications_calls: set[Call] = set()  # a part of those
        self._applications_calls_max = max(1, edge.limits.direct_calls_max // 3)
        self._waiting = 0  # calls that a client is waiting for
        self._applications_waiting = 0  # a part of those
        self._is_closing = False
        self._expiry: asyncio.TimerHandle | None = None
        self._held_bytes = 0
        self._open_requests = CallMemory("open_request_bytes_max", edge.limits.open_request_bytes_max)
        self._request_bytes: dict[Call, int] = {}  # of the calls that ``_open_requests`` counts
        self._stream_bytes = 0
        self._buffering: dict[ServedConnection, None] = {}
        """The connections with ``stream_bytes``. The first has finished no message for the longest time."""
        self._unseen_bytes = 0  # response bytes added since the unread total was last computed
        self._answers: list[tuple[Call, Answer]] = []
        self._decompressor = Decompressor(edge.loop, request_bytes_max)
        self.streams_max = edge.limits.streams_per_connection_max
        self.request_bytes_max = request_bytes_max

    async def listen(self, port: Port, host: str, number: int) -> int:
        """Serve the calls that arrive at a port, and return its number. Raises ``OSError``."""
        number = await port.listen(host, number)
        self._ports.append(port)
        if self._expiry is None:
            self._expiry = self._edge.loop.call_later(REQUEST_S, self._expire)
        return number

    async def aclose(self) -> None:
        """Fail all calls with ``Unavailable`` and close all connections. Idempotent."""
        ports, self._ports = self._ports, []
        if not ports:
            return
        self._is_closing = True
        if self._expiry is not None:
            self._expiry.cancel()
        for port in ports:
            await port.stop_accepting()
        if self._listener is not None:
            self._listener.close()
        self._answer()
        self._edge.close()  # streams flush their responses and then end
        streams = [call.work for call in self._calls if call.is_paced and call.work is not None]
        if streams:
            await asyncio.wait(streams, timeout=LINGER_S)
        for call in list(self._calls):
            self._fail(call, Edge.stopping(), taken_in=True)
            call.leave()
        self._end_http1(lambda _connection: True)
        connections = list(self._connections)
        for connection in connections:
            connection.close()
        if connections:
            await asyncio.wait([connection.done for connection in connections], timeout=2 * LINGER_S)
        for port in ports:
            await port.aclose()

    def _expire(self) -> None:
        soon = time.time() + 2 * REQUEST_S
        is_rotated = self._listener is not None and self._listener.has_dropped_authority()
        for connection in list(self._connections):
            connection.end_unfinished()
            connection.check_alive()
            if connection.trusted_until < soon:
                connection.leave(f"the certificate of {connection.caller} expires: reconnect with a new one")
            elif is_rotated and connection.caller.is_tls:
                connection.leave("the CA was rotated: reconnect with a certificate from the new one")
        for port in self._ports if is_rotated else ():
            port.close_unregistered()
        self._end_http1(lambda conn: conn.trusted_until < soon or (is_rotated and conn.caller.is_tls))
        self._unauthenticated.end_old()
        self._expiry = self._edge.loop.call_later(REQUEST_S, self._expire)

    @property
    def plain_callers(self) -> int:
        """The number of admitted plaintext connections."""
        by_http2 = len(self._plaintext)
        if self._http1 is None:
            return by_http2
        callers = [bridged.caller for bridged in self._http1.connections]
        return by_http2 + sum(not (caller.is_tls or self._http1.refusal(caller)) for caller in callers)

    def disconnect(self, chosen: Callable[[Caller], bool], error: JournalError) -> None:
        """Close the connections of the callers that match ``chosen``, failing their calls with ``error``."""
        for connection in list(self._connections):
            # A connection that is already refused gets no service, and stays open to receive the reason.
            if chosen(connection.caller) and connection not in self._unauthenticated:
                connection.dismiss(status_of(error).value[0], str(error), trailers(error, taken_in=True))
        self._end_http1(lambda bridged: chosen(bridged.caller))

    def _end_http1(self, chosen: Callable[[BridgedStream], bool]) -> None:
        for connection in list(filter(chosen, self._http1.connections if self._http1 else ())):
            connection.abort()

    # -- callbacks from connections ---------------------------------------------------------------

    def _refusal(self, caller: Caller) -> str:
        """Return the reason to reject all of a caller's requests, or an empty string to admit it."""
        if self._serves_all_users and caller.uid is not None:
            caller = caller._replace(uid=0)
        return self._listener.refusal(caller) if self._listener is not None else why_stranger(caller, None)

    def opened(self, connection: ServedConnection) -> bool:
        if self._is_closing:
            return False
        caller = connection.caller
        why = self._refusal(caller)
        if why and self._listener is not None:
            self._listener.log_refusal(caller, why)
        elif why and caller.uid is not None:  # without a user, it is mostly a port check that has closed
            self._edge.audit.write("refused", caller, what="connect", why=why)
        elif caller.identity is not None:
            self._edge.audit.login(caller)
            self._edge.note_certificate(caller, connection.certificate)
        if why or (caller.is_tls and caller.identity is None):
            self._unauthenticated.opened(connection, why)
            self._connections.add(connection)
            return True
        if not self._pools.opened(connection):
            self._edge.counters.limits_hit[LIMIT] += 1
        if not connection.caller.is_tls:
            self._plaintext.add(connection)
        self._connections.add(connection)
        return True

    def closed(self, connection: ServedConnection) -> None:
        self._connections.discard(connection)
        self._plaintext.discard(connection)
        self._edge.slow_readers.forget(connection)
        self._edge.replies.forget(connection.caller)
        self._unauthenticated.closed(connection)
        self._pools.closed(connection)

    def hand_over(self, connection: ServedConnection, transport: asyncio.Transport, data: bytes) -> bool:
        if self._http1 is None:
            return False
        bridged = BridgedStream(transport, connection.caller, connection.trusted_until)
        bridged.data_received(data)
        self._http1.take(bridged, is_unauthenticated=connection in self._unauthenticated)
        return True

    def begun(self, call: Call) -> None:
        self._waiting += 1
        self._applications_waiting += (is_application := call.caller.grant is not None)
        limit = self._edge.limits.direct_calls_max
        begin = call.route.begin
        if refusal := self._unauthenticated.refusal(call):
            # A peer takes this error as the signal not to reconnect at once.
            self._fail(call, (WrongCluster if call.route.is_of_peers else PermissionDenied)(refusal))
        elif self._pools.overflow and not self._admit_over_limit(call):
            self._fail(call, Overloaded(LIMIT, self._pools.clients_max, CONNECT_AFTER_MS))
        elif (self._waiting > limit or len(self._calls) >= limit) and not (
            _has_priority(call) and self._waiting <= 2 * limit
        ):
            self._fail(call, Overloaded("direct_calls_max", limit, RETRY_AFTER_MS))
        elif is_application and self._exceeds_applications_share(call):
            self._fail(
                call, Overloaded("application_calls_max", self._applications_calls_max, RETRY_AFTER_MS)
            )
        elif begin is not None:
            begin(call)

    def _exceeds_applications_share(self, call: Call) -> bool:
        """Return whether applications have too many calls for this new one. Renewals get as many again."""
        limit = self._applications_calls_max
        if _has_priority(call):
            return self._applications_waiting > 2 * limit
        return self._applications_waiting > limit or len(self._applications_calls) >= limit

    def _admit_over_limit(self, call: Call) -> bool:
        route: _Route = call.route
        return self._pools.admit(call, is_of_peers=route.is_of_peers) or route.is_for_operators

    def ended(self, call: Call) -> None:
        self._waiting -= 1
        self._applications_waiting -= call.caller.grant is not None

    def route(self, path: str, metadata: Mapping[str, str]) -> _Route:
        try:
            self._edge.check_cluster_id(metadata.get(methods.MD_CLUSTER))
            self._edge.check_history(metadata.get(methods.MD_HISTORY))
        except JournalError as error:
            return _Route(begin=partial(self._fail, error=error))
        encoding = metadata.get("grpc-encoding", PLAIN)
        if encoding not in ENCODINGS:
            supported = ",".join(ENCODINGS)
            why = f"this port does not support grpc-encoding {encoding!r}, only {supported}"
            return _refused(_UNIMPLEMENTED, why, ("grpc-accept-encoding", supported))
        if path == methods.EXCHANGE.path:
            return _Route(begin=partial(self._take_peer, metadata), is_of_peers=True)
        return self._routes.get(path) or self._route_of_dialect(path, metadata)

    def _route_of_dialect(self, path: str, metadata: Mapping[str, str]) -> _Route:
        try:
            served = self._http1.dialect.serving(path, metadata) if self._http1 is not None else None
        except CallFailed as failure:
            return _refused(failure.status, failure.text)
        if served is None:
            return _refused(_UNIMPLEMENTED, f"this node has no method {path!r}")
        if served.method.server_streams:
            return _Route(begin=partial(self._answer_duplex, *served))
        return _Route(partial(self._answer_in_dialect, *served))

    def _take_peer(self, metadata: Mapping[str, str], call: Call) -> None:
        def too_early(_parcel: bytes) -> None:
            call.abandon(_FAILED_PRECONDITION, "a peer must wait until its stream is accepted")

        def left() -> None:
            call.end()
            call.leave()

        call.receive, call.finished = too_early, left
        self._start_task(call, partial(self._peers.serve, call, metadata))

    def serve(self, call: Call, message: bytes) -> None:
        try:
            call.route.serve(call, message)
        except JournalError as error:
            self._fail(call, error)
        except Exception:
            self._bug(call)

    def unpack(self, call: Call, message: bytes) -> None:
        def serve(unpacked: bytes) -> None:
            if call.hold(len(unpacked)):
                self.serve(call, unpacked)

        self._decompressor.unpack(call, message, serve)

    def hold(self, call: Call, more: int) -> None:
        self._held_bytes += more
        limit = self._edge.limits.direct_request_bytes_max
        if more > 0 and self._held_bytes > limit:
            self._fail(call, Overloaded("direct_request_bytes_max", limit, RETRY_AFTER_MS))
        elif self._unauthenticated.is_too_large(call):
            self._fail(call, PermissionDenied(f"{call.caller} may not send a request this large"))

    def unread(self, more: int) -> None:
        """Disconnect the slowest reader if unread responses on all connections exceed the limit."""
        limit = self._edge.limits.direct_unread_bytes_max
        self._unseen_bytes += more
        if self._unseen_bytes < limit // _CHECKS_PER_LIMIT:
            return
        self._unseen_bytes = 0
        waiting = {connection: connection.unread_bytes for connection in self._connections}
        if waiting and sum(waiting.values()) > limit:
            self._edge.counters.limits_hit["direct_unread_bytes_max"] += 1
            max(waiting, key=lambda connection: waiting[connection]).abort()

    def _unsent_bytes(self) -> int:
        unsent = (connection.unread_bytes + connection.unflushed_bytes for connection in self._connections)
        return self._stream_bytes + sum(unsent)

    def count_stream_bytes(self, connection: ServedConnection, more: int) -> None:
        """While stream buffers exceed the limit, fail a stream of a greedy or stalled connection."""
        self._stream_bytes += more
        if more < 0:
            self._buffering.pop(connection, None)
        if connection.stream_bytes:
            self._buffering[connection] = None
        limit = self._edge.limits.direct_stream_bytes_max
        while more > 0 and self._stream_bytes > limit:
            slow_last = sorted(self._buffering, key=self._edge.slow_readers.__contains__)
            call = greedy_or_stalled(slow_last, limit).largest_stream()
            self._fail(call, Overloaded("direct_stream_bytes_max", limit, RETRY_AFTER_MS))
            call.leave()

    def took_part(self, connection: ServedConnection) -> None:
        self._edge.slow_readers.note(connection)

    # -- calls ------------------------------------------------------------------------------------

    def _submit(self, call: Call, message: bytes) -> None:
        request = self._request(methods.SUBMIT_ONCE, call, message)

        def reply(answer: Answer, _weight: int) -> None:
            # Called from within the node's loop iteration. Send all of its responses together afterwards.
            if not self._answers:
                self._edge.loop.call_soon(self._answer)
            self._answers.append((call, answer))

        self._submissions.take(request, reply, call.caller)
        self._calls.add(call)  # the response is sent in a later callback
        if call.caller.grant:
            self._applications_calls.add(call)

    def _answer(self) -> None:
        answers, self._answers = self._answers, []
        for call, answer in answers:
            self._calls.discard(call)
            self._applications_calls.discard(call)
            if call.is_over:
                continue
            try:
                if isinstance(answer.result, JournalError):
                    self._fail(call, answer.result, taken_in=answer.taken_in)
                else:
                    call.reply(self._submissions.result(answer).SerializeToString())
            except Exception:
                self._bug(call)
        for call, _answer in answers:
            call.connection.flush()  # not in the next iteration of the event loop, behind new requests

    def _renew(self, call: Call, message: bytes) -> None:
        lease = self._request(methods.LEASE_RENEW, call, message).lease
        generation = self._edge.node.generation

        def answer(result: int | JournalError) -> None:
            if call.is_over:
                return
            if isinstance(result, JournalError):
                self._fail(call, result)
            else:
                renewed = LeaseKeepAliveReply(lease=lease, ttl_ms=result, generation=generation)
                call.reply(renewed.SerializeToString())

        def reply(result: int | JournalError) -> None:
            self._edge.loop.call_soon(answer, result)  # after the node's loop iteration

        self._edge.node.renew(lease, reply, call.caller)

    def _request(self, method: Method, call: Call, message: bytes) -> Any:
        """Decode and authorize a request. Raises ``InvalidRequest``, ``PermissionDenied``."""
        request = decoded(method.decode_request(message))
        self._edge.check_allowed(call.caller, method, request)
        return request

    def _kept[T](self, call: Call, size: int, request: T) -> T:
        """Count a request of ``size`` bytes, in place of the call's earlier one, until its handler ends.
        Raises ``Overloaded``."""
        if self._request_bytes:
            self._release_request(call)
        if size > FREE_BYTES:
            self._open_requests.take(call.caller, size)
            self._request_bytes[call] = size
        return request

    def _kept_or_error(self, method: Method, call: Call, message: bytes) -> Any:
        """Decode and count a request. Return an error in its place, for the handler to raise in its own
        dialect (``decoded``)."""
        try:
            return self._kept(call, len(message), method.decode_request(message))
        except Overloaded as error:
            return error

    def _release_request(self, call: Call) -> None:
        self._open_requests.release(call.caller, self._request_bytes.pop(call, 0))

    def _answer_one(self, method: Method, handler: Handler, call: Call, message: bytes) -> None:
        request = self._kept(call, len(message), self._request(method, call, message))

        async def answer() -> None:
            reply = await handler(request, call.caller)
            self._reply(call, reply.SerializeToString())

        self._start_task(call, answer)

    def _answer_in_dialect(self, method: Method, handler: Handler, call: Call, message: bytes) -> None:
        request = self._kept_or_error(method, call, message)

        async def answer() -> None:
            reply = await handler(request, call.caller)
            self._reply(call, reply.SerializeToString())

        self._start_task(call, answer)

    def _reply(self, call: Call, message: bytes) -> None:
        call.reply(message)
        if len(message) > LARGE_REPLY_BYTES:
            call.connection.flush()  # so that it counts as unread before the next one is built
            if (connection := cast(ServedConnection, call.connection)) in self._connections:
                self._edge.replies.note_large(
                    call.caller, lambda: connection.unread_bytes + connection.unflushed_bytes
                )

    def _answer_stream(self, method: Method, handler: StreamHandler, call: Call, message: bytes) -> None:
        request = self._kept(call, len(message), self._request(method, call, message))

        async def answer() -> None:
            await handler(request, ResponseWriter(call))
            call.end()

        self._start_task(call, answer)

    def _answer_duplex(self, method: Method, handler: DuplexHandler, call: Call) -> None:
        # The node counts offers itself. Any other handler may keep a request until it has read the next.
        decode = (
            method.decode_request if method is methods.SUBMIT else partial(self._kept_or_error, method, call)
        )
        stream = Http2BidiStream(call, decode, self._decompressor)

        async def answer() -> None:
            await handler(stream)
            call.end()

        self._start_task(call, answer)

    def _start_task(self, call: Call, work: Callable[[], Awaitable[None]]) -> None:
        self._calls.add(call)
        if call.caller.grant:
            self._applications_calls.add(call)
        call.work = self._edge.loop.create_task(self._run(call, work))
        call.work.add_done_callback(partial(self._end_task, call))

    def _end_task(self, call: Call, _work: object) -> None:
        self._calls.discard(call)
        self._applications_calls.discard(call)
        if self._request_bytes:
            self._release_request(call)
        # A cancelled task keeps its handler's frames, which refer to the call. In a cycle, their responses
        # would stay in memory until the next garbage collection.
        call.work = None

    async def _run(self, call: Call, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except CallFailed as failure:
            call.fail(failure.status, failure.text)
        except JournalError as error:
            self._fail(call, error)
        except Exception:
            self._bug(call)

    def _check_health(self, call: Call, message: bytes) -> None:
        request = self._request(HEALTH_CHECK, call, message)
        status = self._health(request.service)
        if status is None:
            call.fail(_NOT_FOUND, "unknown service")
        else:
            call.reply(health_pb2.HealthCheckResponse(status=status).SerializeToString())

    def _fail(self, call: Call, error: JournalError, *, taken_in: bool = False) -> None:
        self._edge.refused(error)
        call.fail(status_of(error).value[0], str(error), trailers(error, taken_in=taken_in))

    def _bug(self, call: Call) -> None:
        self._edge.log.exception("rpc.bug")
        call.fail(_INTERNAL, "internal error of the node; its log has the details")
