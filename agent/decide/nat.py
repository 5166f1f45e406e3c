"""Keeps NAT from confusing security groups, by an nftables table of the agent's on its machine. PURE.

NAT gives containers the machine's address, by which a balancer is known. So their packets to tasks get a
low TTL, and tasks take only a higher one for a balancer's. Unlike a mark, a TTL reaches other machines;
unlike DSCP, no network resets it; and it does not matter whose rule did the translation.
The machine's own processes have that address too, so they get the low TTL unless their user is a balancer's.
A task may have that user, or become it, so tasks get the low TTL by their control group.

NAT also hides a member from the balancers of other machines. So it is skipped for listeners that have groups.

The table also marks the packets that leave untranslated, for ``agent.decide.tunnel``. And it clamps TCP's
segment size to the route's MTU, which may be below a container's: on Docker's own bridge, or in the tunnel.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import collapse_addresses
from typing import NamedTuple

from agent.decide.network import OF_ENGINE, PREFIX, Network

NAT_TTL_MAX = 32
OWN_SOURCE = 0x1000
"""The bit of a packet's mark. Kubernetes, Calico, Cilium and Tailscale use others."""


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
    mark = f"meta mark set meta mark | {OWN_SOURCE}"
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
        f"add rule {table} marks ip saddr {network.subnet} ct direction reply ct status & dnat == 0 {mark}",
        f"add rule {table} marks ip saddr @members ip daddr . tcp dport @listeners {mark}",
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


def _fill(name: str, elements: Iterable[str]) -> Iterator[str]:
    yield f"flush set {name}"
    if listed := ", ".join(sorted(elements)):
        yield f"add element {name} {{ {listed} }}"
