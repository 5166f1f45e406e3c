"""Who may ask an agent for what its containers wrote, and run commands in them. PURE."""

from __future__ import annotations

from journal.security.identity import Role
from journal.security.policy import Caller

MAY = (Role.OPERATOR, Role.API)


def why_not(caller: Caller, *, plain_too: bool) -> str:
    """Return why a caller is not served; empty: it is.

    ``plain_too``: also who came plain, of whom nothing is known. Whether plain is heard is up to the port.
    """
    if caller.identity is not None and caller.identity.role in MAY:
        return ""
    if plain_too and not caller.is_secret:
        return ""
    who = str(caller) if caller.identity is not None else "an unauthenticated caller"
    return f"{who} may not do this: it requires the role {' or '.join(MAY)}"
