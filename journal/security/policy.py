"""Who calls a node, and the rules that it asks before it serves. PURE.

The journal knows no tasks, so it has no roles' table of its own: whoever starts a node brings the rules
(``cluster/access/policy.py`` for Synod's). Without any, everybody may do everything.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple, Protocol

from journal.security.identity import Identity, owner_of

Read = Callable[[bytes], bytes | None]
"""Returns the present value of a key, None where there is none."""


class Caller(NamedTuple):
    """Who made a connection."""

    identity: Identity | None = None
    """None: nobody knows, as it came plain, or without a certificate."""
    address: str = ""
    """From where, ``host:port``."""
    is_secret: bool = False
    """Whether it came by TLS."""
    serial: int = 0
    """Of its certificate."""

    def __str__(self) -> str:
        return self.identity.short if self.identity is not None else f"an anonymous caller at {self.address}"


NOBODY = Caller()


class Policy(Protocol):
    """What callers may do. A ``may_`` returns why not, in words that name who, what, and which role would
    do; empty: it may. Words in parentheses name the one case: what differs by them alone is of one kind."""

    def may_offer(self, caller: Caller, offers: Sequence[Any], read: Read) -> str:
        """Whether it may make these offers, checked and raw (``journal.offers``)."""
        ...

    def may_read(self, caller: Caller, start: bytes, end: bytes) -> str:
        """Whether it may read, and follow, the keys from ``start`` up to ``end`` (empty: to the last one)."""
        ...

    def may_call(self, caller: Caller, method: str) -> str:
        """Whether it may call a method at all: ``/package.Service/Method``."""
        ...

    def may_hold(self, caller: Caller, lease: int) -> str:
        """Whether it may grant, keep, use and end a lease."""
        ...

    def may_open(self, caller: Caller, name: bytes, reason: bytes, read: Read) -> str:
        """Whether it may see what is sealed at the key ``name``. ``reason``: the key of what needs it."""
        ...

    def is_routine(self, caller: Caller, name: bytes) -> bool:
        """True if it decrypts such values so often that they would push all else out of the audit log."""
        ...


@lru_cache(maxsize=10_000)
def _client_prefix(who: Identity) -> bytes:
    return f"{who.short}:".encode()


def may_be(caller: Caller, client: bytes) -> str:
    """Return why ``caller`` may not offer as this client; empty: it may. That no offer names another than who
    made it is no matter of roles."""
    if caller.identity is None:
        # Every offer comes by here, and few of the ids that nobody owns have a colon.
        owner = owner_of(client) if b":" in client else ""
        return f"{caller} may not offer as {owner}: connect with that identity" if owner else ""
    if client.startswith(_client_prefix(caller.identity)):
        return ""
    return f"{caller} may only offer as itself: its client ids begin with {caller.identity.short}:"
