"""TLS on memory buffers, for servers and clients. No I/O.

A node without an identity has no TLS. A client detects that when the node's first byte does not begin a TLS
record, or when the node closes the connection in response to the ClientHello.
"""

import ssl

from journal.connection import Deferred, NotSent, NotTrusted
from journal.rpc.http2.deferral import DEFERRABLE, unpack_deferral
from journal.security.access import Access
from journal.security.credentials import Credentials, CredentialsUnusable, host_name_of
from journal.security.identity import Role

RECORD_BYTES = 16 * 1024
"""The largest TLS record payload. Reads ask for no more, because Python allocates the full requested
size for each read."""
_ALERT, _HANDSHAKE = 0x15, 0x16
"""The record types with which a TLS server's response can begin."""
_HOSTNAME_MISMATCH = 62
"""OpenSSL's X509_V_ERR_HOSTNAME_MISMATCH."""
_ABOUT_CERTIFICATES = ("CERTIFICATE", "UNKNOWN_CA", "ACCESS_DENIED")
"""Substrings of the names of the alerts that reject our certificate."""


class TlsSession:
    """One end of a TLS session, without I/O. After each operation, write ``unsent`` to the socket."""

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


class PlaintextServer(Exception):
    """The server did not respond with TLS."""

    def __init__(self, address: str, is_sure: bool) -> None:
        """``address`` is the server's IP. ``is_sure``: it sent non-TLS bytes, and did not just close."""
        super().__init__(
            "it has no TLS" if is_sure else "it closed the connection at the start of the TLS handshake"
        )
        self.address = address
        self.is_sure = is_sure

    def check_allowed(self, access: Access, endpoint: str) -> None:
        """Raise ``NotTrusted`` or ``NotSent`` unless falling back to plaintext is allowed."""
        if access.allows_plaintext_with(self.address):
            return
        if not self.is_sure:  # a node that is shutting down also closes
            raise NotSent(f"{endpoint}: {self}, as nodes without TLS do")
        raise NotTrusted(
            f"{endpoint}: the node there has no TLS, which --tls {access.tls} refuses. Give it an identity,"
            " or use --tls allow until it has one"
        )


class ClientTlsSession(TlsSession):
    """A client's TLS session with one node."""

    def __init__(self, credentials: Credentials, endpoint: str, *, is_deferrable: bool = False) -> None:
        """Raises ``NotTrusted`` if the client's own credentials are expired or unusable."""
        self._endpoint = endpoint
        try:
            context = credentials.unexpired().client_context(*[DEFERRABLE] * is_deferrable)
        except CredentialsUnusable as error:
            raise NotTrusted(str(error)) from None
        self._identity = f"{credentials.identity.short} ({credentials.folder})"
        self._is_deferrable = is_deferrable
        self._hello = b""
        self._has_begun = self._has_answered = self._is_plain = False
        super().__init__(context, host_name_of(Role.NODE))

    @property
    def unsent(self) -> bytes:
        if self._has_begun:
            return super().unsent
        self._has_begun = True
        if not self._hello:  # built lazily: it needs a new key, which would be wasted on a node that is down
            self.received(b"")
            self._hello = super().unsent
        return self._hello

    def rewind(self) -> None:
        """Resend the same ClientHello on a new connection. Valid only after the node has deferred the
        handshake, because OpenSSL never saw that response."""
        self._has_begun = self._has_answered = False

    @property
    def has_answered(self) -> bool:
        """True once the node has responded to the ClientHello with a TLS record."""
        return self._has_answered

    def received(self, data: bytes) -> bytes:
        """Decrypt received bytes. Raises ``NotTrusted``, ``Deferred`` or ``OSError``."""
        if data and not self._has_answered:
            if data[0] not in (_ALERT, _HANDSHAKE):
                self._is_plain = True
                raise OSError("it does not use TLS")
            self._has_answered = True
            if self._is_deferrable and (delay_s := unpack_deferral(data)) is not None:
                raise Deferred(f"{self._endpoint} is busy with other clients' handshakes", delay_s)
        try:
            return super().received(data)
        except ssl.SSLError as error:
            why = self._describe_rejection(error)
            if not why:
                raise
            raise NotTrusted(f"{self._endpoint}: {why}") from None

    def check_answered(self, address: str) -> None:
        """After the connection has closed, raise ``PlaintextServer`` if no TLS record had arrived."""
        if not self._has_answered:
            raise PlaintextServer(address, self._is_plain)

    def _describe_rejection(self, error: ssl.SSLError) -> str:
        """Describe which side rejected the other's certificate and why; empty for any other error."""
        reason = error.reason or ""
        if isinstance(error, ssl.SSLCertVerificationError):
            if error.verify_code == _HOSTNAME_MISMATCH:
                return "the server there is not a node: its certificate has another role"
            return f"its certificate is not trusted by {self._identity}: {error.verify_message}"
        if "ALERT" in reason and any(word in reason for word in _ABOUT_CERTIFICATES):
            alert = reason.lower().replace("_", " ")
            hint = "; by this machine's clock it has not, so check both clocks" if "EXPIRED" in reason else ""
            return f"it does not accept the certificate of {self._identity}: {alert}{hint}"
        return ""
