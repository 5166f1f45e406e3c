"""The blocking TLS connection used by ``ask``."""

from __future__ import annotations

import socket

from journal.rpc.client.blocking import BlockingConnection, connected, left_s
from journal.rpc.http2.tls import ClientTlsSession, PlaintextServer
from journal.security.access import Access
from journal.util.endpoints import address_of


class BlockingTlsConnection(BlockingConnection):
    """A ``BlockingConnection`` over TLS. The constructor performs the handshake."""

    def __init__(self, connected: socket.socket, deadline: float, tunnel: ClientTlsSession) -> None:
        """Raises ``OSError``, ``PlaintextServer``, ``NotTrusted``."""
        super().__init__(connected, deadline)
        self._tunnel = tunnel
        self._early = b""
        self._handshake(str(connected.getpeername()[0]))

    def _handshake(self, address: str) -> None:
        try:
            super().send(self._tunnel.unsent)
            while not self._tunnel.is_open:
                plaintext = self.receive()
                if plaintext is None:
                    raise OSError("the connection was closed")
                self._early = plaintext  # some servers send data right after the handshake
        except TimeoutError:
            raise
        except OSError:
            self._tunnel.check_answered(address)
            raise

    def send(self, data: bytes) -> None:
        super().send(self._tunnel.seal(data))

    def receive(self) -> bytes | None:
        """Return the next plaintext, possibly empty, or None if the remote end has closed."""
        if self._early:
            early, self._early = self._early, b""
            return early
        data = super().receive()
        if data is None:
            return None
        try:
            return self._tunnel.received(data)
        finally:  # also on failure, so that an untrusted server gets the TLS alert
            if unsent := self._tunnel.unsent:
                super().send(unsent)


def blocking_tls(endpoint: str, deadline: float, access: Access) -> BlockingConnection:
    """Connect over TLS, or in plaintext if the node has no TLS and that is allowed.

    Raises ``OSError``, ``NotSent`` and ``NotTrusted``.
    """
    tunnel = ClientTlsSession(access.credentials, endpoint)
    sock = socket.create_connection(address_of(endpoint), left_s(deadline))
    try:
        return BlockingTlsConnection(sock, deadline, tunnel)
    except PlaintextServer as no_tls:
        sock.close()
        if not no_tls.is_sure:  # see ``secure``
            raise OSError(str(no_tls)) from None
        no_tls.check_allowed(access, endpoint)
    except BaseException:
        sock.close()
        raise
    return connected(endpoint, deadline)
