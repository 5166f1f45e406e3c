"""Client of the Identity service: join with a token, and renew with the current certificate.

Calls block, so they suit threads and programs whose event loop has not started.
"""

import socket
import ssl
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from google.protobuf.message import Message
lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import serialization

from journal.connection import NotSent, NotTrusted
from journal.errors import InvalidRequest, JournalError, NotLeader, PermissionDenied, Unavailable
from journal.rpc import methods
from journal.rpc.client.blocking import BlockingConnection, ask, call_on
from journal.rpc.errors import is_hang_up
from journal.rpc.methods import Method
from journal.rpc.pb import identity_pb2 as pb
from journal.security.access import Access
from journal.security.authority import new_key, write_identity
from journal.security.credentials import ALPN, OWN, TRUSTED, UNLISTED, Credentials, Tls, host_name_of
from journal.security.identity import Role
from journal.security.keyring import Keyring
from journal.security.registrar import fingerprint_of
from journal.security.tokens import JoinToken
from journal.security.vault import Vault
from journal.util.endpoints import address_of
from journal.util.files import exists, write_atomically

CALL_S = 5.0
INTRODUCE_S = 1.0
"""Timeout for registering an offline-issued certificate. Short: it delays commands if the cluster is down."""
PAUSE_S = 0.2
JOIN_TIMEOUT_S = 60.0
"""How long ``join`` keeps retrying nodes that do not respond yet."""
JOINING = "joining.pem"
"""File with a joining client's key. Retries reuse the key, since a response may be lost."""
JOINED = "joined"
"""File with the hash of the token that was used, so that a restart with the same token does nothing."""


class NotJoined(JournalError):
    """Joining failed; the message gives the reason."""


class ClocksDisagree(JournalError):
    """A node has granted a certificate that is not valid by this machine's clock. It was not stored."""


def join(
    folder: Path,
    token: JoinToken,
    endpoints: Sequence[str],
    *,
    name: str = "",
    timeout_s: float = JOIN_TIMEOUT_S,
    say: Callable[[str], None] = lambda _error: None,
) -> bool:
    """Redeem a join token and write the certificate into ``folder``. Return False if that was done before.

    ``name``: the caller's existing name. ``say`` receives each transient error. Raises ``NotJoined``.
    """
    joined = folder / JOINED
    if exists(folder / OWN) and exists(joined) and joined.read_bytes().strip() == token.digest.encode():
        return False
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    private, public = _joining_key(folder / JOINING)
    request = pb.JoinRequest(secret=token.secret, public_key=public, name=name)

    def ask(endpoint: str) -> pb.Granted:
        context = _context(_fetch_ca(endpoint, token.fingerprint))
        return _if_valid(_call(endpoint, context, methods.JOIN, request), endpoint)

    granted = _try_endpoints(endpoints, ask, timeout_s, say)
    _write(folder, private, granted)
    mark_token_used(folder, token)
    return True


def mark_token_used(folder: Path, token: JoinToken) -> None:
    """Record a token as used, so that later starts with it contact no node."""
    write_atomically(folder / JOINED, token.digest.encode(), 0o600)
    (folder / JOINING).unlink(missing_ok=True)


def look(credentials: Credentials, endpoints: Sequence[str]) -> pb.TrustedReply:
    """Ask a node for the trusted CAs, and whether to renew this certificate. Raises ``JournalError``."""
    reply: pb.TrustedReply = _try_endpoints(
        endpoints,
        lambda endpoint: _ask(credentials, endpoint, methods.TRUSTED, pb.TrustedRequest()),
        timeout_s=0,
    )
    return reply


def introduce(credentials: Credentials, endpoints: Sequence[str]) -> None:
    """Have the cluster record a certificate that was issued offline. Raises ``JournalError``, ``OSError``."""
    request = pb.TrustedRequest(certificate=_certificate_of(credentials))
    access = Access(credentials, Tls.REQUIRE)
    _try_endpoints(
        endpoints, lambda endpoint: ask(endpoint, methods.TRUSTED, request, (), INTRODUCE_S, access), 0
    )
    (credentials.folder / UNLISTED).unlink(missing_ok=True)


def _certificate_of(credentials: Credentials) -> bytes:
    own = (credentials.folder / OWN).read_bytes()
    return own[own.index(b"-----BEGIN CERT") :]


def renew(credentials: Credentials, endpoints: Sequence[str]) -> None:
    """Replace the key and certificate with new ones. Raises ``JournalError``."""
    private, public = new_key()
    request = pb.RenewRequest(public_key=public, certificate=_certificate_of(credentials))

    def ask(endpoint: str) -> pb.Granted:
        return _if_valid(_ask(credentials, endpoint, methods.RENEW, request), endpoint)

    _write(credentials.folder, private, _try_endpoints(endpoints, ask, CALL_S))


def _if_valid(granted: pb.Granted, endpoint: str) -> pb.Granted:
    """Return ``granted``, or raise ``ClocksDisagree`` unless its whole chain is valid now."""
    for certificate in x509.load_pem_x509_certificates(granted.certificate):
        begins, ends = certificate.not_valid_before_utc, certificate.not_valid_after_utc
        if not begins.timestamp() <= time.time() <= ends.timestamp():
            raise ClocksDisagree(
                f"the certificate from {endpoint} is valid from {begins:%F %T} to {ends:%F %T} UTC, which is"
                " not now, so it was not stored: check the clocks of this machine and of that node"
            )
    return granted


