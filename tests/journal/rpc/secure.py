"""Identities for the test cluster of ``harness``."""

from datetime import timedelta
from pathlib import Path

from journal.security.authority import LIFE, Authority, new_key, write_identity
from journal.security.credentials import Credentials
from journal.security.grants import Grant
from journal.security.identity import identity
from tests.journal.rpc.harness import CLUSTER


def made(
    folder: Path,
    authority: Authority,
    role: str = "agent",
    name: str = "a1",
    life: timedelta = LIFE,
    grant: Grant | None = None,
) -> Credentials:
    """Write a key and a certificate signed by ``authority`` to ``folder``, and load them."""
    private, public = new_key()
    certificate = authority.sign(identity(CLUSTER, role, name, grant), public, life=life)
    write_identity(folder, private, certificate, [authority.pem])
    return Credentials(folder)
