"""Compiles a task's security groups into an nftables table for its own network namespace. PURE.

There the rules see every packet of the task, whichever bridge or machine it comes from. A reload of the
machine's firewall does not reach them, and they end with the task.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Network

from cluster.kinds import Kind
from cluster.records.memberships import Member
from cluster.records.vpcs import (
    ALL_PROTOCOLS,
    ANY,
    DEFAULT_GROUP,
    EVERYWHERE,
    PROTOCOL_NUMBERS,
    SecurityGroup,
    SecurityGroupRule,
)
from cluster.state import ClusterState
from cluster.state.indexes import put_in, put_within

TABLE = "inet synod"

MemberKey = tuple[str, str]
"""(cluster, task), or ("", balancer process)."""
Service = tuple[str, int]
"""An address or range of the agent's, and a port."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """The machine that rules are compiled for."""

    cluster: str
    host: str
    addresses: frozenset[str] = frozenset()
    is_routed: bool = False
    services: tuple[Service, ...] = ()
    """What every task may reach: DNS and the metadata endpoint."""

    def addresses_of(self, cluster: str, member: Member) -> Iterable[str]:
        """Return a member's addresses as tasks here see them."""
        is_here = member.machine in self.addresses if member.machine else member.host == self.host
        if not member.address:
            return self.addresses if is_here else filter(None, [member.machine])
        is_routed = member.is_routed and self.is_routed and cluster == self.cluster
        return [member.address] if is_here or is_routed else []


class Members:
    """The published members, indexed by the ids of their groups and subnets."""

    def __init__(self, state: ClusterState) -> None:
        self.by_key: dict[MemberKey, Member] = {}
        self.by_id: dict[str, dict[MemberKey, Member]] = {}
        for cluster in ("", *state.cluster_names()):
            scope = (Kind.TASK_MEMBER, cluster) if cluster else (Kind.BALANCER_MEMBER,)
            for name in state.records(*scope):
                self.update(state, (cluster, name))

    def update(self, state: ClusterState, key: MemberKey) -> set[str]:
        """Read one member again; return the ids whose members may have changed."""
        cluster, name = key
        records = state.records(Kind.TASK_MEMBER, cluster) if cluster else state.records(Kind.BALANCER_MEMBER)
        old, new = self.by_key.get(key), records[name].record if name in records else None
        put_in(self.by_key, key, new)
        changed = set()
        for member, value in ((old, None), (new, new)):
            for each in member.membership.ids if member else ():
                put_within(self.by_id, each, key, value)
                changed.add(each)
        return changed


@dataclass(frozen=True, slots=True)
class Compiled:
    script: str
    """For ``nft -f``, which replaces the table in one transaction."""
    peers: frozenset[str]
    """The groups and subnets whose members are in it."""
    missing: tuple[str, ...]
    """The task's groups that are deleted or invalid, and so allow nothing."""


def compile_groups(state: ClusterState, members: Members, site: Site, ids: Iterable[str]) -> Compiled:
    """Return the table of a task that has these groups."""
    groups = {each: _group(state, each) for each in ids}
    sets: dict[tuple[str, ...], str] = {}
    inbound: list[str] = []
    outbound = [
        f"ip daddr {to} meta l4proto {{ 6, 17 }} th dport {port} accept" for to, port in site.services
    ]
    for group in filter(None, groups.values()):
        for rule in group.rules:
            matches = [rule.cidr_ipv4] if rule.cidr_ipv4 else []
            if peers := _peers(state, group, rule):
                matches.append("@" + sets.setdefault(peers, f"peers{len(sets)}"))
            chain, end = (outbound, "daddr") if rule.egress else (inbound, "saddr")
            chain += (" ".join(("ip", end, match, *_traffic(rule), "accept")) for match in matches)
    lines = (
        *(f"table {TABLE}", f"delete table {TABLE}", f"table {TABLE} {{"),
        *(_set(name, peers, members, site) for peers, name in sets.items()),
        *_chain("input", "iif", inbound),
        *_chain("output", "oif", outbound),
        "  chain forward { type filter hook forward priority 0; policy drop; }",
        "}\n",
    )
    missing = tuple(each for each, group in groups.items() if group is None)
    return Compiled("\n".join(lines), frozenset(each for peers in sets for each in peers), missing)


def _group(state: ClusterState, group: str) -> SecurityGroup | None:
    if at := state.records(Kind.SECURITY_GROUP).get(group):
        record: SecurityGroup = at.record
        return record
    is_unchanged = group == DEFAULT_GROUP.id and Kind.SECURITY_GROUP.key(group) not in state.invalid
    return DEFAULT_GROUP if is_unchanged else None


def _peers(state: ClusterState, group: SecurityGroup, rule: SecurityGroupRule) -> tuple[str, ...]:
    """Only subnets of the group's own VPC count: anybody can create another VPC with the same range."""
    if rule.group_id:
        return (rule.group_id,) if _group(state, rule.group_id) else ()
    if rule.cidr_ipv4 in ("", EVERYWHERE):
        return ()
    covered = IPv4Network(rule.cidr_ipv4)
    subnets = (at.record for at in state.records(Kind.SUBNET).values() if at.record.vpc_id == group.vpc_id)
    return tuple(it.id for it in subnets if it.cidr_block and IPv4Network(it.cidr_block).subnet_of(covered))


def _traffic(rule: SecurityGroupRule) -> Iterator[str]:
    first, last = rule.from_port, rule.to_port
    if rule.protocol in ("tcp", "udp"):
        yield f"{rule.protocol} dport {first}" + (f"-{last}" if last != first else "")
    elif rule.protocol == "icmp" and first != ANY:
        yield f"icmp type {first}" + (f" icmp code {last}" if last != ANY else "")
    elif rule.protocol != ALL_PROTOCOLS:
        yield f"ip protocol {PROTOCOL_NUMBERS.get(rule.protocol, rule.protocol)}"


def _set(name: str, peers: Iterable[str], members: Members, site: Site) -> str:
    addresses = {
        address
        for each in peers
        for (cluster, _), member in members.by_id.get(each, {}).items()
        for address in site.addresses_of(cluster, member)
    }
    elements = f" elements = {{ {', '.join(sorted(addresses))} }};" if addresses else ""
    return f"  set {name} {{ type ipv4_addr;{elements} }}"


def _chain(hook: str, link: str, rules: Iterable[str]) -> Iterator[str]:
    """Only replies pass unchecked, so revoking a rule also cuts the connections that it allowed."""
    yield f"  chain {hook} {{"
    yield f"    type filter hook {hook} priority 0; policy drop;"
    yield f"    {link} lo accept"
    yield "    ct direction reply accept"
    yield "    ct state related accept"
    yield from (f"    {rule}" for rule in dict.fromkeys(rules))
    yield "  }"
