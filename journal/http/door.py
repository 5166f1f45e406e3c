"""TLS and plaintext on one port: the first byte of a connection selects between them."""

import socket
import ssl
from collections.abc import Callable

import trio
from structlog.typing import FilteringBoundLogger

from journal.http.messages import Request
from journal.security.access import Access
from journal.security.alerts import AlertSendingSSLObject
from journal.security.credentials import Credentials, CredentialsUnusable, caller_of
from journal.security.owner import PROBES, trusts_owner, why_stranger
from journal.security.policy import Caller
from journal.util.endpoints import host_of

HANDSHAKE = 0x16
"""The first byte of a TLS handshake; no HTTP request starts with it."""
ALPN = "http/1.1"


class Door:
    """Negotiates TLS or plaintext on an HTTP port, and authenticates callers (``access`` None: no TLS).

    A renewed certificate is used at once. ``is_revoked`` checks a caller's certificate. With
    ``allows_plain``, plaintext HTTP is served to any address, regardless of ``access``. With
    ``serves_strangers``, other users than the owner (``journal.security.owner``) reach the handler too, which
    must authenticate them itself. The user that ``cluster_owner`` returns counts as the owner too.
    """

    def __init__(
        self,
        access: Access | None = None,
        is_revoked: Callable[[Caller], bool] = lambda _caller: False,
        *,
        allows_plain: bool = False,
        serves_strangers: bool = False,
        cluster_owner: Callable[[], int | None] = lambda: None,
    ) -> None:
        self._serves_strangers = serves_strangers
        self._cluster_owner = cluster_owner
        self._allows_plain = allows_plain
        self._access = access
        self._is_revoked = is_revoked
        self._last_error = ""
        if access is not None:
            # A separate instance, because ``_load_context`` restricts its context's ALPN to HTTP/1.1.
            self._credentials = Credentials(access.credentials.folder)
            self._context = self._load_context()

    @property
    def scheme(self) -> str:
        return "http" if self._access is None else "https"

    async def enter(
        self, stream: trio.SocketStream, log: FilteringBoundLogger
    ) -> tuple[trio.abc.Stream, Caller]:
        """Do the TLS handshake, if any, without a timeout; return the stream to use and its ``Caller``.
        Raises ``trio.BrokenResourceError`` if the client disconnects or the handshake fails."""
        try:
            address = stream.socket.getpeername()
            if self._access is None or await _first_byte(stream.socket) != HANDSHAKE:
                return stream, caller_of(address, None)
        except OSError as error:
            raise trio.BrokenResourceError("the client has disconnected") from error
        tls_stream = trio.SSLStream(stream, self._valid_context(log), server_side=True)
        await tls_stream.do_handshake()
        return tls_stream, caller_of(address, tls_stream)  # type: ignore[arg-type]  # acts as an SSLObject

    def refusal(self, caller: Caller) -> str:
        """Return why a connected caller must be refused, or "" if it may be served."""
        if self._access is None:
            return ""
        who, cluster = caller.identity, self._credentials.identity.cluster
        if who is not None and who.cluster != cluster:
            return f"{who.short} belongs to cluster {who.cluster}, not to {cluster}"
        if who is not None and self._is_revoked(caller):
            return f"the certificate of {who.short} was revoked"
        if caller.is_tls or self._allows_plain or self._access.allows_plaintext_with(host_of(caller.address)):
            return ""
        return "This port serves HTTPS only: use an https URL."

    def why_stranger(self, request: Request) -> str:
        """Return why a request is refused because of the user who sent it, or "" if it may be served."""
        if self._serves_strangers or request.path in PROBES:
            return ""
        why, uid = why_stranger(request.caller, self._access), request.caller.uid
        return "" if why and uid is not None and uid == self._cluster_owner() else why

    def trusts_owner(self, *, is_loopback_port: bool) -> bool:
        return trusts_owner(self._access, is_loopback_port=is_loopback_port)

    def _load_context(self) -> ssl.SSLContext:
        context = self._credentials.server_context()
        context.set_alpn_protocols([ALPN])
        context.sslobject_class = AlertSendingSSLObject
        return context

    def _valid_context(self, log: FilteringBoundLogger) -> ssl.SSLContext:
        """Return the TLS context of the newest valid certificate."""
        try:
            self._context = self._load_context()
            self._last_error = ""
        except CredentialsUnusable as error:
            if self._last_error != str(error):
                log.error("identity.unusable", reason=str(error), action="keeping the previous one")
            self._last_error = str(error)
        return self._context


async def _first_byte(connection: trio.socket.SocketType) -> int:
    """Peek at the first byte without consuming it. Raises ``OSError``."""
    data = await connection.recv(1, socket.MSG_PEEK)
    if not data:
        raise OSError("the client has disconnected")
    return data[0]
