"""A node's port on grpcio's server. It takes gRPC only, either in plaintext or with a client certificate.

One handler receives every call as bytes and passes it to the dispatcher, like the built-in server does. So
routing, limits and permissions are the same on both.

grpcio reports calls, not connections, and has no API to close a connection. Calls are therefore grouped by
the client's address and certificate, and a connection is closed by shutting down its socket.
"""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import grpc
import grpc.aio

from journal.rpc.channels import server_options
from journal.rpc.grpcio_tls import read_certificate, server_credentials
from journal.rpc.http2.server import LINGER_S
from journal.rpc.server.connections import sockets_max
from journal.rpc.server.dispatch import Dispatcher
from journal.rpc.server.edge import EdgeLimits
from journal.rpc.server.grpcio_connection import GrpcioConnection
from journal.rpc.server.listener import Listener
from journal.security.policy import Caller
from journal.util.endpoints import endpoint_of


class GrpcioPort(grpc.GenericRpcHandler):
    """Implements ``dispatch.Port``. With a ``listener`` it requires mutual TLS."""

    def __init__(self, dispatcher: Dispatcher, listener: Listener | None, limits: EdgeLimits) -> None:
        self._dispatcher = dispatcher
        self._listener = listener
        self._server = grpc.aio.server(
            handlers=[self],
            options=server_options(
                dispatcher.request_bytes_max,
                dispatcher.streams_max,
                sockets_max(limits.connections_max),
                limits.direct_calls_max,
            ),
        )
        self._port = 0
        self._connections: dict[tuple[str, bytes], GrpcioConnection] = {}
        self._to_close: set[str] = set()  # client addresses
        self._close_all_but: set[str] | None = None  # client addresses; None closes nothing
        self._closer: asyncio.Task[None] | None = None
        self._stopping: asyncio.Task[None] | None = None

    async def listen(self, host: str, port: int) -> int:
        address = endpoint_of(host or "::", port)
        try:
            if self._listener is None:
                self._port = self._server.add_insecure_port(address)
            else:
                self._port = self._server.add_secure_port(
                    address, server_credentials(self._listener.pem_files)
                )
        except RuntimeError as error:
            raise OSError(str(error)) from None
        await self._server.start()
        return self._port

    async def stop_accepting(self) -> None:
        self._stopping = asyncio.create_task(self._server.stop(LINGER_S))

    async def aclose(self) -> None:
        if self._closer is not None:
            self._closer.cancel()
        await asyncio.wait([task for task in (self._stopping, self._closer) if task is not None])

    # -- calls ------------------------------------------------------------------------------------

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any]:
        """Return a call's handler. Every call counts as a bidirectional stream, which HTTP/2 makes it."""
        metadata = {name: value for name, value in details.invocation_metadata if isinstance(value, str)}
        return grpc.stream_stream_rpc_method_handler(partial(self._serve, details.method, metadata))

    async def _serve(self, path: str, metadata: Mapping[str, str], _requests: object, context: Any) -> None:
        address = unquote(context.peer()).partition(":")[2]
        pem = context.auth_context()["x509_pem_cert"][0] if self._listener is not None else b""
        # The certificate is in the key because another client may get the address of a closed connection.
        key = address, pem
        connection = self._connections.get(key)
        if connection is None:
            caller, trusted_until = (
                read_certificate(pem, address) if pem else (Caller(None, address), math.inf)
            )
            connection = self._connections[key] = GrpcioConnection(
                self._dispatcher,
                caller,
                trusted_until,
                close_socket=partial(self._close_socket, address),
                forget=partial(self._connections.__delitem__, key),
            )
        await connection.serve(context, self._dispatcher.route(path, metadata))

    # -- closing sockets --------------------------------------------------------------------------

    def close_unregistered(self) -> None:
        # Chosen now: a connection must not escape by making its first call before the sockets are closed.
        self._close_all_but = {address for address, _pem in self._connections}
        self._start_closer()

    def _close_socket(self, address: str) -> None:
        self._to_close.add(address)
        self._start_closer()

    def _start_closer(self) -> None:
        if self._closer is None and self._stopping is None:
            self._closer = asyncio.create_task(self._close_in_batches())

    async def _close_in_batches(self) -> None:
        """Close the requested sockets, in batches, because finding one takes a pass over all open files."""
        while self._to_close or self._close_all_but is not None:
            spared, self._close_all_but = self._close_all_but, None
            if spared is not None:
                await asyncio.to_thread(_shut_down_sockets, self._port, spared, invert=True)
            chosen, self._to_close = self._to_close, set()
            if chosen:
                await asyncio.sleep(LINGER_S)  # for clients to read the final statuses
                await asyncio.to_thread(_shut_down_sockets, self._port, chosen)
        self._closer = None


def _shut_down_sockets(port: int, addresses: set[str], *, invert: bool = False) -> None:
    """Shut down the connections to a local port from ``addresses``, or with ``invert`` from all others."""
    with suppress(OSError):  # without /proc the sockets stay open, and their calls are refused
        for file in Path("/proc/self/fd").iterdir():
            with suppress(OSError):  # closed meanwhile, or not connected
                # Other files must not be duplicated: closing a copy would release LevelDB's lock.
                if not str(file.readlink()).startswith("socket:"):
                    continue
                # A copy cannot become another socket between the check and the shutdown.
                with socket.fromfd(int(file.name), socket.AF_INET6, socket.SOCK_STREAM) as copy:
                    local, remote = copy.getsockname(), copy.getpeername()
                    if not isinstance(local, tuple) or local[1] != port:
                        continue
                    if (endpoint_of(remote[0].removeprefix("::ffff:"), remote[1]) in addresses) != invert:
                        copy.shutdown(socket.SHUT_RDWR)
