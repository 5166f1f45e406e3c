"""A node's TLS identity: locating, checking and renewing its certificate."""

import time
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from journal.client.cert_renewal import CertificateRenewer
from journal.errors import JournalError
from journal.security.access import Access
from journal.security.authority import LIFE, new_key, write_identity
from journal.security.credentials import OWN, TRUSTED, Credentials, CredentialsUnusable, Tls
from journal.security.identity import Identity, Role
from journal.security.keyring import Keyring
from journal.security.lifetime import Lifetime
from journal.security.records import AUTHORITIES
from journal.security.registrar import Registrar, hosts_in
from journal.types import NodeId
from journal.util.files import exists
lazy from journal.node import Node

IDENTITY = "identity"
"""Default certificate directory, inside a process's data directory."""
VALIDITY_POLL_S = 2.0


def find_identity(named: Path | None, folder: Path) -> Path | None:
    """Return a process's certificate directory; None if it has none."""
    if named is not None:
        return named
    return folder / IDENTITY if exists(folder / IDENTITY) else None


def tls_mode(identity: Path | None, tls: str) -> Tls:
    """Return a node's TLS mode. If ``tls`` is empty: require if there is an identity, otherwise off."""
    return Tls(tls) if tls else Tls.OFF if identity is None else Tls.REQUIRE


def node_access(
    identity: Path | None, tls: str, *, cluster: str, node: NodeId, life: timedelta = LIFE
) -> Access | None:
    """Return a node's TLS settings; None: plaintext. ``life`` applies if it issues its own certificate.

    Raises ``ValueError`` or ``CredentialsUnusable``.
    """
    mode = tls_mode(identity, tls)
    if mode is Tls.OFF:
        return None
    if identity is None:
        raise ValueError(f"--tls {mode} needs an identity: give its directory with --identity")
    credentials = Credentials(identity)
    who, expected = credentials.identity, Identity(cluster, Role.NODE, str(node))
    signs = Keyring(identity).is_there and (who.cluster, who.role) == (cluster, Role.NODE)
    if who != expected and not signs:
        raise ValueError(f"the identity in {identity} is {who}, expected that of node {node} of {cluster}")
    if signs and (who != expected or credentials.life.needs_replacing(time.time())):
        _reissue(credentials, expected, life)
        credentials = Credentials(identity)
    return Access(credentials, mode)


def life_of(access: Access | None) -> Lifetime | None:
    """Return a node's certificate validity; None if it has no certificate, or cannot read it now."""
    try:
        return access.credentials.life if access is not None else None
    except CredentialsUnusable:  # the listeners report this, and keep the certificate that they loaded
        return None


def keeper_of(node: Node, access: Access, life: timedelta, log: FilteringBoundLogger) -> CertificateRenewer:
    """Return the renewer of a node's own certificate. It renews at once after a CA rotation, and if far more
    than ``life`` is left: the node signed that one itself, while its clock was fast."""

    def endpoints() -> list[str]:
        """Return the other voters, which may have keys that this node lacks; if none, all members."""
        members = node.newest_members
        others = [member for member in members if member.voter and member.node != node.config.node]
        return [member.endpoint for member in others or members]

    return CertificateRenewer(
        access.credentials,
        endpoints,
        log,
        news=lambda: node.space.get(AUTHORITIES),
        left_s_max=2 * life.total_seconds(),  # the most that is issued while the journal's time is in doubt
    )


async def keep_valid(credentials: Credentials, life: timedelta, log: FilteringBoundLogger) -> None:
    """Sign a running node's certificate whenever it is not valid, as after a step of the clock, until
    cancelled. No peer would renew it."""
    keyring = Keyring(credentials.folder)
    while keyring.is_there:
        await trio.sleep(VALIDITY_POLL_S)
        with suppress(JournalError, OSError):  # the node's alarm reports an expired certificate
            now = time.time()
            if not credentials.life.includes(now) and now < [*keyring.authorities().values()][-1].expires_at:
                _reissue(credentials, credentials.identity, life)
                log.warning("identity.signed", reason="the certificate was not valid by this machine's clock")


def _reissue(credentials: Credentials, who: Identity, life: timedelta) -> None:
    """Sign a node's certificate with the CA key on its own disk, after a rejoin or a long downtime. Otherwise
    a cluster whose certificates have all expired could not start. It is revoked if the old one was."""
    registrar = Registrar(credentials.folder, life)
    private, public = new_key()
    hosts = hosts_in((credentials.folder / OWN).read_bytes())
    now = registrar.extending(credentials.life)
    certificate, _issued = registrar.grant(who, public, hosts, above=credentials.serial, now=now)
    write_identity(credentials.folder, private, certificate, [(credentials.folder / TRUSTED).read_bytes()])
