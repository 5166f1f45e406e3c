"""The folder of one identity: its key, its certificate, and whom it trusts; and TLS by them.

================  ======================================================================================
``identity.pem``  the private key and the certificate: one file, for they are exchanged together (0600)
``trusted.pem``   the certificates of the authorities whose word counts
================  ======================================================================================

Files are read again when they have changed: a renewed certificate counts from the next connection on, without
a restart.
"""

from __future__ import annotations

import ssl
import time
from enum import StrEnum
from pathlib import Path
from typing import Any

from journal.endpoints import endpoint_of
from journal.errors import JournalError
from journal.security.identity import Identity, IdentityInvalid, Role, parse_identity
from journal.security.life import Life, issued_at
from journal.security.policy import Caller

OWN = "identity.pem"
TRUSTED = "trusted.pem"
UNLISTED = "unlisted"
"""An empty file beside an identity of ``synod ca issue``, until a command has used it."""
ALPN = ("h2", "http/1.1")


class CredentialsUnusable(JournalError):
    """The folder has no identity, or one that cannot be used; the text says why."""


class Tls(StrEnum):
    """Who is heard at a port, or spoken to."""

    OFF = "off"
    """All is plain, and nobody is known."""
    ALLOW = "allow"
    """TLS by whoever can, plain by the others."""
    LOCAL = "local"
    """TLS, and plain from this machine only."""
    REQUIRE = "require"
    """TLS alone."""


def host_name_of(role: Role) -> str:
    """Return the host name that certificates of a role have, and no others: so a client that expects a node
    is not answered by an agent. It is in no DNS."""
    return f"{role}.synod.internal"


class Credentials:
    """See the module. Raises ``CredentialsUnusable``, then and later, where the files are no good."""

    def __init__(self, folder: str | Path) -> None:
        self.folder = Path(folder)
        self._seen: tuple[tuple[int, int], ...] = ()
        self._contexts: dict[str, ssl.SSLContext] = {}
        self.identity = self._read()

    @property
    def expires_at(self) -> float:
        """When the certificate ends, in seconds since 1970."""
        self._refresh()
        return self._life.ends_at

    @property
    def life(self) -> Life:
        self._refresh()
        return self._life

    def server_context(self) -> ssl.SSLContext:
        """Return what a port speaks TLS by: it asks for a certificate, and serves who has none as nobody."""
        self._refresh()
        if "server" not in self._contexts:
            context = self._context(ssl.PROTOCOL_TLS_SERVER)
            context.verify_mode = ssl.CERT_OPTIONAL
            context.num_tickets = 0  # who comes again shows again who it is
            self._contexts["server"] = context
        return self._contexts["server"]

    def client_context(self, *extra_protocols: str) -> ssl.SSLContext:
        """Return what a port is spoken to by. The server's name to give is ``host_name_of`` the role that is
        expected there. ``extra_protocols`` are offered after those of ``ALPN``."""
        self._refresh()
        name = " ".join(("client", *extra_protocols))
        if name not in self._contexts:
            self._contexts[name] = self._context(ssl.PROTOCOL_TLS_CLIENT, *extra_protocols)
        return self._contexts[name]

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
        if self._stamps() != self._seen:
            self._read()

    def _stamps(self) -> tuple[tuple[int, int], ...]:
        try:
            stats = [(self.folder / name).stat() for name in (OWN, TRUSTED)]
        except OSError as error:
            raise self._unusable(f"{error.filename}: {error.strerror}") from None
        return tuple((stat.st_mtime_ns, stat.st_ino) for stat in stats)

    def _read(self) -> Identity:
        seen = self._stamps()
        try:
            # The standard library tells the fields of a file's certificate by this function alone.
            certificate = ssl._ssl._test_decode_cert(str(self.folder / OWN))  # type: ignore[attr-defined]
        except (OSError, ssl.SSLError) as error:
            raise self._unusable(f"{OWN} holds no certificate ({error})") from None
        found = identity_of(certificate)
        if found is None:
            raise self._unusable(f"the certificate in {OWN} names no identity")
        self._seen = seen
        made_at = issued_at(int(certificate["serialNumber"], 16))
        self._life = Life(made_at, ssl.cert_time_to_seconds(certificate["notAfter"]))
        self._contexts.clear()
        return found

    def _unusable(self, why: str) -> CredentialsUnusable:
        return CredentialsUnusable(f"no usable identity in {self.folder}: {why}")

    def is_expired(self, now: float | None = None) -> bool:
        return (time.time() if now is None else now) >= self.expires_at


def load_identity(context: ssl.SSLContext, file: str | Path) -> None:
    """OpenSSL opens the file for the certificate, and again for the key. A renewal may come in between."""
    try:
        context.load_cert_chain(file)
    except ssl.SSLError:
        context.load_cert_chain(file)


def caller_of(address: Any, tls: ssl.SSLObject | ssl.SSLSocket | None) -> Caller:
    """Return who made a connection. ``address``: as sockets tell it; ``tls``: None where it came plain."""
    host, port = address[:2] if isinstance(address, tuple) else ("", 0)
    where = endpoint_of(host, port) if host else ""
    if tls is None:
        return Caller(address=where)
    return caller_by(tls.getpeercert(), where)


def caller_by(certificate: dict[str, Any] | None, address: str) -> Caller:
    """Return who is at the other end of a TLS connection, by the certificate that it has shown."""
    serial = int(str((certificate or {}).get("serialNumber", "0")), 16)
    return Caller(identity_of(certificate), address, True, serial)


def identity_of(certificate: dict[str, Any] | None) -> Identity | None:
    """Return whom a certificate names that TLS has verified (``SSLSocket.getpeercert``); None: nobody."""
    for kind, value in (certificate or {}).get("subjectAltName", ()):
        if kind == "URI":
            try:
                return parse_identity(value)
            except IdentityInvalid:
                continue
    return None
