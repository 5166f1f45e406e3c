"""HTTP between the cluster's processes: listen addresses of agents and balancers, and a client for them.

With an identity it is asked by TLS, and has to be the very one that is meant.
"""

import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from typing import Any, NamedTuple

import trio
lazy import httpx

from cluster.ops import ClusterError
from journal.security.access import Access
from journal.security.identity import Role
from journal.util.endpoints import endpoint_of, host_of, host_port
lazy from journal.http import listeners
lazy from journal.security.credentials import Credentials, host_name_of, identity_of
lazy from journal.security.policy import Caller

SPEAKS_PLAIN = "it has no TLS: start it with an identity"


class AgentAway(ClusterError):
    """An agent, or a balancer, cannot be spoken to; the text says why."""


class Peer(NamedTuple):
    role: Role
    name: str
    address: str


class Peers:
    """Close it. ``access``: as whom to ask; None: plain, as nobody."""

    def __init__(self, timeout_s: float, access: Access | None, *, idle_max: int = 20) -> None:
        self._access = access
        context: ssl.SSLContext | bool = False
        if access is not None:
            # A context of its own, because httpx sets its protocols in it.
            context = Credentials(access.credentials.folder).client_context()
        limits = httpx.Limits(max_connections=100, max_keepalive_connections=idle_max, keepalive_expiry=15)
        self._http = httpx.AsyncClient(timeout=timeout_s, trust_env=False, verify=context, limits=limits)

    async def aclose(self) -> None:
        await self._http.aclose()

    async def ask(
        self, peer: Peer, path: str, query: Mapping[str, str], body: bytes | None = None
    ) -> httpx.Response:
        """GET, or PUT a body. Raises ``AgentAway``."""
        send = partial(self._http.request, "GET" if body is None else "PUT", params=query, content=body)
        try:
            if self._access is None:
                return await send(f"http://{peer.address}{path}")
            return await self._ask_by_tls(self._access, peer, path, send)
        except (httpx.RequestError, httpx.InvalidURL, AgentAway) as error:
            raise AgentAway(f"{peer.address}: {str(error) or type(error).__name__}") from error

    async def _ask_by_tls(
        self, access: Access, peer: Peer, path: str, send: Callable[..., Awaitable[httpx.Response]]
    ) -> httpx.Response:
        address, expected = peer.address, {"sni_hostname": host_name_of(peer.role)}
        try:
            response = await send(f"https://{address}{path}", extensions=expected)
        except httpx.ConnectError as error:
            if not _speaks_plain(error):
                raise
            if not _may_be_plain(access, address):
                raise AgentAway(SPEAKS_PLAIN) from None
            return await send(f"http://{address}{path}")
        tls: ssl.SSLObject = response.extensions["network_stream"].get_extra_info("ssl_object")
        check_peer(tls.getpeercert(), peer.role, peer.name)
        return response


def check_peer(certificate: Any, role: Role, name: str) -> None:
    """Raise ``AgentAway`` where a verified certificate is somebody else's."""
    found = identity_of(certificate)
    if found is None or (found.role, found.name) != (role, name):
        meant = f"the agent of container instance {name}" if role is Role.AGENT else f"{role} {name}"
        raise AgentAway(f"{meant} was expected, but found {found.short if found else 'an unknown identity'}")


def why_not(caller: Caller, roles: Sequence[Role], *, plain_too: bool) -> str:
    """Return why a caller is not served; empty: it is.

    ``plain_too``: also who came plain, of whom nothing is known. Whether plain is heard is up to the port.
    """
    if caller.identity is not None and caller.identity.role in roles:
        return ""
    if plain_too and not caller.is_tls:
        return ""
    who = str(caller) if caller.identity is not None else "an unauthenticated caller"
    return f"{who} may not do this: it requires the role {' or '.join(roles)}"


def _may_be_plain(access: Access, address: str) -> bool:
    try:
        return access.allows_plaintext_with(host_of(address))
    except ValueError:  # it is a name: who knows of which machine
        return False


def _speaks_plain(error: BaseException | None) -> bool:
    """Whether what was said to TLS was no TLS."""
    while error is not None:
        if isinstance(error, ssl.SSLError):
            return error.reason == "WRONG_VERSION_NUMBER"
        error = error.__cause__ or error.__context__
    return False


async def listen_for_peers(listen: str, endpoints: Sequence[str]) -> tuple[list[trio.SocketListener], str]:
    """Return sockets, and where others find them. Raises ``OSError`` and ``ValueError``.

    ``listen``: ``host:port``; "": any port, where the journal's ``endpoints`` reach this machine.
    """
    listen = listen or endpoint_of(await trio.to_thread.run_sync(address_towards, endpoints), 0)
    host = host_port(listen)[0]
    if host in ("", "0.0.0.0", "::"):
        host = address_towards(endpoints)
    sockets = await listeners(listen)
    return sockets, endpoint_of(host, sockets[0].socket.getsockname()[1])


def address_towards(endpoints: Sequence[str]) -> str:
    """Return this machine's address in the network of the first endpoint that has a way there.

    Nothing is sent: a datagram socket is only asked where it would send from. Raises ``OSError``.
    """
    trouble: OSError = OSError("no endpoint is known")
    for endpoint in endpoints:
        host, port = host_port(endpoint)
        try:
            family, kind, _, _, there = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
            with socket.socket(family, kind) as asked:
                asked.connect(there)
                return str(asked.getsockname()[0])
        except OSError as error:
            trouble = error
    raise trouble


def own_address(endpoints: Sequence[str]) -> str:
    """Return this machine's address in the network of the first endpoint beyond it; "" where none is."""
    for endpoint in endpoints:
        with suppress(OSError, ValueError):
            address = IPv4Address(address_towards([endpoint]))
            if not address.is_loopback:
                return str(address)
    return ""


def address_if_known(endpoints: Sequence[str]) -> str | None:
    """Return what ``own_address`` does, or None if that is unknown because an endpoint has no route yet."""
    address = own_address(endpoints)
    return address if address or all(has_route([endpoint]) for endpoint in endpoints) else None


def has_route(endpoints: Sequence[str]) -> bool:
    """Say whether this machine has a route to any of the endpoints."""
    try:
        address_towards(endpoints)
    except OSError, ValueError:
        return False
    return True
