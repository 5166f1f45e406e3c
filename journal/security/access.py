"""A client's choice between plaintext and TLS. Without an identity, no TLS module is imported."""

import os
from typing import NamedTuple, TypedDict
lazy from ipaddress import ip_address
lazy from pathlib import Path

from journal.errors import InvalidRequest
lazy from journal.security.credentials import Credentials, Tls

IDENTITY_VARIABLE = "SYNOD_IDENTITY"
TLS_VARIABLE = "SYNOD_TLS"
TLS_CHOICES = ("off", "allow", "local", "require")
"""The values of ``credentials.Tls``; a test checks that they match."""


class Access(NamedTuple):
    """An identity's credentials, and the policy for falling back to plaintext."""

    credentials: "Credentials"  # noqa: UP037
    tls: "Tls"  # noqa: UP037

    def allows_plaintext_with(self, address: str) -> bool:
        """Return whether plaintext is allowed with a peer at this IP address that does not use TLS."""
        if self.tls == "local":
            ip = ip_address(address.partition("%")[0] or "::")
            return (getattr(ip, "ipv4_mapped", None) or ip).is_loopback
        return self.tls == "allow"


class ConnectArguments(TypedDict):
    """The security keyword arguments of ``journal.client.connect``."""

    identity: "Credentials | None"  # noqa: UP037
    tls: str


def terms(access: Access | None) -> ConnectArguments:
    """Return ``connect`` arguments that enforce ``access`` (None: plaintext), whatever the environment."""
    if access is None:
        return {"identity": None, "tls": "off"}
    return {"identity": access.credentials, "tls": access.tls}


def find_access(identity: str | Path | Credentials | None = None, tls: str | None = None) -> Access | None:
    """Resolve the connection security settings; return None for anonymous plaintext.

    ``identity``: its directory, or loaded credentials; None: SYNOD_IDENTITY, if set. ``tls``: one of
    ``TLS_CHOICES``; None: SYNOD_TLS, else "require" with an identity, and "off" without.
    Raises ``InvalidRequest``, or ``CredentialsUnusable`` if the directory holds no valid identity.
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

    credentials = identity if isinstance(identity, Credentials) else Credentials(identity)
    return Access(credentials, Tls(tls))
