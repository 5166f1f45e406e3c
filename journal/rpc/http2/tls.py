"""TLS on memory buffers. No I/O."""

from __future__ import annotations

import ssl

RECORD_BYTES = 16 * 1024
"""The largest TLS record payload. Reads ask for no more, because Python allocates the full requested
size for each read."""


class TlsSession:
    """One end of a TLS session. After each operation, send ``unsent`` to the remote end."""

    def __init__(self, context: ssl.SSLContext, server_hostname: str | None = None) -> None:
        """``server_hostname`` is the name expected in the server's certificate; None on the server side."""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(
            self._incoming,
            self._outgoing,
            server_side=server_hostname is None,
            server_hostname=server_hostname,
        )
        self.is_open = False
        """True once the handshake has completed."""

    def received(self, data: bytes) -> bytes:
        """Process received bytes and return the decrypted plaintext. Raises ``ssl.SSLError``."""
        self._incoming.write(data)
        plaintext: list[bytes] = []
        try:
            if not self.is_open:
                self.tls.do_handshake()
                self.is_open = True
            while self._incoming.pending:  # OpenSSL consumes one record at a time, and each is read whole
                part = self.tls.read(RECORD_BYTES)
                if not part:
                    break  # close_notify
                plaintext.append(part)
        except ssl.SSLWantReadError:
            pass  # the rest of the record has not arrived
        return plaintext[0] if len(plaintext) == 1 else b"".join(plaintext)

    def seal(self, data: bytes | bytearray | memoryview) -> bytes:
        """Encrypt ``data`` and return the bytes to send."""
        written = self.tls.write(data)
        if written < len(data):
            with memoryview(data) as view:
                while written < len(view):
                    written += self.tls.write(view[written:])
        return self._outgoing.read()

    def leave(self) -> None:
        """Queue a close_notify alert."""
        try:
            self.tls.unwrap()
        except ssl.SSLError:
            pass  # the other side need not answer

    @property
    def unsent(self) -> bytes:
        return self._outgoing.read()
