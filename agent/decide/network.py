"""The desired task network of a machine: links, addresses, rules and routes. PURE.

Tasks in the network mode ``awsvpc`` have a network namespace and an address each. They are on a bridge of
their agent's, which is their gateway. What is an agent's is known by looking, whoever was killed when, and
nothing else is touched: its links and its chains of firewall rules have its own name, and its routes a metric
of its own.

What is to be done comes as commands of iproute2 and iptables, word by word.
"""

import hashlib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import field
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

from agent.decide.blocks import BITS, Pair
from agent.decide.sources import pinning
from agent.decide.subnets import UNTOLD
from cluster.records import NetworkMode, TaskDefinition
from journal.util.lazy import dataclass

PREFIX = "sytn"
INSIDE = PREFIX + "0"
"""The name that a task's link has in its own namespace."""
OF_ENGINE = "br-" + PREFIX
"""How the bridges of an engine's networks begin (``agent.docker.bridges``), whichever agent made them."""
PROTOCOL = 83
"""Of our routes, as the kernel keeps it of each: who made it."""
CHAINS = (("nat", "POSTROUTING", ""), ("filter", "FORWARD", ""), ("filter", "INPUT", "-in"))
"""An agent's chains: the table, the chain from which packets come, and what follows the agent's name."""
BLOCK_CHAINS = (
    ("mangle", "FORWARD", "-net"),
    ("mangle", "FORWARD", "-out"),
    ("filter", "FORWARD", "-net"),
    ("filter", "DOCKER-USER", "-net"),
)
"""For blocks (``agent.decide.blocks``). Docker puts its rules in front of others, but for DOCKER-USER. What
is dropped, is dropped in mangle: before any rule can accept it."""
SOURCE_CHAIN = ("raw", "PREROUTING", "-from")
"""Drops packets with a false source, before they count as part of any connection."""
ALL_CHAINS = (*CHAINS, *BLOCK_CHAINS, SOURCE_CHAIN)
TABLES, RARE_TABLES = ("nat", "filter"), ("mangle", "raw")
"""Every agent needs the first; a kernel may lack the others."""
NOT_NEW = "RELATED,ESTABLISHED"
MTU_DEFAULT = 1500
OWN_SOURCE = 0x1000
"""The bit of the mark on the tunnel's packets. Kubernetes, Calico, Cilium and Tailscale use others."""

Command = tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    """What there should be."""

    name: str
    """Of the bridge and of the chains of rules."""
    subnet: IPv4Network
    is_open: bool = False
    """Other machines reach its tasks, and not only the other way."""
    others: Mapping[IPv4Network, IPv4Address] = field(default_factory=dict)
    """The subnets of other machines, and the addresses of these."""
    indirect: frozenset[IPv4Network] = frozenset()
    """Those of them that get no direct route: they are behind a router or the tunnel."""
    address: str | None = None
    """The machine's own, if a balancer here reaches it by the gateway; else "". None: not known yet."""
    metadata_port: int = 0
    """Of the task metadata endpoint at the gateway."""
    services: tuple[IPv4Network, ...] = ()
    """Addresses of this machine that exist for tasks alone: its DNS server's, and Service Connect's."""
    admitted: frozenset[Pair] | None = None
    """Who may connect to its blocks; None: it has none."""
    checks_sources: bool = False
    """A packet from any task subnet must arrive on the link that leads there."""
    pins_sources: bool = False
    """A task can send only from its own address: ``agent.decide.sources``."""

    @property
    def tables(self) -> tuple[str, ...]:
        """Those that it has rules in."""
        return TABLES + ("mangle",) * (self.admitted is not None) + ("raw",) * self.checks_sources

    @property
    def gateway(self) -> IPv4Interface:
        return IPv4Interface((self.subnet[1], self.subnet.prefixlen))


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    master: str = ""
    owner: str = ""
    """The task that a link of ours belongs to."""
    is_up: bool = False
    mtu: int = MTU_DEFAULT
    addresses: frozenset[IPv4Interface] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """What is there now."""

    links: Mapping[str, Link] = field(default_factory=dict)
    routes: Mapping[IPv4Network, IPv4Address] = field(default_factory=dict)
    """Those of this agent's that are direct."""
    tunnelled: Mapping[IPv4Network, IPv4Address] = field(default_factory=dict)
    """Those that lead into its tunnel: ``agent.decide.tunnel``."""
    link_mtu: int = MTU_DEFAULT
    """Of the machine's own links."""
    rules: Mapping[str, Collection[str]] = field(default_factory=dict)
    """By table, as ``iptables -S`` writes them."""


