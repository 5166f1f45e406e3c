"""A connection that calls a direct port, in asyncio's loop: ``client`` on a socket."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Any, cast

from journal.endpoints import host_of
from journal.rpc.channels import notice_silence
from journal.rpc.http2.client import Caller
from journal.rpc.http2.sealed import Sealed
from journal.rpc.http2.tunnel import Tunnel

UNWRITTEN_BYTES = 16 * 1024
"""While the kernel has not taken so much of what was sent, the connection is not ready for more."""
UNSENT_BYTES = 32 * 1024
"""What the kernel may hold beyond the bytes in flight. By default, heartbeats wait behind megabytes."""
_TCP_NOTSENT_LOWAT = getattr(socket, "TCP_NOTSENT_LOWAT", 25)  # conda-forge's Python lacks Linux's number


class Dialed(asyncio.Protocol):
    """See the module. Everything is called in the loop."""

    def __init__(self) -> None:
        self.caller = Caller(self._write, self._close_for)
        self.has_room: Callable[[], None] = lambda: None
        """Called when the connection is ready again."""
        self._transport: asyncio.Transport | None = None
        self._is_paused = False
        self._why = ""
        self.trouble: Exception | None = None
        """What has ended the connection."""

    @classmethod
    async def to(cls, host: str, port: int) -> Dialed:
        """Connect. Raises ``OSError``."""
        loop = asyncio.get_running_loop()
        _transport, dialed = await loop.create_connection(cls, host, port)
        return dialed

    @classmethod
    async def through(cls, tunnel: Tunnel, endpoint: str) -> Dialed:
        """Connect by TLS. Raises ``OSError``, ``SpeaksPlain`` or ``NotTrusted``."""
        loop = asyncio.get_running_loop()
        shaken: asyncio.Future[None] = loop.create_future()

        def settle(error: Exception | None) -> None:
            if shaken.done():
                return
            if error is None:
                shaken.set_result(None)
            else:
                shaken.set_exception(error)
                shaken.exception()  # so that nobody misses it where the dial was given up

        dialed = cls()
        host, port = host_of(endpoint), int(endpoint.rpartition(":")[2])
        transport, _ = await loop.create_connection(lambda: Sealed(tunnel, dialed, settle), host, port)
        address = (transport.get_extra_info("peername") or ("",))[0]  # None after a reset
        try:
            await shaken
        except OSError:
            tunnel.check_answered(address)
            raise
        finally:
            if not tunnel.is_open:
                transport.abort()
        return dialed

    @property
    def certificate(self) -> dict[str, Any] | None:
        """What the other side has shown by TLS."""
        tls = self._transport.get_extra_info("ssl_object") if self._transport is not None else None
        return tls.getpeercert() if tls is not None else None

    @property
    def is_ready(self) -> bool:
        """Whether all that was sent is on its way."""
        return not self._is_paused and not self.caller.has_unsent

    def close(self) -> None:
        """End the connection, and with it all calls."""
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
        notice_silence(connected)
        self.caller.begin()

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self.trouble = error
        self.caller.lost(self._why or f"the connection was lost{f': {error}' if error else ''}")

    def data_received(self, data: bytes) -> None:
        waited = self.caller.has_unsent
        self.caller.data_received(data)
        if waited and self.is_ready:
            self.has_room()

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        if self.is_ready:
            self.has_room()
