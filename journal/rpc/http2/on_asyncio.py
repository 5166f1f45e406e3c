"""The built-in HTTP/2 client (``client``) on an asyncio socket, as used between peers."""

import asyncio
import socket
from collections.abc import Callable
from typing import Any, cast

from journal.rpc.channels import enable_keepalive
from journal.rpc.http2.client import Http2Client
from journal.rpc.http2.tls import ClientTlsSession
from journal.rpc.http2.tls_transport import TlsTransport
from journal.util.endpoints import host_of

UNWRITTEN_BYTES = 16 * 1024
"""High-water mark of the transport's write buffer; above it the connection is not ready for more."""
UNSENT_BYTES = 32 * 1024
"""Limit on unsent bytes in the kernel. With the default, heartbeats queue behind megabytes."""
_TCP_NOTSENT_LOWAT = getattr(socket, "TCP_NOTSENT_LOWAT", 25)  # conda-forge's Python lacks Linux's number


class AsyncioConnection(asyncio.Protocol):
    """An HTTP/2 client connection on an asyncio socket. Not thread-safe."""

    def __init__(self) -> None:
        self.caller = Http2Client(self._write, self._close_for)
        self.on_ready: Callable[[], None] = lambda: None
        """Called when neither the write buffer nor flow control holds data back any more."""
        self._transport: asyncio.Transport | None = None
        self._is_paused = False
        self._why = ""
        self.trouble: Exception | None = None
        """The error that closed the connection, if any."""

    @classmethod
    async def to(cls, host: str, port: int) -> AsyncioConnection:
        """Open a plaintext connection. Raises ``OSError``."""
        loop = asyncio.get_running_loop()
        _transport, connection = await loop.create_connection(cls, host, port)
        return connection

    @classmethod
    async def through(cls, tunnel: ClientTlsSession, endpoint: str) -> AsyncioConnection:
        """Open a TLS connection. Raises ``OSError``, ``PlaintextServer`` or ``NotTrusted``."""
        loop = asyncio.get_running_loop()
        handshake: asyncio.Future[None] = loop.create_future()

        def settle(error: Exception | None) -> None:
            if handshake.done():
                return
            if error is None:
                handshake.set_result(None)
            else:
                handshake.set_exception(error)
                handshake.exception()  # or asyncio logs it if the dial was cancelled

        connection = cls()
        host, port = host_of(endpoint), int(endpoint.rpartition(":")[2])
        tls = TlsTransport(tunnel, connection, settle)
        transport, _ = await loop.create_connection(lambda: tls, host, port)
        address = (transport.get_extra_info("peername") or ("",))[0]  # None after a reset
        try:
            await handshake
        except OSError:
            tunnel.check_answered(address)
            raise
        finally:
            if not tunnel.is_open:
                transport.abort()
        return connection

    @property
    def certificate(self) -> dict[str, Any] | None:
        """The remote end's TLS certificate, if any."""
        tls = self._transport.get_extra_info("ssl_object") if self._transport is not None else None
        return tls.getpeercert() if tls is not None else None

    @property
    def is_ready(self) -> bool:
        """True if neither the write buffer nor flow control is holding data back."""
        return not self._is_paused and not self.caller.has_unsent

    def close(self) -> None:
        """Abort the connection, which fails all its calls."""
        if self._transport is not None:
            self._transport.abort()

    def _close_for(self, why: str) -> None:
        self._why = why
        if self._transport is not None:
            self._transport.close()

    def _write(self, data: bytes) -> None:
        if self._transport is not None:
            self._transport.write(data)

    # -- asyncio's side -----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=UNWRITTEN_BYTES)
        connected = self._transport.get_extra_info("socket")
        connected.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, UNSENT_BYTES)
        enable_keepalive(connected)
        self.caller.begin()

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self.trouble = error
        self.caller.lost(self._why or f"the connection was lost{f': {error}' if error else ''}")

    def data_received(self, data: bytes) -> None:
        was_blocked = self.caller.has_unsent
        self.caller.data_received(data)
        if was_blocked and self.is_ready:
            self.on_ready()

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        if self.is_ready:
            self.on_ready()