def refresh(credentials: Credentials, endpoints: Sequence[str], *, is_due: bool = False) -> bool:
    """Update the trusted CAs; renew the certificate if a node asks or ``is_due``, and return True then.

    Raises ``JournalError``.
    """
    is_renewed = False
    for _ in range(2):  # the cluster counts a new CA's certificate only after a renewal that presents it
        reply = look(credentials, endpoints)
        if reply.authorities:
            Keyring(credentials.folder).add_authorities(reply.authorities)
        trust(credentials.folder, reply.trusted)
        if not (reply.renew or (is_due and not is_renewed)):
            break
        renew(credentials, endpoints)
        is_renewed = True
    if reply.sealing:
        Vault.install(credentials.folder, reply.sealing)
    return is_renewed


def trust(folder: Path, trusted: Sequence[bytes]) -> None:
    """Store the trusted CA certificates, and delete the keys of older CAs."""
    if (folder / TRUSTED).read_bytes() != b"".join(trusted):
        write_atomically(folder / TRUSTED, b"".join(trusted), 0o644)
    ring = Keyring(folder)
    if ring.is_there:
        ring.delete_older_than(trusted[0])


def rotate(credentials: Credentials, endpoints: Sequence[str], step: pb.RotateRequest.Step) -> pb.RotateReply:
    """Start or finish a CA rotation, or fetch its progress. Raises ``JournalError``."""
    request = pb.RotateRequest(step=step)
    reply: pb.RotateReply = _try_endpoints(
        endpoints, lambda endpoint: _ask(credentials, endpoint, methods.ROTATE, request), CALL_S
    )
    return reply


def _ask(credentials: Credentials, endpoint: str, method: Method, request: Message) -> Any:
    return ask(endpoint, method, request, (), CALL_S, Access(credentials, Tls.REQUIRE))


def _write(folder: Path, private: bytes, granted: pb.Granted) -> None:
    if granted.HasField("keys"):
        Vault.install(folder, granted.keys.sealing)
        Keyring(folder).add_authorities(granted.keys.authorities)
    write_identity(folder, private, granted.certificate, list(granted.trusted))


def _joining_key(path: Path) -> tuple[bytes, bytes]:
    """Return the private and public key to join with, reusing those of an interrupted attempt."""
    if not exists(path):
        private, public = new_key()
        write_atomically(path, private, 0o600)
        return private, public
    private = path.read_bytes()
    key = serialization.load_pem_private_key(private, None).public_key()
    return private, key.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _fetch_ca(endpoint: str, fingerprint: str) -> bytes:
    """Fetch the CA certificate with the token's fingerprint from a node, before any secret is sent.

    Raises ``NotJoined`` if the node lacks it: the node belongs to another cluster, or is an impostor.
    """
    unverified = _context(None)
    try:
        reply: pb.TrustedReply = _call(endpoint, unverified, methods.TRUSTED, pb.TrustedRequest())
    except Unavailable as error:
        if not is_hang_up(str(error)):
            raise
        # grpcio's server hangs up on a caller without a certificate, and does not say why.
        why = "it hung up; if it runs on grpcio, name its --direct-listen address with --join-endpoints"
        raise NotSent(f"{endpoint}: {why}") from None
    for pem in reply.trusted:
        if fingerprint_of(pem) == fingerprint:
            return pem
    raise NotJoined(
        f"{endpoint} does not belong to the token's cluster, so the token was not sent."
        " Or the cluster's CA was rotated since: then create another token"
    )


def _context(authority: bytes | None) -> ssl.SSLContext:
    """Return a TLS context with no client certificate. Without a CA it verifies nothing: send no secrets."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_alpn_protocols(list(ALPN))
    if authority is None:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    else:
        context.load_verify_locations(cadata=authority.decode("ascii"))
    return context


def _call(endpoint: str, context: ssl.SSLContext, method: Method, request: Message) -> Any:
    """Make one call over TLS. Raises ``NotSent`` if the connection or the handshake fails."""
    deadline = time.monotonic() + CALL_S
    try:
        with (
            socket.create_connection(address_of(endpoint), CALL_S) as plain,
            context.wrap_socket(plain, server_hostname=host_name_of(Role.NODE)) as tls,
        ):
            return call_on(BlockingConnection(tls, deadline), endpoint, method, request, (), CALL_S)
    except ssl.SSLCertVerificationError as error:
        raise NotJoined(f"{endpoint} is not a node of this cluster: {error.verify_message}") from None
    except (ssl.SSLError, ConnectionResetError) as error:
        why = getattr(error, "reason", None) or error.strerror
        raise NotSent(f"{endpoint} has no TLS, or does not accept this certificate: {why}") from None
    except OSError as error:
        raise NotSent(f"{endpoint}: {error.strerror or error}") from None


def _try_endpoints[T](
    endpoints: Sequence[str],
    ask: Callable[[str], T],
    timeout_s: float,
    say: Callable[[str], None] = lambda _error: None,
) -> T:
    """Call ``ask`` for each node until one responds, leader hints first; retry until the timeout."""
    deadline = time.monotonic() + timeout_s
    while True:
        waiting, asked = list(endpoints), set[str]()
        refused: JournalError | None = None
        transient: JournalError | None = None
        while waiting:
            endpoint = waiting.pop(0)
            asked.add(endpoint)
            try:
                return ask(endpoint)
            except PermissionDenied:
                raise
            except (InvalidRequest, NotJoined, NotTrusted, ClocksDisagree) as error:  # try another node
                refused = error
            except NotLeader as error:
                transient = error
                if error.endpoint and error.endpoint not in asked:
                    waiting = [error.endpoint, *(other for other in waiting if other != error.endpoint)]
            except JournalError as error:
                transient = error
                say(str(error))
        if transient is None or time.monotonic() >= deadline:
            raise refused or Unavailable(str(transient or "no endpoint was given"))
        time.sleep(PAUSE_S)
