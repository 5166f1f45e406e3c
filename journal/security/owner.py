"""Who may call without an identity or a key: the process's own user, or root, over loopback."""

import os
import socket
from collections.abc import Iterable
from contextlib import suppress

from journal.security.access import Access
from journal.security.policy import Caller
from journal.security.socket_users import Connected, listener_uid, peer_uid
from journal.util.endpoints import host_port
from journal.util.loopback import ip_of, is_loopback

PROBES = frozenset({"/livez", "/readyz", "/health"})
"""The paths that every user may request."""


def addresses_of(host: str) -> list[str]:
    """Return the IP addresses at which a listener for ``host`` is bound. Raises ``OSError``."""
    results = socket.getaddrinfo(host or None, 0, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    return [str(result[4][0]) for result in results]


def resolves_to_loopback(host: str) -> bool:
    """Return whether a listener for ``host`` is bound only to loopback. Raises ``OSError``."""
    return all(ip_of(address).is_loopback for address in addresses_of(host))


def owner_of_nodes(endpoints: Iterable[str]) -> int | None:
    """Return the user who runs these nodes on loopback; None if there is none, or more than one."""
    uids: set[int | None] = set()
    for host, port in map(host_port, endpoints):
        with suppress(OSError):
            uids |= {listener_uid((address, port)) for address in addresses_of(host)} - {None}
    return uids.pop() if len(uids) == 1 else None


def with_user(caller: Caller, connection: Connected, *, is_at_loopback_port: bool) -> Caller:
    """Return the caller of a new connection, with its user if it has no identity."""
    if caller.identity is not None:
        return caller
    return caller._replace(uid=peer_uid(connection), is_at_loopback_port=is_at_loopback_port)


def why_not_owner(caller: Caller) -> str:
    """Return why a caller is neither this process's user nor root on this machine; "" if it is."""
    owner = os.geteuid()
    if caller.uid in (0, owner):
        return ""
    if caller.uid is not None:
        found = f"uid {caller.uid}"
    elif is_loopback(caller.address):
        found = "a connection whose user the kernel does not know"
    else:
        found = "another machine"
    expected = f"uid {owner} and root" if owner else "root"
    return f"without an identity or a key, only {expected} on this machine may call, not {found}"


def why_stranger(caller: Caller, access: Access | None) -> str:
    """Return why a plaintext caller is refused because of its user; "" if not. ``access``: the listener's.

    A listener without an identity that other machines can reach is open to all, so also to local users.
    """
    is_owners_only = trusts_owner(access, is_loopback_port=caller.is_at_loopback_port)
    return why_not_owner(caller) if is_owners_only and not caller.is_tls else ""


def trusts_owner(access: Access | None, *, is_loopback_port: bool) -> bool:
    """Return whether a listener serves its owner without authentication, and nobody else."""
    return is_loopback_port if access is None else access.tls == "local"
