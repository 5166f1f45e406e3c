"""Derives the balancer's desired state from the cluster state. PURE."""

from collections.abc import Collection, Mapping, Sequence
from functools import lru_cache
from ipaddress import ip_address
from typing import NamedTuple

from balancer.slots import Place
from cluster.network.https import certificate_of, secured_routes, settings_of
from cluster.network.shifts import Split, group_named, splits_of, with_split
from cluster.network.targets import Target, balanced_services, targets_of, used_groups
from cluster.records import Balancer, Listener, TargetGroup
from cluster.records.balancing import IDLE_ATTRIBUTE, TCP_IDLE_ATTRIBUTE, TCP_PROTOCOLS, number_in
from cluster.records.certificates import Certificate
from cluster.state import ClusterState
from journal.util.loopback import ip_of

IDLE_S = 60
TCP_IDLE_S = 350


class AliasPort(NamedTuple):
    """Where connections to an alias of Service Connect come in."""

    name: str
    addresses: tuple[str, ...]
    port: int
    group: str
    clients: frozenset[str] = frozenset()
    """The ranges and addresses that may connect."""


class Wanted(NamedTuple):
    listeners: tuple[Listener, ...]
    """In the order of their ports."""
    groups: Mapping[str, TargetGroup]
    """By name: those that a listener sends to."""
    targets: Mapping[str, Sequence[Target]]
    """By group."""
    troubles: tuple[str, ...]
    """What cannot be served, and why, for people."""
    balancers: Mapping[str, Balancer] = frozendict()
    aliases: tuple[AliasPort, ...] = ()
    clients: Mapping[int, frozenset[str]] = frozendict()
    """By the port of a listener that has security groups, the ranges and addresses that may connect."""
    refused: Mapping[Place, str] = frozendict()
    """The targets that security groups, routes or tunnels keep from all their load balancers, and why."""
    barred: frozenset[tuple[str, str]] = frozenset()
    """(load balancer, target group): the group has a target that only other load balancers may reach."""
    splits: Sequence[Split] = ()
    """The listeners have them already."""
    certificates: Mapping[str, Certificate] = frozendict()
    """By host, those from ACME that have a route."""
    http_port: int = 0
    """Where their challenges come in."""
    listeners_revision: int = 0
    narrowed: Mapping[tuple[int, str], Sequence[str]] = frozendict()
    """By port and supplied certificate, the hosts left to it, if others of its hosts have one from ACME."""
    gateways: Mapping[str, str] = frozendict()
    """By a machine's address, where its host ports are reached: see ``balancer.tunnels``."""

    def balancer_of(self, listener: Listener) -> Balancer:
        """One whose record cannot be read counts as internal: it may well be."""
        return self.balancers.get(listener.balancer) or Balancer(
            name=listener.balancer, id="", scheme="internal"
        )

    def idle_s(self, listener: Listener) -> int:
        """Return how long a connection to a listener may be silent."""
        if is_tcp(listener):
            return number_in(listener.attributes, TCP_IDLE_ATTRIBUTE, TCP_IDLE_S)
        return number_in(self.balancer_of(listener).attributes, IDLE_ATTRIBUTE, IDLE_S)


def wanted_of(state: ClusterState) -> Wanted:
    """Return all that this and every other balancer is to serve.

    Of two listeners at one port the older one is served: every balancer takes in the traffic of all.
    """
    listeners: dict[int, Listener] = {}
    troubles: list[str] = []
    for at in sorted(state.listeners.values(), key=lambda at: at.revision):
        listener = at.record
        taken = listeners.setdefault(listener.port, listener)
        if taken is not listener:
            other = f"port {listener.port} belongs to load balancer {taken.balancer}"
            troubles.append(f"{other}: {listener.balancer} is not served there")
    services, splits = balanced_services(state), tuple(splits_of(state))
    for split in splits:
        listeners = {port: with_split(listener, split) for port, listener in listeners.items()}
    used = sorted(used_groups(state).union(*(listener.groups for listener in listeners.values() if splits)))
    groups = {name: group for name in used if (group := group_named(state, name))}
    hosts = sorted({host for host, _ in secured_routes(state)})
    return Wanted(
        tuple(listeners[port] for port in sorted(listeners)),
        groups,
        {name: targets_of(state, name, services) for name in groups},
        tuple(troubles),
        {name: at.record for name, at in state.balancers.items()},
        splits=splits,
        certificates={host: known.record for host in hosts if (known := certificate_of(state, host))},
        http_port=settings_of(state).http_port,
        listeners_revision=max((at.revision for at in state.listeners.values()), default=0),
    )


def is_tcp(listener: Listener) -> bool:
    return listener.protocol in TCP_PROTOCOLS


def reachable(wanted: Wanted, owner_ports: Collection[int] = ()) -> Wanted:
    """Leave out targets that have no IP address and port, or that would be sent a request or a health check
    at one of Synod's own ``owner_ports`` on loopback."""
    kept: dict[str, list[Target]] = {name: [] for name in wanted.targets}
    troubles = list(wanted.troubles)
    for name, targets in wanted.targets.items():
        checked = wanted.groups[name].health_check_port if wanted.groups[name].health_check_enabled else ""
        checks_owner = checked.isdecimal() and int(checked) in owner_ports
        for target in targets:
            address = _canonical(target.address)
            if not (address and 0 < target.port < 65_536):
                troubles.append(
                    f"group {name}: {target.address!r}, {target.port} is not an IP address and port"
                )
            elif target.port in owner_ports and ip_of(address).is_loopback:
                troubles.append(
                    f"group {name}: {address}, {target.port} is Synod's own port, where every client would"
                    " count as the cluster's owner: deregister it, or use --tls require"
                )
            elif checks_owner and ip_of(address).is_loopback:
                troubles.append(
                    f"group {name}: HealthCheckPort {checked} at {address} is Synod's own port, where the"
                    " check would count as the cluster's owner: choose another"
                )
            else:
                kept[name].append(target._replace(address=address))
    return wanted._replace(targets=kept, troubles=tuple(troubles))


@lru_cache(maxsize=20_000)
def _canonical(text: str) -> str:
    try:
        address = ip_address("127.0.0.1" if text == "localhost" else text)
    except ValueError:
        return ""
    return "" if "%" in text or address.is_unspecified else str(address)