def has_own_network(definition: TaskDefinition) -> bool:
    return definition.network_mode is NetworkMode.AWSVPC


def name_of(instance: str) -> str:
    """Return the name of an agent's bridge. Links have 15 characters at most, and a task's has a number."""
    return PREFIX + hashlib.sha256(instance.encode()).hexdigest()[:5]


def metric_of(name: str) -> int:
    """Return what tells an agent's routes from those of another one on the same machine."""
    return 1 + int(name.removeprefix(PREFIX), 16)


def tunnel_of(name: str) -> str:
    """Return the name of an agent's WireGuard device."""
    return f"{name}w"


def link_of(name: str, number: int) -> str:
    """Return the name of a task's link on the machine's side. ``number``: of its address in the subnet."""
    return f"{name}-{number}"


def bridge_of(name: str, block: IPv4Network, *, is_cut_off: bool = False) -> str:
    """Return the name of a block's bridge."""
    number = int(block.network_address) >> 6
    return f"{name}bi{number & 0xFFFF:x}" if is_cut_off else f"{name}b{number & 0xFFFFF:x}"


def blocks_in(name: str, found: Found, *, is_cut_off: bool = False) -> list[IPv4Network]:
    """Return an agent's blocks: all, or those that are cut off."""
    prefix = f"{name}bi" if is_cut_off else f"{name}b"
    bridges = (link for each, link in found.links.items() if each.startswith(prefix))
    return sorted(address.network for link in bridges for address in link.addresses)


def admitted_in(name: str, found: Found) -> frozenset[Pair]:
    """Return who may connect to an agent's blocks at present."""
    rules = (it.split() for it in found.rules.get("mangle", ()) if it.startswith(f"-A {name}-net -s "))
    return frozenset((IPv4Network(words[3]), IPv4Network(words[5])) for words in rules)


def mac_of(address: IPv4Address) -> str:
    """Return a hardware address that is as unique as the address."""
    return ":".join(f"{byte:02x}" for byte in b"\x02\x42" + address.packed)


# -- the machine ----------------------------------------------------------------------


def mending(network: Network, found: Found) -> Iterator[Command]:
    """Yield what makes the bridge and the rules as they should be."""
    name, bridge = network.name, found.links.get(network.name)
    if bridge is None:
        yield ("ip", "link", "add", "name", name, "address", mac_of(network.gateway.ip), "type", "bridge")
        bridge = Link()
    if network.gateway not in bridge.addresses:
        yield ("ip", "addr", "add", str(network.gateway), "dev", name)
    if bridge.mtu != found.link_mtu:
        yield ("ip", "link", "set", name, "mtu", str(found.link_mtu))
    if not bridge.is_up:
        yield ("ip", "link", "set", name, "up")
    for link, facts in sorted(found.links.items()):
        if link.startswith(f"{name}-") and facts.is_up and not facts.master:  # its bridge was deleted
            yield ("ip", "link", "set", link, "master", name)
    rules = _rules(network)
    if network.checks_sources:
        yield from _mending_sources(network, found)
    if network.admitted is not None:
        yield from _mending_blocks(name, network.admitted, found)
        yield from _mending_cut_off(name, network.admitted, found)
        rules["INPUT"] += [f"-A {name}-in -d {each} -i {name}b+ -j ACCEPT" for each in network.services]
        # A task on the bridge takes the whole subnet for its neighbours, and would not answer a block.
        rules["POSTROUTING"][:0] = [
            f"-A {name} -o {name}b+ -j RETURN",
            *(f"-A {name} -s {block} -o {name} -j MASQUERADE" for block in blocks_in(name, found)),
        ]
    for table, hook, suffix in CHAINS:
        yield from _mending_rules(table, hook, name + suffix, rules[hook], found.rules.get(table, ()))


def _mending_blocks(name: str, admitted: frozenset[Pair], found: Found) -> Iterator[Command]:
    """Published ports (DNAT) stay the business of Docker's rules and the operator's."""
    chain, to_blocks = f"{name}-net", f"-o {name}b+"
    guards = [
        f"-A {chain} {to_blocks} -m conntrack --ctstate {NOT_NEW},DNAT -j RETURN",
        *(f"-A {chain} -s {source} -d {block} -j RETURN" for source, block in sorted(admitted)),
        f"-A {chain} {to_blocks} -j DROP",
    ]
    yield from _mending_rules("mangle", "FORWARD", chain, guards, found.rules.get("mangle", ()))
    accepts, present = (
        f"-A {chain} {to_blocks} -m conntrack ! --ctstate DNAT -j ACCEPT",
        found.rules.get("filter", ()),
    )
    hook = "DOCKER-USER" if "-N DOCKER-USER" in present else "FORWARD"
    yield from _mending_rules("filter", hook, chain, [accepts], present)


