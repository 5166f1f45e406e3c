"""A node's port on the built-in HTTP/2 server. It takes plaintext and TLS, gRPC and HTTP/1.1."""

import asyncio
import socket

from journal.rpc.http2.server import Connection
from journal.rpc.server.dispatch import Dispatcher
from journal.rpc.server.listener import Listener, PendingConnection
from journal.security.owner import resolves_to_loopback
from journal.util.open_files import allowed

_BACKLOG = 1_024
_ACCEPTS_MAX, _ACCEPTS_SHARE = 100, 1 / 128
"""Connections accepted per loop iteration. Each holds a descriptor briefly before any limit counts it."""
_ANY = ("", "0.0.0.0", "::")


class BuiltinPort:
    """Implements ``dispatch.Port``. Without a ``listener`` it serves only plaintext."""

    def __init__(self, dispatcher: Dispatcher, listener: Listener | None) -> None:
        self._dispatcher = dispatcher
        self._listener = listener
        self._loop = asyncio.get_running_loop()
        self._server: asyncio.Server
        self._is_loopback = False

    async def listen(self, host: str, port: int) -> int:
        accepts = allowed(_ACCEPTS_MAX, _ACCEPTS_SHARE)
        self._is_loopback = resolves_to_loopback(host)
        if host in _ANY and socket.has_dualstack_ipv6():  # like grpcio: IPv4 and IPv6 on one port
            both = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
            self._server = await self._loop.create_server(self._accepted, sock=both, backlog=accepts)
        else:
            self._server = await self._loop.create_server(
                self._accepted, host or None, port, backlog=accepts, reuse_address=True
            )
        # asyncio uses ``backlog`` for accepts per iteration and for the kernel's queue, which costs no fds.
        for listening in self._server.sockets:
            with listening.dup() as same:
                same.listen(_BACKLOG)
        number: int = self._server.sockets[0].getsockname()[1]
        return number

    def _accepted(self) -> asyncio.Protocol:
        connection = Connection(self._dispatcher, self._loop, is_at_loopback_port=self._is_loopback)
        return connection if self._listener is None else PendingConnection(self._listener, connection)

    def close_unregistered(self) -> None:
        pass  # every connection registers right after its handshake

    async def stop_accepting(self) -> None:
        for listening in self._server.sockets:
            self._loop.remove_reader(listening.fileno())
        for _iteration in range(4):
            # Let the dispatcher reject connections that were just accepted. Once closed, asyncio's server
            # would leak their sockets.
            await asyncio.sleep(0)
        self._server.close()

    async def aclose(self) -> None:
        pass  # the dispatcher has closed every connection
