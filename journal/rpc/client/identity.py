"""The client half of Identity: join by a token, and renew by the certificate that one has.

Calls block, for threads and for programs that have not begun yet.
"""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

from google.protobuf.message import Message

from journal.connection import NotSent, NotTrusted
from journal.endpoints import address_of
from journal.errors import InvalidRequest, JournalError, NotLeader, PermissionDenied, Unavailable
from journal.rpc import methods
from journal.rpc.client.ask import ask
from journal.rpc.client.line import Line, call_on
from journal.rpc.methods import Method
from journal.rpc.pb import identity_pb2 as pb
from journal.security.access import Access
from journal.security.authority import new_key, write_identity, write_whole
from journal.security.credentials import ALPN, OWN, TRUSTED, UNLISTED, Credentials, Tls, host_name_of
from journal.security.identity import Role
from journal.security.keyring import Keyring
from journal.security.registrar import fingerprint_of
from journal.security.tokens import JoinToken
from journal.security.vault import Vault

T = TypeVar("T")

CALL_S = 5.0
INTRODUCE_S = 1.0
"""Short: it delays a command, which may be needed because the cluster is down."""
PAUSE_S = 0.2
PATIENCE_S = 60.0
"""So long who joins goes on to ask nodes that do not answer yet."""
JOINING = "joining.pem"
"""The key of who is joining: it asks again by the same one, as an answer may be lost."""
JOINED = "joined"
"""The hash of the token that the identity is by: at later starts the same one changes nothing."""


class NotJoined(JournalError):
    """The identity was not to be had; the text says why."""


def join(
    folder: Path,
    token: JoinToken,
    endpoints: Sequence[str],
    *,
    name: str = "",
    patience_s: float = PATIENCE_S,
    say: Callable[[str], None] = lambda _trouble: None,
) -> bool:
    """Write the identity that a token gives into ``folder``. False: it has that already.

    ``name``: what it is called already. ``say`` gets each trouble that may pass. Raises ``NotJoined``.
    """
    joined = folder / JOINED
    if (folder / OWN).exists() and joined.exists() and joined.read_bytes().strip() == token.digest.encode():
        return False
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    private, public = _joining_key(folder / JOINING)
    request = pb.JoinRequest(secret=token.secret, public_key=public, name=name)

    def ask(endpoint: str) -> pb.Granted:
        authority = _known(endpoint, token.fingerprint)
        context = _context(authority)
        granted: pb.Granted = _call(endpoint, context, methods.JOIN, request)
        return granted

    granted = _until_answered(endpoints, ask, patience_s, say)
    _write(folder, private, granted)
    finish_with(folder, token)
    return True


def finish_with(folder: Path, token: JoinToken) -> None:
    """Note that a token has nothing more to give: later starts with it ask nobody."""
    write_whole(folder / JOINED, token.digest.encode(), 0o600)
    (folder / JOINING).unlink(missing_ok=True)


def look(credentials: Credentials, endpoints: Sequence[str]) -> pb.TrustedReply:
    """Ask whose word counts, and whether to renew. Raises ``JournalError``."""
    reply: pb.TrustedReply = _until_answered(
        endpoints,
        lambda endpoint: _ask(credentials, endpoint, methods.TRUSTED, pb.TrustedRequest()),
        patience_s=0,
    )
    return reply


def introduce(credentials: Credentials, endpoints: Sequence[str]) -> None:
    """Have the cluster list an identity that is marked ``UNLISTED``. Raises ``JournalError``, ``OSError``."""
    request = pb.TrustedRequest(certificate=_certificate_of(credentials))
    access = Access(credentials, Tls.REQUIRE)
    _until_answered(
        endpoints, lambda endpoint: ask(endpoint, methods.TRUSTED, request, (), INTRODUCE_S, access), 0
    )
    (credentials.folder / UNLISTED).unlink(missing_ok=True)


def _certificate_of(credentials: Credentials) -> bytes:
    own = (credentials.folder / OWN).read_bytes()
    return own[own.index(b"-----BEGIN CERT") :]


def renew(credentials: Credentials, endpoints: Sequence[str]) -> None:
    """Put a new key and certificate in the place of the present ones. Raises ``JournalError``."""
    private, public = new_key()
    request = pb.RenewRequest(public_key=public, certificate=_certificate_of(credentials))
    granted = _until_answered(
        endpoints,
        lambda endpoint: _ask(credentials, endpoint, methods.RENEW, request),
        CALL_S,
    )
    _write(credentials.folder, private, granted)


def refresh(credentials: Credentials, endpoints: Sequence[str], *, is_due: bool = False) -> bool:
    """Follow whose word counts; renew where a node says so, or it ``is_due``. Return whether it was renewed.

    Raises ``JournalError``.
    """
    is_renewed = False
    for _ in range(2):  # a certificate by a new authority counts once it was renewed by
        told = look(credentials, endpoints)
        if told.authorities:
            Keyring(credentials.folder).take_in(told.authorities)
        trust(credentials.folder, told.trusted)
        if not (told.renew or (is_due and not is_renewed)):
            break
        renew(credentials, endpoints)
        is_renewed = True
    if told.sealing:
        Vault.install(credentials.folder, told.sealing)
    return is_renewed


