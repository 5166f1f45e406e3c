"""Test helpers that create identities and run a TLS handshake between two of them."""

import ssl

from journal.security.authority import LIFE, new_key, write_identity
from journal.security.credentials import Credentials, identity_of
from journal.security.identity import identity


def made(folder, authority, role="agent", name="a1", hosts=(), life=LIFE, trusted=None):
    """Write an identity and return its credentials. ``trusted``: its trusted CAs; None: its issuer."""
    private, public = new_key()
    certificate = authority.sign(identity("prod", role, name), public, hosts, life) + authority.cross_signed
    write_identity(folder, private, certificate, [each.pem for each in trusted or [authority]])
    return Credentials(folder)


def handshake_in_memory(server, client, name):
    """Run an in-memory TLS handshake; return the peer identities that the server and the client see."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    server_side = server.server_context().wrap_bio(to_server, to_client, server_side=True)
    client_side = client.client_context().wrap_bio(to_client, to_server, server_hostname=name)
    finished = set()
    while len(finished) < 2:
        for side in (client_side, server_side):
            try:
                side.do_handshake()
                finished.add(side)
            except ssl.SSLWantReadError:
                pass
    return identity_of(server_side.getpeercert()), identity_of(client_side.getpeercert())
