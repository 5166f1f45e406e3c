"""Rules for the identities that a scheduler with a pool provider may create and revoke. PURE.

It has no such permission until an operator grants it. Then it may admit new agents, each bound to one of
its own clusters, and revoke those. It cannot touch any other identity: the name of a pool's agent ends in a
checksum over its cluster, which a name that was drawn at random does not have.

An operator's identity would be too much: it could create a node's token, and so obtain the CA's key.
"""

from typing import Any, Final

from cluster.access.roles import BINDINGS, PROVIDERS
from cluster.kinds import NAME, digest
from journal.errors import InvalidRequest
from journal.offer_parts import KEY, KIND, PUT_LEASE, PUT_VALUE
from journal.offers import DELETE
from journal.security.identity import Role
from journal.security.policy import Read
from journal.security.records import (
    PERMANENT_SERIAL,
    REVOKED,
    TOKENS,
    Token,
    issued_key,
    pack_revoked,
    read_token,
    revoked_key,
)

GRANTED: Final = b"yes"
PERMANENTLY: Final = pack_revoked(PERMANENT_SERIAL)
"""Nodes delete such an identity's records once its certificates have expired: ``journal.program.retired``."""
_OWN_DIGITS: Final = 20
_DIGITS: Final = 32
_EXPIRES_S_MAX: Final = 1 << 33


def instance_for(cluster: str, pool: str, machine: str) -> str:
    """Return the container instance, and so the identity, of a pool's machine in a secure cluster."""
    return _with_checksum(cluster, digest(f"{cluster}/{pool}/{machine}"))


def _with_checksum(cluster: str, name: str) -> str:
    own = name[:_OWN_DIGITS]
    return (own + digest(f"{cluster}/{own}"))[:_DIGITS]


def grant_key(scheduler: str) -> bytes:
    return PROVIDERS + f"{Role.SCHEDULER}/{scheduler}".encode()


def binding_key(instance: str) -> bytes:
    return BINDINGS + f"{Role.AGENT}/{instance}".encode()


def is_granted(value: bytes | None) -> bool:
    """Say whether the value at ``grant_key`` grants the permission."""
    return value is not None and value.strip() == GRANTED


def is_providers(scheduler: str, mutation: Any, read: Read) -> bool:
    """Say whether a scheduler may write this binding, join token or revocation."""
    if not is_granted(read(grant_key(scheduler))):
        return False
    key = mutation[KEY]
    if mutation[KIND] == DELETE:
        token = _token(read(key))
        return token is not None and token.role == Role.AGENT and _is_own(scheduler, token.name, read)
    value, lease = mutation[PUT_VALUE], mutation[PUT_LEASE]
    if lease:  # it could undo the write by ending the lease
        return False
    if key.startswith(TOKENS):
        token = _token(value)
        return token is not None and _is_for_new_agent(token, read) and _is_own(scheduler, token.name, read)
    instance = key.rpartition(b"/")[2].decode("ascii", "replace")
    if key.startswith(REVOKED):
        return value == PERMANENTLY and _is_own(scheduler, instance, read)
    return _is_of_own_cluster(scheduler, instance, value, read)


def _token(value: bytes | None) -> Token | None:
    try:
        token = read_token(value or b"")
    except InvalidRequest:
        return None
    return token if isinstance(token.name, str) and NAME.fullmatch(token.name) else None


def _is_for_new_agent(token: Token, read: Read) -> bool:
    """A token that names an existing identity would hand that over, and one for a revoked one readmit it."""
    who = f"{Role.AGENT}/{token.name}"
    return (
        type(token.expires_s) is int
        and 0 < token.expires_s < _EXPIRES_S_MAX
        and token == Token(Role.AGENT, token.name, (), token.expires_s)
        and read(issued_key(who)) is None
        and read(revoked_key(who)) is None
    )


def _is_own(scheduler: str, instance: str, read: Read) -> bool:
    return _is_of_own_cluster(scheduler, instance, read(binding_key(instance)), read)


def _is_of_own_cluster(scheduler: str, instance: str, binding: bytes | None, read: Read) -> bool:
    cluster = (binding or b"").decode("ascii", "replace")
    if not NAME.fullmatch(cluster) or instance != _with_checksum(cluster, instance):
        return False
    bound = read(BINDINGS + f"{Role.SCHEDULER}/{scheduler}".encode())
    return bound is None or binding in bound.split()