def _mending_cut_off(name: str, admitted: frozenset[Pair], found: Found) -> Iterator[Command]:
    """A block that is cut off connects to those that may connect to it, and to nothing else.

    Its bridge's name says so, and the last rule is there before the bridge is.
    """
    chain, blocks = f"{name}-out", set(blocks_in(name, found, is_cut_off=True))
    rules = [
        f"-A {chain} -m conntrack --ctstate {NOT_NEW} -j RETURN",
        *(
            f"-A {chain} -s {block} -d {peer} -j RETURN"
            for peer, block in sorted(admitted)
            if block in blocks
        ),
        f"-A {chain} -i {name}bi+ -j DROP",
    ]
    yield from _mending_rules("mangle", "FORWARD", chain, rules, found.rules.get("mangle", ()))


def _mending_sources(network: Network, found: Found) -> Iterator[Command]:
    """Containers may send from any address (NET_RAW), and blocks admit by address.

    Each machine checks for all of its containers, whoever started them: the receiver can no longer tell.
    """
    table, hook, suffix = SOURCE_CHAIN
    chain = network.name + suffix
    rules = [
        f"-A {chain} -m rpfilter -j RETURN",
        *(f"-A {chain} -s {subnet} -j DROP" for subnet in sorted({network.subnet, *network.others})),
    ]
    yield from _mending_rules(table, hook, chain, rules, found.rules.get(table, ()))


def _rules(network: Network) -> dict[str, list[str]]:
    """Return the rules of an agent's chains by their hooks, as ``iptables -S`` writes them."""
    name, subnet = network.name, network.subnet
    to_tasks = f"-o {name}" if network.is_open else f"-o {name} -m conntrack --ctstate {NOT_NEW}"
    inward = [f"-d {addresses} -i {name}" for addresses in network.services]
    if network.is_open:  # other agents' probes, and the answers to its own
        inward.append(f"-d {network.gateway.ip}/32 -p icmp")
        # Balancers' requests: ``agent.decide.host_ports``.
        inward.append(f"-i {tunnel_of(name)} -m mark --mark {OWN_SOURCE:#x}/{OWN_SOURCE:#x}")
    if network.metadata_port:
        inward.append(f"-d {network.gateway.ip}/32 -i {name} -p tcp -m tcp --dport {network.metadata_port}")
    return {
        # Tasks see each other's own addresses; all else sees the machine's.
        "POSTROUTING": [
            *(f"-A {name} -d {other} -j RETURN" for other in sorted(network.others)),
            f"-A {name} -s {subnet} -d {UNTOLD.within} -o {PREFIX}+ -j RETURN",  # another agent's bridge
            f"-A {name} -s {subnet} ! -o {name} -j MASQUERADE",
        ],
        "FORWARD": [
            # The engine keeps only its own bridges away from each other.
            f"-A {name} ! -i {OF_ENGINE}+ -o {OF_ENGINE}+ -m conntrack ! --ctstate {NOT_NEW},DNAT -j DROP",
            f"-A {name} -i {name} -j ACCEPT",
            f"-A {name} {to_tasks} -j ACCEPT",
        ],
        # The machine's other ports stay as its firewall has them.
        "INPUT": [f"-A {name}-in {match} -j ACCEPT" for match in inward],
    }


def _mending_rules(
    table: str, hook: str, name: str, wanted: list[str], present: Collection[str]
) -> Iterator[Command]:
    change = ("iptables", "-w", "-t", table)
    if f"-N {name}" not in present:
        yield (*change, "-N", name)
    own = {line for line in present if line.startswith(f"-A {name} ")}
    for line in sorted(own.difference(wanted)):
        yield (*change, "-D", *line.split()[1:])
    for number, line in enumerate(wanted, 1):
        if line not in own:
            yield (*change, "-I", name, str(number), *line.split()[2:])
    if f"-A {hook} -j {name}" not in present:
        yield (*change, "-I", hook, "-j", name)


def routing(network: Network, found: Found) -> Iterator[Command]:
    """Yield what makes the routes to other machines' tasks as they should be.

    None leads to this machine itself, and none takes its own addresses away.
    """
    own = [each.ip for link in found.links.values() for each in link.addresses]
    wanted = {
        subnet: machine
        for subnet, machine in network.others.items()
        if subnet not in network.indirect
        and machine not in subnet
        and not any(each == machine or each in subnet for each in own)
    }
    mark = ("proto", str(PROTOCOL), "metric", str(metric_of(network.name)))
    for subnet in sorted(found.routes.keys() - wanted.keys()):
        yield ("ip", "route", "del", str(subnet), *mark)
    for subnet, machine in sorted(wanted.items()):
        if found.routes.get(subnet) != machine:
            yield ("ip", "route", "replace", str(subnet), "via", str(machine), *mark)


