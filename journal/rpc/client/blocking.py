"""A single call to one node without an event loop, for short-lived commands.

grpcio and TLS are imported only if they are used; those imports would take most of such a command's time.
"""

import socket
import time
from collections.abc import Iterable
from typing import Any

from google.protobuf.message import DecodeError, Message
lazy import grpc

from journal.connection import NotSent
from journal.errors import Unavailable
from journal.rpc.errors import Status, error_of, error_of_call, explain_hang_up
from journal.rpc.http2.client import Failure, Http2Client, headers_of, transfer_s
from journal.rpc.methods import Method
from journal.util.endpoints import address_of
from journal.util.transports import calls_use_grpcio
lazy from journal.rpc.grpcio_tls import client_files, open_channel
lazy from journal.rpc.http2.tls import ClientTlsSession, PlaintextServer
lazy from journal.security.access import Access

_READ_BYTES = 256 * 1024


def ask(
    endpoint: str,
    method: Method,
    request: Message,
    metadata: Iterable[tuple[str, str]],
    timeout_s: float,
    access: Access | None = None,
) -> Any:
    """Make a unary call and return its response; over TLS if ``access`` is given.

    Raises ``NotSent`` if the node certainly did not receive the request, ``Unavailable`` if that is unknown,
    or the error with which the node responded.
    """
    if calls_use_grpcio(access.tls if access else "off"):
        return _ask_by_grpcio(endpoint, method, request, metadata, timeout_s, access)
    deadline = time.monotonic() + timeout_s
    try:
        connection = blocking_tls(endpoint, deadline, access) if access else connected(endpoint, deadline)
    except OSError as error:
        raise NotSent(f"{endpoint}: {error.strerror or error}") from None
    with connection:
        return call_on(connection, endpoint, method, request, metadata, timeout_s)


def _ask_by_grpcio(
    endpoint: str,
    method: Method,
    request: Message,
    metadata: Iterable[tuple[str, str]],
    timeout_s: float,
    access: Access | None,
) -> Any:
    with open_channel(grpc, endpoint, client_files(access)) as channel:
        call = channel.unary_unary(method.path, response_deserializer=method.decode_reply)
        try:
            return call(request.SerializeToString(), metadata=tuple(metadata), timeout=timeout_s)
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                raise Unavailable(f"{endpoint}: no answer within {timeout_s:g} s") from None
            trailers: Any = error.trailing_metadata()
            raise error_of_call(error.code(), error.details(), trailers, endpoint) from None


class BlockingConnection:
    """A connection that blocks until its deadline (``time.monotonic``), then raises ``TimeoutError``."""

    def __init__(self, connected: socket.socket, deadline: float) -> None:
        self.socket = connected
        self._deadline = deadline
        self.is_mid_frame = False
        """True while an HTTP/2 frame is partly received. Bytes that arrive then extend the deadline."""
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def __enter__(self) -> BlockingConnection:
        return self

    def __exit__(self, *_error: object) -> None:
        self.socket.close()

    def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    def receive(self) -> bytes | None:
        """Return the next received bytes, possibly empty, or None if the remote end has closed."""
        self.socket.settimeout(left_s(self._deadline))
        since = time.monotonic()
        data = self.socket.recv(_READ_BYTES)
        if self.is_mid_frame:
            self._deadline += transfer_s(time.monotonic() - since, len(data))
        return data or None


def left_s(deadline: float) -> float:
    return max(deadline - time.monotonic(), 0.001)


def connected(endpoint: str, deadline: float) -> BlockingConnection:
    """Connect in plaintext. Raises ``OSError``."""
    return BlockingConnection(socket.create_connection(address_of(endpoint), left_s(deadline)), deadline)


