"""Compiles a task's security groups into an nftables table for its own network namespace. PURE.

There the rules see every packet of the task, whichever bridge or machine it comes from. A reload of the
machine's firewall does not reach them, and they end with the task.
"""

from collections.abc import Iterable, Iterator, Set
from typing import NamedTuple

from agent.decide.model import LocalTask
from agent.decide.nat import NAT_TTL_MAX, Untranslated
from cluster.kinds import Kind
from cluster.network.aliases import FOR_CONTAINERS
from cluster.network.group_rules import ALIASED, PROXIES, Grant, Members, Rules, covers
from cluster.records import NetworkMode
from cluster.records.memberships import Member
from cluster.records.vpcs import ALL_PROTOCOLS, ANY, EVERYWHERE, PROTOCOL_NUMBERS, SecurityGroupRule
from cluster.state import ClusterState
from journal.util.lazy import dataclass

TABLE = "inet synod"
_NOT_BY_NAT = f"ip ttl > {NAT_TTL_MAX}"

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

    def balancers(self, state: ClusterState) -> list[str]:
        """Return the balancer processes on this machine."""
        members = state.records(Kind.BALANCER_MEMBER).items()
        return [name for name, at in members if at.record.is_on(self.host, self.addresses)]

    def addresses_of(self, cluster: str, member: Member) -> Iterable[str]:
        """Return a member's addresses as tasks here see them."""
        is_here = member.is_on(self.host, self.addresses)
        if not member.address:
            return self.addresses if is_here else filter(None, [member.machine])
        is_routed = member.is_routed and self.is_routed and cluster == self.cluster
        return [member.address] if is_here or is_routed else []


@dataclass(frozen=True, slots=True)
class Compiled:
    script: str
    """For ``nft -f``, which replaces the table in one transaction."""
    peers: frozenset[str]
    """The groups and subnets whose members are in it."""
    missing: tuple[str, ...]
    """The task's groups that are deleted or invalid, and so allow nothing."""


class _Peer(NamedTuple):
    """The members of a group or subnet, as elements of sets."""

    tasks: str
    balancers: str
    aliases: dict[tuple[str, int], list[str]]
    """By an alias's ``address . port`` and its container port, the tasks' addresses."""


