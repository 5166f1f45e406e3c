"""Keeps NAT from confusing security groups, by an nftables table of the agent's on its machine. PURE.

NAT gives containers the machine's address, by which a balancer is known. So their packets to tasks get a
low TTL, and tasks take only a higher one for a balancer's. Unlike a mark, a TTL reaches other machines;
unlike DSCP, no network resets it; and it does not matter whose rule did the translation.
The machine's own processes have that address too, so they get the low TTL unless their user is a balancer's.
A task may have that user, or become it, so tasks get the low TTL by their control group.

NAT also hides a member from the balancers of other machines. So it is skipped for listeners that have groups.

The table also marks the packets that leave untranslated, for ``agent.decide.tunnel``. And it clamps TCP's
segment size to the route's MTU, which may be below a container's: on Docker's own bridge, or in the tunnel.

Finally, it serves the machine's host ports at its gateway, for balancers (``balancer.tunnels``).
"""

from collections.abc import Iterable, Iterator
from ipaddress import collapse_addresses
from typing import NamedTuple

from agent.decide.network import OF_ENGINE, OWN_SOURCE, PREFIX, Network, tunnel_of

NAT_TTL_MAX = 32
_MARK = f"meta mark set meta mark | {OWN_SOURCE}"


class Untranslated(NamedTuple):
    """The members on this machine, and the listeners at which they keep their source address."""

    members: frozenset[str] = frozenset()
    listeners: frozenset[tuple[str, int]] = frozenset()
    balancer_uids: frozenset[int] = frozenset()
    """The users whose packets keep their TTL. Empty: all, because no balancer is known by its user here."""


class TasksGroup(NamedTuple):
    """The control group of all tasks, directly below the root."""

    name: str
    inode: int
    """What the kernel compares: a group that was created again needs its rules loaded again."""


def nat_table(network: Network, untranslated: Untranslated | None, group: TasksGroup | None = None) -> str:
    """Return a script for ``nft -f``. None leaves NAT alone, and what an earlier agent exempted from it."""
    table = f"ip {network.name}"
    tasks = ", ".join(map(str, collapse_addresses({network.subnet, *network.others})))
    is_translated = "ct status snat ct direction original meta iif != 0"
    lower = f"ip ttl > {NAT_TTL_MAX} ip ttl set {NAT_TTL_MAX}"
    clamp = "tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu"
    lines = [
        f"add table {table}",
        f"add set {table} members {{ type ipv4_addr; }}",
        f"add set {table} listeners {{ type ipv4_addr . inet_service; }}",
        f"add chain {table} after {{ type filter hook postrouting priority 101; }}",
        f"flush chain {table} after",
        f"add rule {table} after {is_translated} ip daddr {{ {tasks} }} {lower}",
        f"add rule {table} after {is_translated} ip daddr @members {lower}",  # some have Docker's addresses
        f"add chain {table} mss {{ type filter hook forward priority -150; }}",
        f"flush chain {table} mss",
        *(
            f'add rule {table} mss {way} "{links}" {clamp}'
            for way in ("iifname", "oifname")
            for links in (f"{PREFIX}*", f"{OF_ENGINE}*", "docker0")
        ),
        f"add chain {table} marks {{ type filter hook prerouting priority -90; }}",
        f"flush chain {table} marks",
        f"add rule {table} marks ip saddr {network.subnet} ct direction reply ct status & dnat == 0 {_MARK}",
        f"add rule {table} marks ip saddr @members ip daddr . tcp dport @listeners {_MARK}",
        *_host_ports(network, table, tasks),
        f"add chain {table} tasks {{ type filter hook output priority 101; }}",
        f"flush chain {table} tasks",
    ]
    targets = (f"{{ {tasks} }}", "@members")
    if group is not None:
        is_tasks = f'socket cgroupv2 level 1 "{group.name}"'
        lines.append(f"# inode {group.inode}")
        lines += (f"add rule {table} tasks ip daddr {to} {is_tasks} {lower}" for to in targets)
    if untranslated is not None:
        routes_back = set(map(str, network.others.values()))
        listeners = (f"{at} . {port}" for at, port in untranslated.listeners if at in routes_back)
        lines += (
            f"add chain {table} before {{ type nat hook postrouting priority 99; }}",
            f"flush chain {table} before",
            f"add rule {table} before ip saddr @members ip daddr . tcp dport @listeners snat to ip saddr",
            *_fill(f"{table} members", untranslated.members),
            *_fill(f"{table} listeners", listeners),
            f"add chain {table} users {{ type filter hook postrouting priority 101; }}",
            f"flush chain {table} users",
        )
        if uids := ", ".join(map(str, sorted(untranslated.balancer_uids))):
            # A packet without an owner does not match: the last ones of a closed socket keep their TTL.
            is_others = f"ct direction original meta skuid != {{ {uids} }}"
            lines += (f"add rule {table} users {is_others} ip daddr {to} {lower}" for to in targets)
    return "\n".join((*lines, ""))


def _host_ports(network: Network, table: str, tasks: str) -> Iterator[str]:
    """Yield the rules that make a balancer's connection to the gateway one to the machine's address.

    Docker's DNAT comes first. What it leaves goes to that address, since a task may listen only there.
    """

    def chain(name: str, kind: str, *rules: str) -> Iterator[str]:
        yield f"add chain {table} {name} {{ type {kind}; }}"
        yield f"flush chain {table} {name}"
        yield from (f"add rule {table} {name} {rule}" for rule in rules)

    if not network.is_open:
        return
    gateway, address = network.gateway.ip, network.address
    is_balancers = f'iifname "{tunnel_of(network.name)}" ip saddr != {{ {tasks} }} ip ttl > {NAT_TTL_MAX}'
    # The tunnel's device has the machine's address, which ``redirect`` picks.
    redirect = f"{is_balancers} ip daddr {gateway} meta l4proto tcp redirect"
    yield from chain("requests", "nat hook prerouting priority -99", redirect)
    reply = f"ct direction reply ct original ip daddr {gateway} {_MARK}"
    yield f"add rule {table} marks {reply}"
    yield from chain("replies", "route hook output priority -150", reply)
    if address is not None:
        is_local = f"ip saddr {gateway} ct original ip daddr {gateway}"
        to_machine = [f"{is_local} tcp dport != {network.metadata_port} dnat to {address}"] if address else []
        from_machine = [f"{is_local} ct status dnat snat to {address}"] if address else []
        yield from chain("local_requests", "nat hook output priority -99", *to_machine)
        yield from chain("local_sources", "nat hook postrouting priority 99", *from_machine)


def _fill(name: str, elements: Iterable[str]) -> Iterator[str]:
    yield f"flush set {name}"
    if listed := ", ".join(sorted(elements)):
        yield f"add element {name} {{ {listed} }}"
