"""The desired peers, routes and routing rule of an agent's WireGuard device. PURE.

Other machines' task subnets are routed into it. So are the machines' own addresses, by a rule and a table,
but only for packets that leave with a source in the subnet, such as replies to a balancer: a router would
drop those. ``agent.decide.nat`` marks them. What gets the machine's address by NAT stays outside in both
directions, as a stateful firewall needs it; so do the journal's traffic and WireGuard's own.

Behind each route is an ``unreachable`` one. While the device is gone nothing leaves unencrypted, and the next
agent process sees who was behind it.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import field
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from agent.decide.network import OWN_SOURCE, PROTOCOL, Command, metric_of, tunnel_of
from agent.decide.paths import PORT, Counters, Path, Stage
from journal.util.lazy import dataclass

OVERHEAD_BYTES = 60
"""IPv4, UDP and WireGuard."""
MTU_MIN = 576
KEEPALIVE_S = 25
"""Setting it makes WireGuard try a handshake without traffic."""
RULE_PRIORITY = 8300
MAIN = "main"
ANYWHERE = IPv4Network("0.0.0.0/0")
_METRICS = 1 << 21
"""More than ``metric_of`` returns."""


class Route(NamedTuple):
    table: str
    to: IPv4Network
    is_backstop: bool
    via: IPv4Address | None = None
    """WireGuard ignores it. It tells the next agent process whose subnet this is, without the journal."""


class Device(NamedTuple):
    mtu: int = 0
    is_up: bool = False
    addresses: frozenset[str] = frozenset()
    public_key: str = ""
    port: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """What there is, or should be."""

    device: Device | None = None
    peers: Mapping[str, frozenset[str]] = field(default_factory=dict)
    """By public key, the ranges that each may send from."""
    endpoints: Mapping[str, IPv4Address] = field(default_factory=dict)
    """Wanted only: WireGuard follows a peer whose packets come from elsewhere."""
    counters: Mapping[str, Counters] = field(default_factory=dict)
    """Observed only."""
    routes: frozenset[Route] = frozenset()
    sources: frozenset[IPv4Network] = frozenset()
    """Whose marked packets the rule sends to the table. Data of 1.0.0: its rule names the task subnet,
    which misses replies from host ports: those are routed before NAT gives them the gateway's address."""

    @property
    def tunnelled(self) -> set[IPv4Network]:
        return {route.to for route in self.routes if route.table == MAIN}


def table_of(name: str) -> str:
    return str(_METRICS + metric_of(name))


def route_metric(name: str, *, is_backstop: bool) -> int:
    """Above that of a direct route, which so carries the packets until it is deleted."""
    return metric_of(name) + _METRICS * (1 + is_backstop)


def wanted(name: str, address: str, public_key: str, link_mtu: int, paths: Iterable[Path]) -> Setup:
    """Return the setup for these paths. ``link_mtu``: the smallest of this machine and its peers."""
    peers: dict[str, frozenset[str]] = {}
    endpoints: dict[str, IPv4Address] = {}
    routes: set[Route] = set()
    addresses: set[IPv4Address] = set()
    # A range belongs to one peer only. Of instances with one address, that is the first of those that answer:
    # another may be left from before the machine was installed again.
    for path in sorted(paths, key=lambda path: path.misses):
        peer = path.peer
        ranges = {MAIN: peer.subnet}
        if peer.address not in addresses:
            ranges[table_of(name)] = IPv4Network(peer.address)
        addresses.add(peer.address)
        if peer.key and path.stage is not Stage.DIRECT:
            peers[peer.key], endpoints[peer.key] = frozenset(map(str, ranges.values())), peer.address
        if path.stage is Stage.TUNNEL:
            routes |= {Route(table, to, True) for table, to in ranges.items()}
            routes |= {Route(table, to, False, peer.address) for table, to in ranges.items() if peer.key}
    # With the machine's address, it is the source of what balancers send and NAT translates, as on the link.
    device = Device(max(link_mtu - OVERHEAD_BYTES, MTU_MIN), True, frozenset({address}), public_key, PORT)
    return Setup(
        device=device if peers else None,
        peers=peers,
        endpoints=endpoints,
        routes=frozenset(routes),
        sources=frozenset({ANYWHERE} if routes else ()),
    )


def configuring(name: str, setup: Setup, present: Setup) -> Iterator[Command]:
    """Yield what configures a device that exists. ``wg`` reads the private key from its standard input."""
    assert setup.device is not None
    link, device, before = tunnel_of(name), setup.device, present.device or Device()
    if (before.public_key, before.port) != (device.public_key, device.port):
        yield ("wg", "set", link, "private-key", "/dev/stdin", "listen-port", str(device.port))
    for address in sorted(before.addresses - device.addresses):
        yield ("ip", "addr", "del", f"{address}/32", "dev", link)
    for address in sorted(device.addresses - before.addresses):
        yield ("ip", "addr", "add", f"{address}/32", "dev", link)
    if (before.mtu, before.is_up) != (device.mtu, True):
        yield ("ip", "link", "set", link, "mtu", str(device.mtu), "up")
    changes = [word for key in sorted(present.peers.keys() - setup.peers) for word in ("peer", key, "remove")]
    for key, ranges in sorted(setup.peers.items()):
        if present.peers.get(key) != ranges:
            changes += ("peer", key, "endpoint", f"{setup.endpoints[key]}:{PORT}")
            changes += ("allowed-ips", ",".join(sorted(ranges)), "persistent-keepalive", str(KEEPALIVE_S))
    if changes:
        yield ("wg", "set", link, *changes)


def rerouting(name: str, setup: Setup, present: Setup) -> Iterator[str]:
    """Yield the lines for ``ip -batch`` that make routes and rule as they should be; backstops first."""

    def line(verb: str, route: Route) -> str:
        way = f"unreachable {route.to}" if route.is_backstop else f"{route.to} dev {tunnel_of(name)}"
        metric = route_metric(name, is_backstop=route.is_backstop)
        way += f" via {route.via} onlink" if route.via else ""
        return f"route {verb} {way} table {route.table} proto {PROTOCOL} metric {metric}"

    def order(route: Route) -> tuple[bool, str, IPv4Network]:
        return not route.is_backstop, route.table, route.to

    for route in sorted(setup.routes - present.routes, key=order):
        yield line("replace", route)
    kept = set(map(order, setup.routes))
    for route in sorted(present.routes, key=order):
        if order(route) not in kept:
            yield line("del", route)
    for verb, subnets in (("add", setup.sources - present.sources), ("del", present.sources - setup.sources)):
        for subnet in sorted(subnets):
            packets = f"from {subnet} fwmark {OWN_SOURCE}/{OWN_SOURCE}"
            yield f"rule {verb} {packets} lookup {table_of(name)} priority {RULE_PRIORITY}"
