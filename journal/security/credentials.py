"""An identity's directory (key, certificate and trusted CAs), and the TLS contexts built from it.

================  ======================================================================================
``identity.pem``  the private key and the certificate, in one file to be replaced atomically (0600)
``trusted.pem``   the certificates of the trusted CAs
================  ======================================================================================

The files are reloaded when they change, so a renewed certificate is used from the next connection on, without
a restart.
"""

import ssl
import time
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

from journal.errors import JournalError
from journal.security.identity import Identity, IdentityInvalid, Role, parse_identity
from journal.security.lifetime import Lifetime
from journal.security.policy import Caller
from journal.util.endpoints import endpoint_of

OWN = "identity.pem"
TRUSTED = "trusted.pem"
UNLISTED = "unlisted"
"""Marker file in the directory of an identity issued offline, until it is registered in the journal."""
ALPN = ("h2", "http/1.1")


class CredentialsUnusable(JournalError):
    """An identity directory lacks a valid key, certificate or trusted CAs; the message says which."""


class Tls(StrEnum):
    """The TLS mode of a listener or a client."""

    OFF = "off"
    """Plaintext only; all callers are anonymous."""
    ALLOW = "allow"
    """TLS if the peer supports it, else plaintext."""
    LOCAL = "local"
    """TLS; plaintext only on this machine."""
    REQUIRE = "require"
    """TLS only."""


class PemFiles(NamedTuple):
    """The contents of an identity's two files, for libraries that do not take an ``ssl.SSLContext``."""

    own: bytes
    trusted: bytes


def host_name_of(role: Role) -> str:
    """Return the host name that only this role's certificates contain. Host name verification then keeps
    an agent from impersonating a node. The name is not in DNS."""
    return f"{role}.synod.internal"


class Credentials:
    """An identity loaded from its directory. Any use raises ``CredentialsUnusable`` for invalid files."""

    def __init__(self, folder: str | Path) -> None:
        self.folder = Path(folder)
        self._loaded_stamps: tuple[tuple[int, int], ...] = ()
        self._contexts: dict[str, ssl.SSLContext] = {}
        self._pem_files: PemFiles | None = None
        self.identity = self._read()

    @property
    def expires_at(self) -> float:
        """The certificate's expiry time, as Unix time."""
        self._refresh()
        return self._life.ends_at

    @property
    def life(self) -> Lifetime:
        self._refresh()
        return self._life

    def server_context(self) -> ssl.SSLContext:
        """Return a listener's TLS context. A client that presents no certificate is anonymous."""
        self._refresh()
        if "server" not in self._contexts:
            context = self._context(ssl.PROTOCOL_TLS_SERVER)
            context.verify_mode = ssl.CERT_OPTIONAL
            context.num_tickets = 0  # no session resumption: each connection presents its certificate
            self._contexts["server"] = context
        return self._contexts["server"]

    def client_context(self, *extra_protocols: str) -> ssl.SSLContext:
        """Return a client's TLS context. As the server name, pass ``host_name_of`` the expected role.
        ``extra_protocols`` are offered after those of ``ALPN``."""
        self._refresh()
        name = " ".join(("client", *extra_protocols))
        if name not in self._contexts:
            self._contexts[name] = self._context(ssl.PROTOCOL_TLS_CLIENT, *extra_protocols)
        return self._contexts[name]

    def pem_files(self) -> PemFiles:
        self._refresh()
        if self._pem_files is None:
            self.client_context()  # which validates them
            try:
                self._pem_files = PemFiles(*((self.folder / name).read_bytes() for name in (OWN, TRUSTED)))
            except OSError as error:
                raise self._unusable(f"{error.filename}: {error.strerror}") from None
        return self._pem_files

    def unexpired(self) -> Credentials:
        """Return these credentials, or raise ``CredentialsUnusable`` if the certificate has expired."""
        if self.is_expired():
            raise CredentialsUnusable(
                f"the certificate of {self.identity.short} in {self.folder} has expired: it needs a new one"
            )
        return self

    def _context(self, protocol: int, *extra_protocols: str) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        try:
            load_identity(context, self.folder / OWN)
            context.load_verify_locations(self.folder / TRUSTED)
        except (OSError, ssl.SSLError) as error:
            raise self._unusable(str(error)) from None
        context.set_alpn_protocols([*ALPN, *extra_protocols])
        return context

    def _refresh(self) -> None:
        if self._stamps() != self._loaded_stamps:
            self._read()

    def _stamps(self) -> tuple[tuple[int, int], ...]:
        try:
            stats = [(self.folder / name).stat() for name in (OWN, TRUSTED)]
        except OSError as error:
            raise self._unusable(f"{error.filename}: {error.strerror}") from None
        return tuple((stat.st_mtime_ns, stat.st_ino) for stat in stats)

    def _read(self) -> Identity:
        stamps = self._stamps()
        try:
            # The standard library has no other function that decodes a certificate file.
            certificate = ssl._ssl._test_decode_cert(str(self.folder / OWN))  # type: ignore[attr-defined]
        except (OSError, ssl.SSLError) as error:
            raise self._unusable(f"{OWN} holds no certificate ({error})") from None
        who = identity_of(certificate)
        if who is None:
            raise self._unusable(f"the certificate in {OWN} names no identity")
        self._loaded_stamps = stamps
        self.serial = int(certificate["serialNumber"], 16)
        begins_at, ends_at = (ssl.cert_time_to_seconds(certificate[end]) for end in ("notBefore", "notAfter"))
        self._life = Lifetime.of(self.serial, begins_at, ends_at)
        self._contexts.clear()
        self._pem_files = None
        return who

    def _unusable(self, why: str) -> CredentialsUnusable:
        return CredentialsUnusable(f"no usable identity in {self.folder}: {why}")

    def is_expired(self, now: float | None = None) -> bool:
        return (time.time() if now is None else now) >= self.expires_at


def load_identity(context: ssl.SSLContext, file: str | Path) -> None:
    """Load the key and certificate, retrying once: OpenSSL opens the file twice, and may race a renewal."""
    try:
        context.load_cert_chain(file)
    except ssl.SSLError:
        context.load_cert_chain(file)


def caller_of(address: Any, tls: ssl.SSLObject | ssl.SSLSocket | None) -> Caller:
    """Return a connection's caller. ``address``: from ``getpeername``. ``tls``: None for plaintext."""
    host, port = address[:2] if isinstance(address, tuple) else ("", 0)
    where = endpoint_of(host, port) if host else ""
    if tls is None:
        return Caller(address=where)
    return caller_by(tls.getpeercert(), where)


def caller_by(certificate: dict[str, Any] | None, address: str) -> Caller:
    """Return the caller of a TLS connection, given the certificate that it presented, if any."""
    serial = int(str((certificate or {}).get("serialNumber", "0")), 16)
    return Caller(identity_of(certificate), address, True, serial)


def identity_of(certificate: dict[str, Any] | None) -> Identity | None:
    """Return the identity in a verified certificate (from ``SSLSocket.getpeercert``), or None."""
    for kind, value in (certificate or {}).get("subjectAltName", ()):
        if kind == "URI":
            try:
                return parse_identity(value)
            except IdentityInvalid:
                continue
    return None