def trust(folder: Path, trusted: Sequence[bytes]) -> None:
    """Write down whose word counts."""
    if (folder / TRUSTED).read_bytes() != b"".join(trusted):
        write_whole(folder / TRUSTED, b"".join(trusted), 0o644)
    ring = Keyring(folder)
    if ring.is_there:
        ring.forget_before(trusted[0])


def rotate(credentials: Credentials, endpoints: Sequence[str], step: pb.RotateRequest.Step) -> pb.RotateReply:
    """Exchange the cluster's authority, or ask how far that is. Raises ``JournalError``."""
    request = pb.RotateRequest(step=step)
    reply: pb.RotateReply = _until_answered(
        endpoints,
        lambda endpoint: _ask(credentials, endpoint, methods.ROTATE, request),
        CALL_S,
    )
    return reply


def _ask(credentials: Credentials, endpoint: str, method: Method, request: Message) -> Any:
    return ask(endpoint, method, request, (), CALL_S, Access(credentials, Tls.REQUIRE))


def _write(folder: Path, private: bytes, granted: pb.Granted) -> None:
    if granted.HasField("keys"):
        Vault.install(folder, granted.keys.sealing)
        Keyring(folder).take_in(granted.keys.authorities)
    write_identity(folder, private, granted.certificate, list(granted.trusted))


def _joining_key(path: Path) -> tuple[bytes, bytes]:
    """Return the private and public key by which to join: those of an attempt that was cut off, if any."""
    from cryptography.hazmat.primitives import serialization

    if not path.exists():
        private, public = new_key()
        write_whole(path, private, 0o600)
        return private, public
    private = path.read_bytes()
    key = serialization.load_pem_private_key(private, None).public_key()
    return private, key.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _known(endpoint: str, fingerprint: str) -> bytes:
    """Return the authority that the token names, as the node shows it: nothing else was said until then.

    Raises ``NotJoined`` where the node does not know it: it is of another cluster, or false.
    """
    blind = _context(None)
    reply: pb.TrustedReply = _call(endpoint, blind, methods.TRUSTED, pb.TrustedRequest())
    for pem in reply.trusted:
        if fingerprint_of(pem) == fingerprint:
            return pem
    raise NotJoined(
        f"{endpoint} does not belong to the token's cluster, so the token was not sent."
        " Or the cluster's CA was rotated since: then create another token"
    )


def _context(authority: bytes | None) -> ssl.SSLContext:
    """Return what to speak TLS by as nobody. Without an authority anybody is believed: say nothing to him."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_alpn_protocols(list(ALPN))
    if authority is None:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    else:
        context.load_verify_locations(cadata=authority.decode("ascii"))
    return context


def _call(endpoint: str, context: ssl.SSLContext, method: Method, request: Message) -> Any:
    """Make one call by TLS. Raises ``NotSent`` where the other side is none to speak to."""
    deadline = time.monotonic() + CALL_S
    try:
        with (
            socket.create_connection(address_of(endpoint), CALL_S) as plain,
            context.wrap_socket(plain, server_hostname=host_name_of(Role.NODE)) as secret,
        ):
            return call_on(Line(secret, deadline), endpoint, method, request, (), CALL_S)
    except ssl.SSLCertVerificationError as error:
        raise NotJoined(f"{endpoint} is not a node of this cluster: {error.verify_message}") from None
    except (ssl.SSLError, ConnectionResetError) as error:
        why = getattr(error, "reason", None) or error.strerror
        raise NotSent(f"{endpoint} has no TLS, or does not accept this certificate: {why}") from None
    except OSError as error:
        raise NotSent(f"{endpoint}: {error.strerror or error}") from None


def _until_answered(
    endpoints: Sequence[str],
    ask: Callable[[str], T],
    patience_s: float,
    say: Callable[[str], None] = lambda _trouble: None,
) -> T:
    """Ask one node after the other until one answers, first whoever is said to lead. What may pass is asked
    for again, for as long as there is patience."""
    deadline = time.monotonic() + patience_s
    while True:
        waiting, asked = list(endpoints), set[str]()
        refused: JournalError | None = None
        trouble: JournalError | None = None
        while waiting:
            endpoint = waiting.pop(0)
            asked.add(endpoint)
            try:
                return ask(endpoint)
            except PermissionDenied:
                raise
            except (InvalidRequest, NotJoined, NotTrusted) as error:  # another one may know better
                refused = error
            except NotLeader as error:
                trouble = error
                if error.endpoint and error.endpoint not in asked:
                    waiting = [error.endpoint, *(each for each in waiting if each != error.endpoint)]
            except JournalError as error:
                trouble = error
                say(str(error))
        if trouble is None or time.monotonic() >= deadline:
            raise refused or Unavailable(str(trouble or "no endpoint was given"))
        time.sleep(PAUSE_S)
