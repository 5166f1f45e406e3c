"""Resolves security group rules to the peers they match, identically for agents and balancers. PURE."""

from collections.abc import Iterable
from functools import lru_cache
from ipaddress import ip_network
from typing import NamedTuple

from cluster.kinds import Kind
from cluster.records.memberships import Member
from cluster.records.vpcs import ALL_PROTOCOLS, DEFAULT_GROUP, EVERYWHERE, SecurityGroup, SecurityGroupRule
from cluster.state import ClusterState
from cluster.state.indexes import put_in, put_within

MemberKey = tuple[str, str]
"""(cluster, task), or ("", balancer process)."""
PROXIES, ALIASED = "/proxies", "/aliased"
"""Indexed like groups: the balancers that enforce rules, and the tasks that have an alias."""


class Members:
    """The published members, indexed by the ids of their groups and subnets."""

    def __init__(self, state: ClusterState) -> None:
        self.by_key: dict[MemberKey, Member] = {}
        self._by_id: dict[str, dict[MemberKey, Member]] = {}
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
            for each in _ids(member) if member else ():
                put_within(self._by_id, each, key, value)
                changed.add(each)
        return changed

    def of(self, peer: str) -> Iterable[tuple[MemberKey, Member]]:
        return self._by_id.get(peer, {}).items()


def _ids(member: Member) -> tuple[str, ...]:
    return member.membership.ids + (PROXIES,) * member.is_proxy + (ALIASED,) * bool(member.aliases)


class Grant(NamedTuple):
    rule: SecurityGroupRule
    peers: tuple[str, ...]
    """The groups and subnets whose members it matches, besides the addresses in its range."""

    @property
    def cidr(self) -> str:
        return self.rule.cidr_ipv4 or self.rule.cidr_ipv6

    def has_tcp_port(self, port: int) -> bool:
        rule = self.rule
        return (
            rule.from_port <= port <= rule.to_port
            if rule.protocol == "tcp"
            else rule.protocol == ALL_PROTOCOLS
        )

    def matches(self, ids: Iterable[str], address: str) -> bool:
        """``ids``: the peer's groups and subnets."""
        return any(each in self.peers for each in ids) or covers(self.cidr, address)


class Rules:
    """Resolves each group once. It is valid until a group or a subnet changes."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._grants: dict[str, list[Grant]] = {}
        self._subnets: dict[tuple[str, str], tuple[str, ...]] = {}

    def group(self, group: str) -> SecurityGroup | None:
        """Return None if it is deleted or invalid, and so allows nothing."""
        if at := self._state.records(Kind.SECURITY_GROUP).get(group):
            record: SecurityGroup = at.record
            return record
        is_unchanged = group == DEFAULT_GROUP.id and Kind.SECURITY_GROUP.key(group) not in self._state.invalid
        return DEFAULT_GROUP if is_unchanged else None

    def grants(self, name: str) -> list[Grant]:
        if name not in self._grants:
            group = self.group(name)
            self._grants[name] = [Grant(it, self._peers(group, it)) for it in group.rules] if group else []
        return self._grants[name]

    def for_tcp(self, groups: Iterable[str], port: int, *, egress: bool = False) -> list[Grant]:
        grants = (grant for group in groups for grant in self.grants(group))
        return [it for it in grants if it.rule.egress == egress and it.has_tcp_port(port)]

    def _peers(self, group: SecurityGroup, rule: SecurityGroupRule) -> tuple[str, ...]:
        """Only subnets of the group's own VPC count: anybody can create another VPC with the same range."""
        if rule.group_id:
            return (rule.group_id,) if self.group(rule.group_id) else ()
        if rule.cidr_ipv4 in ("", EVERYWHERE):
            return ()
        if (key := (group.vpc_id, rule.cidr_ipv4)) not in self._subnets:
            subnets = (at.record for at in self._state.records(Kind.SUBNET).values())
            self._subnets[key] = tuple(
                it.id for it in subnets if it.vpc_id == group.vpc_id and covers(rule.cidr_ipv4, it.cidr_block)
            )
        return self._subnets[key]


def covers(outer: str, inner: str) -> bool:
    """Say whether a range has all of another range, or an address. Either may be empty."""
    if not (outer and inner):
        return False
    (version, first, last), (inner_version, inner_first, inner_last) = _bounds(outer), _bounds(inner)
    return version == inner_version and first <= inner_first and inner_last <= last


@lru_cache(maxsize=20_000)
def _bounds(cidr: str) -> tuple[int, int, int]:
    network = ip_network(cidr)
    return network.version, int(network.network_address), int(network.broadcast_address)
