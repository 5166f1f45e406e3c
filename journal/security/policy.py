"""Callers, and the interface through which a node authorizes their requests. PURE.

The journal knows nothing of tasks, so it defines no permissions itself: the program that starts a node
supplies the policy (Synod's is ``cluster/access/policy.py``). Without a policy, applications are refused,
and everything else is allowed.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple, Protocol

from journal.security.grants import Grant
from journal.security.identity import Identity, owner_of

Read = Callable[[bytes], bytes | None]
"""A function that returns a key's current value, or None if it is absent."""


class Caller(NamedTuple):
    """The peer of an incoming connection."""

    identity: Identity | None = None
    """The caller's identity; None if it used plaintext or presented no certificate."""
    address: str = ""
    """The remote address, ``host:port``."""
    is_tls: bool = False
    serial: int = 0
    """The serial number of the caller's certificate."""
    uid: int | None = None
    """The user of a caller on loopback that has no identity, if known (``journal.security.owner``)."""
    is_at_loopback_port: bool = False
    """True if the port that it called listens only on loopback."""

    @property
    def grant(self) -> Grant | None:
        """The caller's keys if it is an application, otherwise None."""
        return self.identity.grant if self.identity is not None else None

    def __str__(self) -> str:
        return self.identity.short if self.identity is not None else f"an anonymous caller at {self.address}"


NOBODY = Caller()


class Policy(Protocol):
    """Authorization rules. Each ``may_`` method returns "" to allow, or a reason naming the caller, action
    and required role. Details go in parentheses, which are ignored when deduplicating logged reasons."""

    def may_offer(self, caller: Caller, offers: Sequence[Any], read: Read) -> str:
        """Authorize these offers, given in validated raw form (``journal.offers``)."""
        ...

    def may_read(self, caller: Caller, start: bytes, end: bytes) -> str:
        """Authorize reading and tailing the keys from ``start`` up to ``end`` (empty: no upper bound)."""
        ...

    def may_call(self, caller: Caller, method: str) -> str:
        """Authorize calling the RPC method ``/package.Service/Method``."""
        ...

    def may_hold(self, caller: Caller, lease: int) -> str:
        """Authorize granting, renewing, using and revoking a lease."""
        ...

    def may_open(self, caller: Caller, name: bytes, reason: bytes, read: Read) -> str:
        """Authorize decrypting the value at the key ``name``, for use by the record at the key ``reason``."""
        ...

    def is_routine(self, caller: Caller, name: bytes) -> bool:
        """Return whether the caller's decryptions of the secret ``name`` are too frequent to be audited."""
        ...


@lru_cache(maxsize=10_000)
def _client_prefix(who: Identity) -> bytes:
    return f"{who.short}:".encode()


def may_use_client_id(caller: Caller, client: bytes) -> str:
    """Return why ``caller`` may not use this client id, or "" if it may. This check against impersonation
    applies to every role."""
    if caller.identity is None:
        # Fast path, since every offer passes here: few anonymous client ids contain a colon.
        owner = owner_of(client) if b":" in client else ""
        return f"{caller} may not offer as {owner}: connect with that identity" if owner else ""
    if client.startswith(_client_prefix(caller.identity)):
        return ""
    return f"{caller} may only offer as itself: its client ids begin with {caller.identity.short}:"
