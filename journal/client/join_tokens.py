"""Creation of join tokens, for operators and for schedulers that start machines."""

import os
import time
from collections.abc import Iterable

from journal.client.journal import Journal
from journal.errors import InvalidRequest
from journal.security.authority import serial_of
from journal.security.credentials import TRUSTED
from journal.security.grants import Grant
from journal.security.identity import Role
from journal.security.records import AUTHORITIES, Token, read_authorities
from journal.security.registrar import fingerprint_of
from journal.security.tokens import LIFE_S, SECRET_BYTES, JoinToken


def new_token(
    role: Role,
    name: str,
    hosts: Iterable[str],
    fingerprint: str,
    life_s: float = LIFE_S,
    grant: Grant | None = None,
    now: float | None = None,
) -> tuple[JoinToken, Token]:
    """Return a new join token and the record that the cluster stores for it. ``fingerprint`` is the CA's.
    ``now``: the journal's time, by which nodes check the token; without it, this machine's."""
    now = time.time() if now is None else now
    token = JoinToken(role, fingerprint, os.urandom(SECRET_BYTES))
    return token, Token(role, name, tuple(hosts), int(now + life_s), grant=grant)


async def signing_fingerprint(journal: Journal) -> str:
    """Return the fingerprint of the CA that signs new certificates. Raises ``InvalidRequest``."""
    authority = (journal.credentials.folder / TRUSTED).read_bytes() if journal.credentials else None
    record = await journal.get(AUTHORITIES)
    authorities = read_authorities(record.value if record is not None else None)
    # A journal restored from a backup may list a CA that has since been rotated out.
    if authorities is not None and (
        authority is None or serial_of(authority) <= serial_of(authorities.trusted[-1].encode())
    ):
        authority = authorities.trusted[authorities.signs].encode()
    if authority is None:
        raise InvalidRequest("token", "this cluster has no CA to sign certificates: docs/guides/security.md")
    return fingerprint_of(authority)