class BlockingTlsConnection(BlockingConnection):
    """A ``BlockingConnection`` over TLS. The constructor performs the handshake."""

    def __init__(self, connected: socket.socket, deadline: float, session: ClientTlsSession) -> None:
        """Raises ``OSError``, ``PlaintextServer``, ``NotTrusted``."""
        super().__init__(connected, deadline)
        self._session = session
        self._early_data = b""
        self._handshake(str(connected.getpeername()[0]))

    def _handshake(self, address: str) -> None:
        try:
            super().send(self._session.unsent)
            while not self._session.is_open:
                plaintext = self.receive()
                if plaintext is None:
                    raise OSError("the connection was closed")
                self._early_data = plaintext  # some servers send data right after the handshake
        except TimeoutError:
            raise
        except OSError:
            self._session.check_answered(address)
            raise

    def send(self, data: bytes) -> None:
        super().send(self._session.seal(data))

    def receive(self) -> bytes | None:
        """Return the next plaintext, possibly empty, or None if the remote end has closed."""
        if self._early_data:
            early, self._early_data = self._early_data, b""
            return early
        data = super().receive()
        if data is None:
            return None
        try:
            return self._session.received(data)
        finally:  # also on failure, so that an untrusted server gets the TLS alert
            if unsent := self._session.unsent:
                super().send(unsent)


def blocking_tls(endpoint: str, deadline: float, access: Access) -> BlockingConnection:
    """Connect over TLS, or in plaintext if the node has no TLS and that is allowed.

    Raises ``OSError``, ``NotSent`` and ``NotTrusted``.
    """
    session = ClientTlsSession(access.credentials, endpoint)
    sock = socket.create_connection(address_of(endpoint), left_s(deadline))
    try:
        return BlockingTlsConnection(sock, deadline, session)
    except PlaintextServer as no_tls:
        sock.close()
        if not no_tls.is_sure:  # a stopping node also hangs up
            raise OSError(str(no_tls)) from None
        no_tls.check_allowed(access, endpoint)
    except BaseException:
        sock.close()
        raise
    return connected(endpoint, deadline)


def call_on(
    connection: BlockingConnection,
    endpoint: str,
    method: Method,
    request: Message,
    metadata: Iterable[tuple[str, str]],
    timeout_s: float,
) -> Any:
    """Make a unary call and return its response. ``timeout_s`` is only quoted in errors.

    The response's transfer time does not count against the deadline.
    Raises ``NotSent`` if the node certainly did not receive the request, ``Unavailable`` if that is unknown,
    or the error with which the node responded.
    """
    reply = _Reply()
    client = Http2Client(connection.send, reply.closed)
    try:
        client.begin()
        headers = headers_of(method.path, endpoint, metadata)
        client.call(headers, request.SerializeToString(), reply.messages.append, reply.ended)
        while not reply.is_over:
            data = connection.receive()
            if data is None:
                reply.closed(_explained(client, "the connection was closed"))
            elif data.startswith(b"HTTP/1"):
                why = "the server there speaks HTTP/1, so this is not a node's gRPC port"
                raise Unavailable(f"{endpoint}: {why}")
            else:
                client.data_received(data)
                connection.is_mid_frame = client.is_mid_frame or not data  # TLS may have a part of a record
    except TimeoutError:
        raise Unavailable(f"{endpoint}: no answer within {timeout_s:g} s") from None
    except OSError as error:
        raise Unavailable(f"{endpoint}: {_explained(client, str(error.strerror or error))}") from None
    failure = reply.failure
    if failure is None and reply.messages:
        try:
            return method.decode_reply(reply.messages[0])
        except DecodeError:
            failure = Failure(Status.UNAVAILABLE, "the server there is not a node: its reply does not decode")
    raise error_of(failure or Failure(Status.UNAVAILABLE, "the reply has no message"), endpoint)


def _explained(client: Http2Client, text: str) -> str:
    return text if client.has_settings else explain_hang_up(text)


class _Reply:
    """The response received so far."""

    def __init__(self) -> None:
        self.messages: list[bytes] = []
        self.failure: Failure | None = None
        self.is_over = False

    def ended(self, failure: Failure | None) -> None:
        self.failure, self.is_over = failure, True

    def closed(self, why: str) -> None:
        if not self.is_over:
            self.ended(Failure(Status.UNAVAILABLE, why))
