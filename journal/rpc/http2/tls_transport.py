"""TLS as an asyncio transport: the protocol on top of it sees an ordinary transport.

asyncio's own TLS costs three times as much per small message, and closes a rejected connection without
an alert. Here an untrusted remote end receives the TLS alert that gives the reason.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from journal.errors import JournalError
from journal.rpc.http2.tls import TlsSession

LINGER_S = 1.0
"""Time allowed for a rejected remote end to read the alert."""

Turn = Callable[[Callable[[], None]], None]
"""A scheduler of TLS handshake steps: it runs the given function, at once or later."""


class TlsTransport(asyncio.Protocol, asyncio.Transport):
    """The TLS layer between a socket's transport and an application protocol."""

    def __init__(
        self,
        seal: TlsSession,
        protocol: asyncio.Protocol,
        handshake_done: Callable[[Exception | None], None],
        turn: Turn = lambda step: step(),
    ) -> None:
        """``protocol`` is the application protocol, connected once the handshake completes.
        ``handshake_done`` is called just before with None, or with the handshake's error. ``turn`` schedules
        handshake steps."""
        super().__init__()
        self._session = seal
        self._protocol = protocol
        self._handshake_done: Callable[[Exception | None], None] | None = handshake_done
        self._turn = turn
        self._has_begun = self._has_failed = False
        self._error: Exception | None = None
        self._transport: asyncio.Transport | None = None

    # -- the socket's side ------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.write(self._session.unsent)

    def data_received(self, data: bytes) -> None:
        if self._has_begun:
            self._decrypt(data)
        elif self._transport is not None:
            self._transport.pause_reading()  # one handshake step at a time
            self._turn(partial(self._handshake_step, data))

    def _handshake_step(self, data: bytes) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        transport.resume_reading()
        self._decrypt(data)

    def _decrypt(self, data: bytes) -> None:
        if self._has_failed or self._transport is None:
            return
        session = self._session
        try:
            plaintext = session.received(data)
        except (OSError, JournalError) as error:
            self._fail(error)
            return
        if self._has_begun and plaintext:  # any TLS-level response goes out with the next write
            if not self._transport.is_closing():
                self._protocol.data_received(plaintext)
            return
        if unsent := session.unsent:
            self._transport.write(unsent)
        if session.is_open and not self._has_begun:
            self._report_handshake(None)
            self._has_begun = True
            self._protocol.connection_made(self)
        if plaintext and not self._transport.is_closing():
            self._protocol.data_received(plaintext)

    def _fail(self, error: Exception) -> None:
        """Close after a TLS error. A failed handshake sends its alert, and lets the remote end close first,
        because closing a socket with unread input may discard sent data."""
        assert self._transport is not None
        self._has_failed = True
        if self._has_begun:  # the remote end aborted the session
            self._error = error
            self._transport.abort()
            return
        self._transport.write(self._session.unsent)
        asyncio.get_running_loop().call_later(LINGER_S, self._transport.abort)
        self._report_handshake(error)

    def _report_handshake(self, error: Exception | None) -> None:
        if self._handshake_done is not None:
            handshake_done, self._handshake_done = self._handshake_done, None
            handshake_done(error)

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        if self._has_begun:
            self._protocol.connection_lost(self._error or error)
        else:
            self._report_handshake(error or ConnectionResetError("the peer disconnected"))

    def pause_writing(self) -> None:
        if self._has_begun:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        if self._has_begun:
            self._protocol.resume_writing()

    # -- the application protocol's side ----------------------------------------------------------

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "ssl_object":
            return self._session.tls
        return self._transport.get_extra_info(name, default) if self._transport is not None else default

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = cast("asyncio.Protocol", protocol)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._transport is not None and data:
            self._transport.write(self._session.seal(data))

    def close(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._session.leave()
            self._transport.write(self._session.unsent)
            self._transport.close()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def is_closing(self) -> bool:
        return self._transport is None or self._transport.is_closing()

    def pause_reading(self) -> None:
        if self._transport is not None:
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if self._transport is not None:
            self._transport.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        if self._transport is not None:
            self._transport.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size() if self._transport is not None else 0
