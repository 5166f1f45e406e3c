"""How a program speaks to nodes: plain, or by an identity. Without one, nothing of TLS is imported."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, NamedTuple, TypedDict

from journal.errors import InvalidRequest

if TYPE_CHECKING:
    from pathlib import Path

    from journal.security.credentials import Credentials, Tls

IDENTITY_VARIABLE = "SYNOD_IDENTITY"
TLS_VARIABLE = "SYNOD_TLS"
TLS_CHOICES = ("off", "allow", "local", "require")
"""As ``credentials.Tls`` has them; a test compares the two."""


class Access(NamedTuple):
    """An identity, and whether nodes that speak plain only are spoken to all the same."""

    credentials: Credentials
    tls: Tls

    def may_be_plain(self, address: str) -> bool:
        """Whether to speak plain to a node that knows no TLS, and is at this IP address."""
        if self.tls == "local":
            from ipaddress import ip_address

            found = ip_address(address.partition("%")[0] or "::")
            return (getattr(found, "ipv4_mapped", None) or found).is_loopback
        return self.tls == "allow"


class Terms(TypedDict):
    """What ``journal.client.connect`` takes of an access."""

    identity: Credentials | None
    tls: str


def terms(access: Access | None) -> Terms:
    """Return how to connect by an access, whatever the environment says; None: plain."""
    if access is None:
        return {"identity": None, "tls": "off"}
    return {"identity": access.credentials, "tls": access.tls}


def find_access(identity: str | Path | Credentials | None = None, tls: str | None = None) -> Access | None:
    """Return how to speak to nodes; None: plain, as nobody.

    ``identity``: its folder, or what was read from it; None: what SYNOD_IDENTITY names, if anything. ``tls``:
    one of ``TLS_CHOICES``; None: what SYNOD_TLS says, else "require" with an identity, and "off" without.
    Raises ``InvalidRequest``, and ``CredentialsUnusable`` where the folder is no good.
    """
    identity = identity or os.environ.get(IDENTITY_VARIABLE)
    tls = tls or os.environ.get(TLS_VARIABLE) or ("require" if identity else "off")
    if tls not in TLS_CHOICES:
        raise InvalidRequest("tls", f"{tls!r} is not one of {', '.join(TLS_CHOICES)}")
    if tls == "off" or (tls != "require" and not identity):
        return None
    if not identity:
        raise InvalidRequest(
            "tls", f"{tls!r} needs an identity: give its directory, or set {IDENTITY_VARIABLE}"
        )
    from journal.security.credentials import Credentials, Tls

    read = identity if isinstance(identity, Credentials) else Credentials(identity)
    return Access(read, Tls(tls))
