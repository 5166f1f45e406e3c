"""Identities for tests, and two of them that meet."""

from __future__ import annotations

import ssl

from journal.security.authority import LIFE, new_key, write_identity
from journal.security.credentials import Credentials, identity_of
from journal.security.identity import identity


def made(folder, authority, role="agent", name="a1", hosts=(), life=LIFE, trusted=None):
    """Write an identity. ``trusted``: whom it trusts; None: who signed it."""
    private, public = new_key()
    certificate = authority.sign(identity("prod", role, name), public, hosts, life) + authority.endorsed
    write_identity(folder, private, certificate, [each.pem for each in trusted or [authority]])
    return Credentials(folder)


def shaken(server, client, name):
    """Let two identities meet in memory; return whom each of them sees."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    there = server.server_context().wrap_bio(to_server, to_client, server_side=True)
    here = client.client_context().wrap_bio(to_client, to_server, server_hostname=name)
    over = set()
    while len(over) < 2:
        for side in (here, there):
            try:
                side.do_handshake()
                over.add(side)
            except ssl.SSLWantReadError:
                pass
    return identity_of(there.getpeercert()), identity_of(here.getpeercert())
