"""The steps of a CA rotation without downtime. PURE.

1. A new CA is created and cross-signed by the old one, so its certificates are valid at once, even for peers
   that do not know it yet. Each node copies its key, and then gets a certificate from it.
2. The new CA signs for all roles, and all identities renew.
3. The old CA is removed.

The current step is recorded in the journal, so any leader can continue the rotation.
"""

from collections.abc import Iterable, Mapping

from journal.security.identity import Role
from journal.security.records import Authorities, Issued


def waits_for(
    authorities: Authorities,
    newest: str,
    nodes: Iterable[int],
    issued: Mapping[str, Issued],
    revoked: Mapping[str, int],
    now: float,
) -> list[str]:
    """Return the identities (role/name) that must renew their certificates before a CA rotation proceeds.

    ``newest``: the new CA's fingerprint. ``nodes``: the members. ``issued`` and ``revoked``: by role/name,
    the latest certificate, and the serial below which certificates are revoked.
    """
    candidates = [f"{Role.NODE}/{node}" for node in sorted(nodes)]
    if authorities.signs:
        candidates += sorted(
            who
            for who, certificate in issued.items()
            if not who.startswith(f"{Role.NODE}/")
            and certificate.expires_s > now
            and not certificate.before_restore
            and certificate.serial >= revoked.get(who, 0)
        )
    return [who for who in candidates if who not in issued or issued[who].authority != newest]


def following(authorities: Authorities) -> Authorities:
    """Return the trusted CAs after a rotation's next step, to be written once ``waits_for`` is empty."""
    if authorities.signs:
        return Authorities(authorities.trusted[-1:])
    return authorities._replace(signs=len(authorities.trusted) - 1)
