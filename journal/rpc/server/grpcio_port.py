"""A node's port on grpcio's server. It takes gRPC only, either in plaintext or with a client certificate.

One handler receives every call as bytes and passes it to the dispatcher, like the built-in server does. So
routing, limits and permissions are the same on both.

grpcio reports calls, not connections, so calls are grouped by the client's address, and its certificate or
user. The user is looked up for each call.
"""

import asyncio
import math
from collections.abc import Mapping
from functools import partial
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
from journal.rpc.server.grpcio_sockets import Sockets
from journal.rpc.server.listener import Listener
from journal.security.owner import addresses_of, resolves_to_loopback
from journal.security.policy import Caller
from journal.security.socket_users import uid_at
from journal.util.endpoints import endpoint_of, host_of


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
                sockets_max(limits.direct_connections_max),
                limits.direct_calls_max,
            ),
        )
        self._sockets: Sockets
        self._loopback_addresses: list[tuple[str, int]] = []  # empty unless it listens only there
        self._connections: dict[tuple[str, bytes, int | None], GrpcioConnection] = {}
        self._stopping: asyncio.Task[None] | None = None

    async def listen(self, host: str, port: int) -> int:
        address = endpoint_of(host or "::", port)
        try:
            if self._listener is None:
                port = self._server.add_insecure_port(address)
            else:
                port = self._server.add_secure_port(address, server_credentials(self._listener.pem_files))
        except RuntimeError as error:
            raise OSError(str(error)) from None
        if resolves_to_loopback(host):
            self._loopback_addresses = [(ip, port) for ip in addresses_of(host)]
        self._sockets = Sockets(port, self._forget_closed)
        await self._server.start()
        return port

    async def stop_accepting(self) -> None:
        self._stopping = asyncio.create_task(self._server.stop(LINGER_S))

    async def aclose(self) -> None:
        if self._stopping is not None:
            await self._stopping
        await self._sockets.aclose()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any]:
        """Return a call's handler. Every call counts as a bidirectional stream, which HTTP/2 makes it."""
        metadata = {name: value for name, value in details.invocation_metadata if isinstance(value, str)}
        return grpc.stream_stream_rpc_method_handler(partial(self._serve, details.method, metadata))

    async def _serve(self, path: str, metadata: Mapping[str, str], _requests: object, context: Any) -> None:
        address = unquote(context.peer()).partition(":")[2]
        pem = context.auth_context()["x509_pem_cert"][0] if self._listener is not None else b""
        uid = None if pem else self._uid_of(address)
        # Another client may get the address of a closed connection.
        key = address, pem, uid
        connection = self._connections.get(key)
        if connection is None:
            anonymous = Caller(None, address, uid=uid, is_at_loopback_port=bool(self._loopback_addresses))
            caller, trusted_until = read_certificate(pem, address) if pem else (anonymous, math.inf)
            self._sockets.keep(address)
            forget = partial(self._connections.__delitem__, key)
            connection = GrpcioConnection(self._dispatcher, self._sockets, caller, pem, trusted_until, forget)
            self._connections[key] = connection
        await connection.serve(context, self._dispatcher.route(path, metadata))
        if self._stopping is not None and self._stopping.done():
            # grpcio starts calls that it had queued even now. On a return, it would log a warning for each.
            raise asyncio.CancelledError

    def _uid_of(self, address: str) -> int | None:
        """Return the user of a client. grpcio does not say which of the port's addresses it called."""
        client = host_of(address), int(address.rpartition(":")[2])
        uids = {uid_at(client, server) for server in self._loopback_addresses} - {None}
        return uids.pop() if len(uids) == 1 else None

    def close_unregistered(self) -> None:
        # Chosen now: a connection must not escape by making its first call before the sockets are closed.
        self._sockets.close_all_but({address for address, *_ in self._connections})

    def _forget_closed(self, addresses: set[str]) -> None:
        for (address, *_), connection in list(self._connections.items()):
            if address in addresses and connection.is_closed:
                connection.forget()