class Compiler:
    """Keeps what it has compiled, so a member's change costs only the tables that have it.

    It is valid until a group or a subnet changes.
    """

    def __init__(self, state: ClusterState, members: Members, site: Site) -> None:
        self._state, self._rules, self._members, self._site = state, Rules(state), members, site
        self._peers: dict[str, _Peer] = {}
        self._aliases: dict[str, list[tuple[str, int]]] = {}
        """By range, the aliases of the tasks in it."""
        self._tables: dict[tuple[tuple[str, ...], frozenset[int]], Compiled] = {}

    def forget(self, ids: Set[str]) -> bool:
        """Note that these groups and subnets have other members; return whether a table had them."""
        known = [each for each in ids if self._peers.pop(each, None)]
        if ALIASED in known:
            self._aliases = {}
        if known:
            self._tables = {key: it for key, it in self._tables.items() if it.peers.isdisjoint(known)}
        return bool(known)

    def table(self, task: str, groups: tuple[str, ...]) -> Compiled:
        member = self._members.by_key.get((self._site.cluster, task))
        key = groups, frozenset(it.container_port for it in (member.aliases if member else ()))
        if key not in self._tables:
            self._tables[key] = self._compile(*key)
        return self._tables[key]

    def untranslated(self, tasks: Iterable[str]) -> Untranslated:
        listeners = frozenset(
            (it.machine, port) for _, it in self._members.of(PROXIES) for port in it.listeners
        )
        members = (self._members.by_key.get((self._site.cluster, task)) for task in tasks)
        addresses = frozenset(it.address for it in members if it and it.address)
        return Untranslated(addresses, listeners, self._balancer_uids())

    def _balancer_uids(self) -> frozenset[int]:
        """Return none if one is unknown: that balancer would lose its targets."""
        users, balancers = self._state.records(Kind.BALANCER_USER), self._site.balancers(self._state)
        are_known = all(name in users for name in balancers)
        return frozenset(users[name].record.uid for name in balancers if are_known)

    def _compile(self, groups: tuple[str, ...], aliased: frozenset[int]) -> Compiled:
        """``aliased``: the ports at which balancers apply the task's rules for it."""
        sets: dict[str, str] = {}

        def named(elements: str) -> str:
            return "@" + sets.setdefault(elements, f"peers{len(sets)}")

        inbound: list[str] = []
        outbound = [
            f"ip daddr {to} meta l4proto {{ 6, 17 }} th dport {port} accept"
            for to, port in self._site.services
        ]
        grants = [grant for group in groups for grant in self._rules.grants(group)]
        for rule, ids in grants:
            peers = [self._peer(each) for each in ids]
            matches = [rule.cidr_ipv4] if rule.cidr_ipv4 else []
            if tasks := ", ".join([it.tasks for it in peers if it.tasks]):
                matches.append(named(tasks))
            if balancers := ", ".join(sorted({it.balancers for it in peers if it.balancers})):
                matches.append(named(balancers) + ("" if rule.egress else f" {_NOT_BY_NAT}"))
            chain, end = (outbound, "daddr") if rule.egress else (inbound, "saddr")
            chain += (" ".join(("ip", end, match, *_traffic(rule), "accept")) for match in matches)
        if proxies := self._peer(PROXIES).balancers:
            ports = sorted(it for it in aliased if self._rules.for_tcp(groups, it))
            inbound += (f"ip saddr {named(proxies)} {_NOT_BY_NAT} tcp dport {it} accept" for it in ports)
        to_aliases = self._to_aliases(grants)
        if aliases := sorted({alias for grant in to_aliases for alias in self._aliases_for(grant)}):
            outbound.append(f"ip daddr . tcp dport {{ {', '.join(aliases)} }} accept")
        lines = (
            *(f"table {TABLE}", f"delete table {TABLE}", f"table {TABLE} {{"),
            *(f"  set {name} {{ type ipv4_addr; elements = {{ {it} }}; }}" for it, name in sets.items()),
            *_chain("input", "iif", inbound),
            *_chain("output", "oif", outbound),
            "  chain forward { type filter hook forward priority 0; policy drop; }",
            "}\n",
        )
        used = frozenset({PROXIES, *(ALIASED for it in to_aliases if it.rule.cidr_ipv4)})
        missing = tuple(each for each in groups if self._rules.group(each) is None)
        return Compiled("\n".join(lines), used.union(*(it.peers for it in grants)), missing)

    def _to_aliases(self, grants: list[Grant]) -> list[Grant]:
        """Return the rules that open aliases. Without a balancer here, other programs may have the ports."""
        outbound = [it for it in grants if it.rule.egress]
        is_open = any(it.cidr == EVERYWHERE and it.rule.protocol == ALL_PROTOCOLS for it in outbound)
        has_proxy = any(
            it.is_on(self._site.host, self._site.addresses) for _, it in self._members.of(PROXIES)
        )
        return outbound if has_proxy and not is_open else []

    def _aliases_for(self, grant: Grant) -> Iterator[str]:
        """Yield the aliases of the tasks that an outbound rule reaches."""
        if (cidr := grant.rule.cidr_ipv4) and cidr not in self._aliases:
            every = self._peer(ALIASED).aliases.items()
            self._aliases[cidr] = [key for key, tasks in every if any(covers(cidr, it) for it in tasks)]
        for aliases in (self._aliases.get(cidr, ()), *(self._peer(each).aliases for each in grant.peers)):
            yield from (alias for alias, port in aliases if grant.has_tcp_port(port))

    def _peer(self, peer: str) -> _Peer:
        if peer not in self._peers:
            tasks, balancers = set[str](), set[str]()
            aliases: dict[tuple[str, int], list[str]] = {}
            for (cluster, _), member in self._members.of(peer):
                (tasks if member.address else balancers).update(self._site.addresses_of(cluster, member))
                for it in member.aliases:
                    key = f"{FOR_CONTAINERS[it.number]} . {it.port}", it.container_port
                    aliases.setdefault(key, []).append(member.address)
            self._peers[peer] = _Peer(", ".join(sorted(tasks)), ", ".join(sorted(balancers)), aliases)
        return self._peers[peer]


def loses_net_raw(local: LocalTask, *, is_beside_balancer: bool) -> bool:
    """A packet socket would send past the task's own rules, or those that tell it from a balancer."""
    shares_network = local.definition.network_mode is NetworkMode.HOST
    return bool(local.task.security_groups) or (shares_network and is_beside_balancer)


def _traffic(rule: SecurityGroupRule) -> Iterator[str]:
    first, last = rule.from_port, rule.to_port
    if rule.protocol in ("tcp", "udp"):
        yield f"{rule.protocol} dport {first}" + (f"-{last}" if last != first else "")
    elif rule.protocol == "icmp" and first != ANY:
        yield f"icmp type {first}" + (f" icmp code {last}" if last != ANY else "")
    elif rule.protocol != ALL_PROTOCOLS:
        yield f"ip protocol {PROTOCOL_NUMBERS.get(rule.protocol, rule.protocol)}"


def _chain(hook: str, link: str, rules: Iterable[str]) -> Iterator[str]:
    """Only replies pass unchecked, so revoking a rule also cuts the connections that it allowed."""
    yield f"  chain {hook} {{"
    yield f"    type filter hook {hook} priority 0; policy drop;"
    yield f"    {link} lo accept"
    yield "    ct direction reply accept"
    yield "    ct state related accept"
    yield from (f"    {rule}" for rule in dict.fromkeys(rules))
    yield "  }"
