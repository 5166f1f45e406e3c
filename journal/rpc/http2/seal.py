"""TLS as bytes in and bytes out. No I/O."""

from __future__ import annotations

import ssl

RECORD_BYTES = 16 * 1024
"""The most that one record of TLS holds. OpenSSL is asked for no more at a time: Python makes room for all of
it anew each time."""


class Seal:
    """One end of a connection. Send ``unsent`` whenever something was done here."""

    def __init__(self, context: ssl.SSLContext, server_hostname: str | None = None) -> None:
        """``server_hostname``: whom to expect; None: this is the end that is called."""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(
            self._incoming,
            self._outgoing,
            server_side=server_hostname is None,
            server_hostname=server_hostname,
        )
        self.is_open = False
        """Whether each side knows who the other one is."""

    def received(self, data: bytes) -> bytes:
        """Take what came; return what it says. Raises ``ssl.SSLError``."""
        self._incoming.write(data)
        said: list[bytes] = []
        try:
            if not self.is_open:
                self.tls.do_handshake()
                self.is_open = True
            while self._incoming.pending:  # OpenSSL takes a record at a time, and each is read whole
                part = self.tls.read(RECORD_BYTES)
                if not part:
                    break  # it takes leave
                said.append(part)
        except ssl.SSLWantReadError:
            pass  # for the rest of a record
        return said[0] if len(said) == 1 else b"".join(said)

    def seal(self, data: bytes | bytearray | memoryview) -> bytes:
        """Return what to send to say ``data``."""
        at = self.tls.write(data)
        if at < len(data):
            with memoryview(data) as view:
                while at < len(view):
                    at += self.tls.write(view[at:])
        return self._outgoing.read()

    def leave(self) -> None:
        """Say that nothing more will come."""
        try:
            self.tls.unwrap()
        except ssl.SSLError:
            pass  # the other side need not answer

    @property
    def unsent(self) -> bytes:
        return self._outgoing.read()