def clearing(name: str, found: Found) -> Iterator[Command]:
    """Yield what removes all that is an agent's; nothing while one of its tasks has a link."""
    if has_tasks(name, found):
        return
    mark = ("proto", str(PROTOCOL), "metric", str(metric_of(name)))
    for subnet in sorted(found.routes):
        yield ("ip", "route", "del", str(subnet), *mark)
    for table, hook, suffix in ALL_CHAINS:
        if f"-A {hook} -j {name}{suffix}" in found.rules.get(table, ()):
            yield ("iptables", "-w", "-t", table, "-D", hook, "-j", name + suffix)
    for table, chain in dict.fromkeys((table, name + suffix) for table, _, suffix in ALL_CHAINS):
        change = ("iptables", "-w", "-t", table)
        if f"-N {chain}" in found.rules.get(table, ()):
            yield (*change, "-F", chain)
            yield (*change, "-X", chain)
    if name in found.links:
        yield ("ip", "link", "del", name)


def has_tasks(name: str, found: Found) -> bool:
    links = found.links.items()
    return any(each.startswith(f"{name}-") or link.master.startswith(f"{name}b") for each, link in links)


# -- a task ---------------------------------------------------------------------------


def number_of(network: Network, address: str) -> int:
    """Return the number of a task's address in the subnet; 0 where it has none, or one of another subnet."""
    if not address or IPv4Address(address) not in network.subnet:
        return 0
    return int(IPv4Address(address)) - int(network.subnet.network_address)


def pick(
    network: Network, found: Found, task: str, known: int, last: int, reserved: frozenset[str] = frozenset()
) -> int | None:
    """Return the number of an address for a task in the subnet; None where none is left.

    ``known``: the one that it had (0: none). Else it is the next after the ``last`` that was given: one that
    was in use a moment ago may still be known to somebody. ``reserved``: addresses that a balancer holds.
    Where there are blocks, tasks stay close together: each would otherwise keep a whole block from use.
    """
    if known and found.links.get(link_of(network.name, known), Link(owner=task)).owner == task:
        return known
    count = network.subnet.num_addresses - 3  # without that of the network, the gateway, all
    blocks = blocks_in(network.name, found)
    begun = {int(it) >> 32 - BITS for it in (network.gateway.ip, *used_addresses(network, found))}
    first = None
    for step in range(count):
        number = 2 + (last - 1 + step) % count
        address = network.subnet[number]
        is_close = network.admitted is None or int(address) >> 32 - BITS in begun
        if first is not None and not is_close:
            continue
        is_taken = link_of(network.name, number) in found.links or str(address) in reserved
        if not is_taken and not any(address in block for block in blocks):
            if is_close:
                return number
            first = number
    return first


def used_addresses(network: Network, found: Found) -> list[IPv4Address]:
    """Return the addresses of its tasks, and one of each block."""
    numbers = (it.removeprefix(f"{network.name}-") for it in found.links if it.startswith(f"{network.name}-"))
    own = [network.subnet.network_address + int(number) for number in numbers]
    return [*own, *(block.network_address for block in blocks_in(network.name, found))]


def joining(
    network: Network, found: Found, task: str, number: int, namespace: str, *, is_new: bool
) -> Iterator[Command]:
    """Yield what connects a namespace, by its name, as a task's. The last step shows that it is whole.

    ``is_new``: the namespace is, so a link that is there is what is left of another one.
    """
    link, address = link_of(network.name, number), network.subnet[number]
    known = found.links.get(link)
    if known is not None and known.master == network.name and not is_new:
        return
    if known is not None:
        yield ("ip", "link", "del", link)
    inside = ("ip", "-n", namespace)
    mtu = ("mtu", str(found.link_mtu))
    peer = ("peer", "name", INSIDE, "address", mac_of(address), *mtu, "netns", namespace)
    yield ("ip", "link", "add", "name", link, *mtu, "type", "veth", *peer)
    yield ("ip", "link", "set", link, "alias", task)
    if network.pins_sources:
        yield from pinning(link, address, mac_of(address))
    yield (*inside, "addr", "add", f"{address}/{network.subnet.prefixlen}", "dev", INSIDE)
    yield (*inside, "link", "set", "lo", "up")
    yield (*inside, "link", "set", INSIDE, "up")
    yield (*inside, "route", "add", "default", "via", str(network.gateway.ip))
    yield ("ip", "link", "set", link, "master", network.name, "up")
