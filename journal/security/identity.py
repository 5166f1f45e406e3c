"""Identities of processes and people: ``synod://CLUSTER/ROLE/NAME``. PURE.

An identity is stated in its certificate. Ownership in the journal needs no lookup table: an identity's client
ids begin with its role and name, and its lease ids contain a digest of them. So every commit shows who
offered it, and no caller can offer under another's client id or revoke another's lease.

An application's identity ends in ``?GRANT`` (``grants``).
"""

import hashlib
import re
from enum import StrEnum
from random import Random
from typing import Final, NamedTuple

from journal.limits import CLIENT_ID_BYTES_MAX
from journal.security.grants import Grant, parse_grant

NAME_MAX: Final = 40
"""Maximum length of an identity's name. With the longest role, it leaves 13 random bytes in a client id."""

_SCHEME: Final = "synod://"
_NAME: Final = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._-]{{0,{NAME_MAX - 1}}}")
_CLUSTER: Final = re.compile(r"[A-Za-z0-9._~-]{1,255}")

OWNED_LEASE: Final = 1 << 52
"""The lowest lease id that an identity can own; anonymous clients' ids are below it. Owned ids end at twice
this (2**53), so that JSON parsers read them exactly."""
_RANDOM_BITS: Final = 26
_APP_LEASE: Final = 1 << 62
"""The lowest lease id of applications. They distrust each other and the cluster distrusts them, so their ids
are apart from all other roles', and have a digest of 38 bits instead of 26."""
_APP_RANDOM_BITS: Final = 24


class IdentityInvalid(ValueError):
    """A string is not a valid identity."""


class Role(StrEnum):
    """An identity's role. ``docs/reference/security.md`` lists each role's permissions."""

    NODE = "node"
    OPERATOR = "operator"
    API = "api"
    SCHEDULER = "scheduler"
    AGENT = "agent"
    BALANCER = "balancer"
    READER = "reader"
    APP = "app"


class Identity(NamedTuple):
    """The identity of a process or person. Create it with ``identity`` (validated) or ``parse_identity``."""

    cluster: str
    role: Role
    name: str
    grant: Grant | None = None
    """The keys of an application; None for every other role."""

    def __str__(self) -> str:
        return f"{_SCHEME}{self.cluster}/{self.role}/{self.name}" + (f"?{self.grant}" if self.grant else "")

    @property
    def short(self) -> str:
        """The identity as ``ROLE/NAME``, which is unique within one cluster."""
        return f"{self.role}/{self.name}"

    def new_client(self, rng: Random) -> bytes:
        """Return a new random client id owned by this identity."""
        start = f"{self.short}:".encode()
        return start + rng.randbytes(min(16, CLIENT_ID_BYTES_MAX - len(start)))

    def new_lease(self, rng: Random) -> int:
        """Return a new random lease id owned by this identity."""
        return self.leases.start + rng.getrandbits(_APP_RANDOM_BITS if self.grant else _RANDOM_BITS)

    def owns_lease(self, lease: int) -> bool:
        leases = self.leases
        return leases.start <= lease < leases.stop

    @property
    def leases(self) -> range:
        """The lease ids that this identity owns."""
        lowest, random_bits, owner = OWNED_LEASE, _RANDOM_BITS, self.short
        if self.grant:  # a certificate with other prefixes must not end this one's keys
            lowest, random_bits, owner = _APP_LEASE, _APP_RANDOM_BITS, f"{owner}?{Grant(self.grant.prefixes)}"
        digest = int.from_bytes(hashlib.sha256(owner.encode()).digest()[:8], "big")
        first = lowest | digest >> (65 - lowest.bit_length() + random_bits) << random_bits
        return range(first, first + (1 << random_bits))


def identity(cluster: str, role: str, name: str, grant: Grant | None = None) -> Identity:
    """Validate the parts and return an identity. Raises ``IdentityInvalid``."""
    if not _CLUSTER.fullmatch(cluster):
        raise IdentityInvalid(f"cluster {cluster!r} is not 1 to 255 letters, digits and any of . _ ~ -")
    if role not in set(Role):
        raise IdentityInvalid(f"role {role!r} is not one of {', '.join(Role)}")
    if not _NAME.fullmatch(name):
        raise IdentityInvalid(
            f"name {name!r} is not 1 to {NAME_MAX} letters, digits and any of . _ -, a letter or digit first"
        )
    if (role == Role.APP) != (grant is not None):
        raise IdentityInvalid(f"the role {role} {'takes no' if grant else 'needs'} key prefixes")
    return Identity(cluster, Role(role), name, grant)


def parse_identity(text: str) -> Identity:
    """Parse a full identity URI. Raises ``IdentityInvalid``."""
    path, has_grant, query = text.removeprefix(_SCHEME).partition("?")
    parts = path.split("/")
    if not text.startswith(_SCHEME) or len(parts) != 3:
        raise IdentityInvalid(f"{text!r} is not {_SCHEME}CLUSTER/ROLE/NAME")
    try:
        grant = parse_grant(query) if has_grant else None
    except ValueError as error:
        raise IdentityInvalid(str(error)) from None
    return identity(parts[0], parts[1], parts[2], grant)


def first_owned_lease(lease: int) -> int:
    """Return the start of the ``Identity.leases`` that ``lease`` lies in; 0 if no identity can own it."""
    if _APP_LEASE <= lease < 2 * _APP_LEASE:
        return lease >> _APP_RANDOM_BITS << _APP_RANDOM_BITS
    return lease >> _RANDOM_BITS << _RANDOM_BITS if OWNED_LEASE <= lease < 2 * OWNED_LEASE else 0


def is_node(who: Identity | None, node: int) -> bool:
    """Return whether ``who`` is the identity of the node with this id."""
    return who is not None and who.role is Role.NODE and who.name == str(node)


def owner_of(client: bytes) -> str:
    """Return the role and name (``Identity.short``) that own a client id; empty if it is anonymous."""
    start, colon, _random = client.partition(b":")
    role, slash, name = start.partition(b"/")
    if not (colon and slash and name.isascii()):
        return ""
    is_valid = role.decode("ascii", "replace") in set(Role) and _NAME.fullmatch(name.decode("ascii"))
    return start.decode("ascii") if is_valid else ""
