"""Who a process or a person is: ``synod://CLUSTER/ROLE/NAME``. PURE.

An identity's certificate names it. What it makes in the journal names it as well, without a table that says
so: its client ids begin with its role and name, and its leases' ids hold a digest of them. So every commit
tells who offered it, and nobody offers under another one's id, or ends another one's lease.
"""

from __future__ import annotations

import hashlib
import re
from enum import StrEnum
from random import Random
from typing import Final, NamedTuple

from journal.limits import CLIENT_ID_BYTES_MAX

NAME_MAX: Final = 40
"""Characters of a name: with the longest role it leaves 13 random bytes of a client id."""

_SCHEME: Final = "synod://"
_NAME: Final = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._-]{{0,{NAME_MAX - 1}}}")
_CLUSTER: Final = re.compile(r"[A-Za-z0-9._~-]{1,255}")

OWNED_LEASE: Final = 1 << 52
"""The ids of leases that belong to an identity are from this up to its double, so that readers of JSON keep
them whole. Those that are drawn without an identity are below."""
_RANDOM_BITS: Final = 26


class IdentityInvalid(ValueError):
    """A text that names no identity."""


class Role(StrEnum):
    """What an identity is for; ``docs/reference/security.md`` has what each may do."""

    NODE = "node"
    OPERATOR = "operator"
    API = "api"
    SCHEDULER = "scheduler"
    AGENT = "agent"
    BALANCER = "balancer"
    READER = "reader"


class Identity(NamedTuple):
    """Of a process or a person. Make one with ``identity``, which checks it, or ``parse_identity``."""

    cluster: str
    role: Role
    name: str

    def __str__(self) -> str:
        return f"{_SCHEME}{self.cluster}/{self.role}/{self.name}"

    @property
    def short(self) -> str:
        """Role and name, which are enough within one cluster."""
        return f"{self.role}/{self.name}"

    def new_client(self, rng: Random) -> bytes:
        """Return a client id of this identity, never used before."""
        start = f"{self.short}:".encode()
        return start + rng.randbytes(min(16, CLIENT_ID_BYTES_MAX - len(start)))

    def new_lease(self, rng: Random) -> int:
        """Return a lease id of this identity, never used before."""
        return self._leases + rng.getrandbits(_RANDOM_BITS)

    def owns_lease(self, lease: int) -> bool:
        return lease >> _RANDOM_BITS == self._leases >> _RANDOM_BITS

    @property
    def _leases(self) -> int:
        digest = int.from_bytes(hashlib.sha256(self.short.encode()).digest()[:4], "big")
        return OWNED_LEASE | (digest >> 6) << _RANDOM_BITS


def identity(cluster: str, role: str, name: str) -> Identity:
    """Return an identity. Raises ``IdentityInvalid``."""
    if not _CLUSTER.fullmatch(cluster):
        raise IdentityInvalid(f"cluster {cluster!r} is not 1 to 255 letters, digits and any of . _ ~ -")
    if role not in set(Role):
        raise IdentityInvalid(f"role {role!r} is not one of {', '.join(Role)}")
    if not _NAME.fullmatch(name):
        raise IdentityInvalid(
            f"name {name!r} is not 1 to {NAME_MAX} letters, digits and any of . _ -, a letter or digit first"
        )
    return Identity(cluster, Role(role), name)


def parse_identity(text: str) -> Identity:
    """Return the identity that ``text`` names in full. Raises ``IdentityInvalid``."""
    parts = text.removeprefix(_SCHEME).split("/")
    if not text.startswith(_SCHEME) or len(parts) != 3:
        raise IdentityInvalid(f"{text!r} is not {_SCHEME}CLUSTER/ROLE/NAME")
    return identity(*parts)


def is_node(who: Identity | None, node: int) -> bool:
    """Whether an identity is that of the node with this number."""
    return who is not None and who.role is Role.NODE and who.name == str(node)


def owner_of(client: bytes) -> str:
    """Return the role and name (``Identity.short``) that a client id belongs to; empty: to nobody."""
    start, colon, _random = client.partition(b":")
    role, slash, name = start.partition(b"/")
    if not (colon and slash and name.isascii()):
        return ""
    is_one = role.decode("ascii", "replace") in set(Role) and _NAME.fullmatch(name.decode("ascii"))
    return start.decode("ascii") if is_one else ""
