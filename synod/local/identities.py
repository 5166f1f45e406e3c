"""The identities of a local cluster: ``DIR/identity/NAME`` for each process, and ``DIR/identity/operator``.

All is on one disk, so nobody needs a join token: certificates are signed by the keys of a node. They are kept
apart from the processes' data, so a node that loses its folder can still ask to be let in again.
"""

import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from journal.security.authority import Authority
from journal.security.credentials import OWN, TRUSTED, Credentials, CredentialsUnusable
from journal.security.identity import Identity, Role
from journal.security.keyring import Keyring
from journal.security.registrar import Registrar
from journal.security.vault import Vault
from journal.util.files import exists


def provide(folder: Path, who: Identity, hosts: Iterable[str] = ()) -> None:
    """See to it that ``folder`` has an identity that the cluster accepts, however long it was not used.

    The first one asked for must be a node's: the authority is made with it. Raises ``CredentialsUnusable``.
    """
    signer = _signer(folder.parent)
    if signer is None:
        if who.role is not Role.NODE:
            raise CredentialsUnusable(f"no node in {folder.parent} has the CA's key: start one first")
        Vault.make(folder)
        Keyring(folder).add_authorities([Authority.new(who.cluster).pack()])
        signer = Registrar(folder)
    if not _is_good(folder, who, signer):
        now = None
        with suppress(CredentialsUnusable):
            now = signer.extending(Credentials(folder).life)
        signer.write(who, hosts, folder, now)


def _signer(home: Path) -> Registrar | None:
    """Return the node with the newest authority: another one may have been off while that was rotated."""
    nodes = [Registrar(folder) for folder in sorted(home.glob("node-*")) if Keyring(folder).is_there]
    return max(nodes, key=lambda node: node.signer(Role.NODE, None).certificate.serial_number, default=None)


def _is_good(folder: Path, who: Identity, signer: Registrar) -> bool:
    if not exists(folder / OWN) or signer.trusted(None)[-1] not in (folder / TRUSTED).read_bytes():
        return False
    present = Credentials(folder)
    is_same = present.identity == who or who.role is Role.NODE  # one that rejoined has another number
    return is_same and not present.life.needs_replacing(time.time())
