"""A single call over a blocking socket, in plaintext or TLS."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterable
from typing import Any

from google.protobuf.message import DecodeError, Message

from journal.errors import Unavailable
from journal.rpc.client.failures import error_of
from journal.rpc.errors import Status
from journal.rpc.http2.client import Failure, Http2Client, headers_of, transfer_s
from journal.rpc.methods import Method
from journal.util.endpoints import address_of

_READ_BYTES = 256 * 1024


class BlockingConnection:
    """A connection that blocks until its deadline (``time.monotonic``), then raises ``TimeoutError``."""

    def __init__(self, connected: socket.socket, deadline: float) -> None:
        self.socket = connected
        self._deadline = deadline
        self.is_mid_frame = False
        """While it is set, bytes that arrive extend the deadline."""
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


def call_on(
    line: BlockingConnection,
    endpoint: str,
    method: Method,
    request: Message,
    metadata: Iterable[tuple[str, str]],
    timeout_s: float,
) -> Any:
    """Make a unary call and return its response. ``timeout_s`` is the timeout of ``line``, for messages.

    The response's transfer time does not count against the deadline.
    Raises ``NotSent`` if the node certainly did not receive the request, ``Unavailable`` if that is unknown,
    or the error with which the node responded.
    """
    reply = _Reply()
    caller = Http2Client(line.send, reply.closed)
    try:
        caller.begin()
        block = headers_of(method.path, endpoint, metadata)
        caller.call(block, request.SerializeToString(), reply.messages.append, reply.ended)
        while not reply.is_over:
            data = line.receive()
            if data is None:
                reply.closed("the connection was closed")
            elif data.startswith(b"HTTP/1"):
                why = "the server there speaks HTTP/1, so this is not a node's gRPC port"
                raise Unavailable(f"{endpoint}: {why}")
            else:
                caller.data_received(data)
                line.is_mid_frame = caller.is_mid_frame or not data  # TLS may have a part of a record
    except TimeoutError:
        raise Unavailable(f"{endpoint}: no answer within {timeout_s:g} s") from None
    except OSError as error:
        raise Unavailable(f"{endpoint}: {error.strerror or error}") from None
    failure = reply.failure
    if failure is None and reply.messages:
        try:
            return method.decode_reply(reply.messages[0])
        except DecodeError:
            failure = Failure(Status.UNAVAILABLE, "the server there is not a node: its reply does not decode")
    raise error_of(failure or Failure(Status.UNAVAILABLE, "the reply has no message"), endpoint)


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
