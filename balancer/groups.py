"""Applies security groups at this balancer. PURE.

A task sees only the machine's address, whichever load balancer or client of an alias is behind it. The
balancer knows, so it applies the task's rules to them, and each load balancer's own rules too.
"""

from collections.abc import Callable, Iterable, Iterator, Set
from functools import cached_property, reduce
from typing import NamedTuple

from balancer.detours import routed_clusters, with_detours_refused
from balancer.holds import place_of
from balancer.slots import Place
from balancer.wanted import AliasPort, Wanted
from cluster import keys
from cluster.kinds import NAME, Kind
from cluster.network.aliases import FOR_CONTAINERS
from cluster.network.group_rules import Grant, Members, Rules, covers
from cluster.network.memberships import membership_of
from cluster.network.targets import Target
from cluster.records import Listener
from cluster.records.memberships import Member, Membership
from cluster.records.vpcs import EVERYWHERE
from cluster.state import ClusterState

LOOPBACK = frozenset({"127.0.0.0/8", "::1/128"})


class Machine(NamedTuple):
    """Where a balancer runs."""

    host: str
    addresses: Callable[[], Set[str]]
    source_for: Callable[[str], str]
    """Returns the address that a target sees; "" if there is no route to it."""
    process: str = ""
    """The balancer's name."""


def with_groups(state: ClusterState, wanted: Wanted, machine: Machine) -> Wanted:
    """Add who may connect, and which targets are off limits."""
    judge = _Judge(state, wanted, machine)
    senders: dict[str, set[str]] = {}
    for listener in wanted.listeners:
        for group in listener.groups:
            senders.setdefault(group, set()).add(listener.balancer)
    refused: dict[Place, str] = {}
    barred: dict[tuple[str, str], str] = {}
    for group, balancers in sorted(senders.items()):
        for target in wanted.targets.get(group, ()):
            if target.leaving_since is None:
                reasons = {it: why for it in sorted(balancers) if (why := judge.refusal(it, target))}
                if len(reasons) == len(balancers):
                    refused[place_of(target)] = min(reasons.values())
                else:  # they share the group's slots, and the others must not lose the target
                    barred |= {(it, group): why for it, why in reasons.items()}
    troubles = (f"{it} sends nothing to group {group}: {why}" for (it, group), why in barred.items())
    judged = wanted._replace(
        clients={it.port: ranges for it in wanted.listeners if (ranges := judge.of_listener(it)) is not None},
        aliases=tuple(it._replace(clients=judge.of_alias(it)) for it in wanted.aliases),
        refused=refused,
        barred=frozenset(barred),
        troubles=(*wanted.troubles, *troubles),
    )
    return with_detours_refused(state, judged, machine.addresses)


class _Judge:
    def __init__(self, state: ClusterState, wanted: Wanted, machine: Machine) -> None:
        self._state, self._wanted, self._machine = state, wanted, machine
        self._rules = Rules(state)
        self._addresses: dict[str, list[str]] = {}
        self._balancers = {
            name: membership_of(state, it.security_groups, it.subnets) or Membership()
            for name, it in wanted.balancers.items()
        }

    def of_listener(self, listener: Listener) -> frozenset[str] | None:
        """Return the ranges that may connect; None if it has no groups."""
        state, name = self._state, listener.balancer
        if (own := self._balancers.get(name)) is None:
            is_invalid = NAME.fullmatch(name) and Kind.BALANCER.key(name) in state.invalid
            return frozenset() if is_invalid and state.records(Kind.SECURITY_GROUP) else None
        if not own.groups:
            return None
        grants = self._rules.for_tcp(own.groups, listener.port)
        return LOOPBACK.union(self._ranges(grants)) if grants else frozenset()

    def of_alias(self, alias: AliasPort) -> frozenset[str]:
        """Return the ranges that all of its tasks admit: a connection may go to any of them."""
        staying = (it for it in self._wanted.targets.get(alias.group, ()) if it.leaving_since is None)
        kinds = {
            (self._membership(it).groups, it.port) for it in (*staying, *self._held.get(alias.group, ()))
        }
        each = [
            frozenset(self._ranges(self._rules.for_tcp(groups, port))) for groups, port in kinds if groups
        ]
        if not each:
            return frozenset({EVERYWHERE})
        ranges = reduce(_common, each)
        if any(covers(cidr, own) for cidr in ranges if "/" in cidr for own in self._own):
            return ranges | LOOPBACK | {str(FOR_CONTAINERS)}  # the sources of this machine's processes
        return ranges

    def refusal(self, balancer: str, target: Target) -> str:
        """Return why a load balancer may not send to a target, or check it; "" if it may."""
        if (own := self._balancers.get(balancer)) is None:
            return ""
        theirs, group = self._membership(target), self._wanted.groups[target.group]
        has_check_port = group.health_check_enabled and group.health_check_port.isdecimal()
        for port in (target.port, int(group.health_check_port)) if has_check_port else (target.port,):
            if own.groups and not self._may_send(own, theirs, target.address, port):
                return f"Load balancer {balancer} has no outbound rule for the target's port {port}"
            if theirs.groups and not self._is_admitted(own, theirs, target.address, port):
                return f"The target's security groups do not admit load balancer {balancer} to port {port}"
        return ""

    def _may_send(self, own: Membership, theirs: Membership, address: str, port: int) -> bool:
        is_loopback = any(covers(it, address) for it in LOOPBACK)
        grants = self._rules.for_tcp(own.groups, port, egress=True)
        return any(is_loopback or it.matches(theirs.ids, address) for it in grants)

    def _is_admitted(self, own: Membership, theirs: Membership, address: str, port: int) -> bool:
        grants = self._rules.for_tcp(theirs.groups, port)
        if any(it.matches(own.ids, EVERYWHERE) for it in grants):
            return True
        source = self._machine.source_for(address)
        return any(covers(it.cidr, source) for it in grants)

    def _membership(self, target: Target) -> Membership:
        """A target that was registered by hand, or whose task is set aside, is known by its address."""
        if target.task and (view := self._state.task(target.cluster, target.task)):
            return view.task.membership or Membership()
        return self._by_address.get(target.address, Membership())

    def _ranges(self, grants: Iterable[Grant]) -> Iterator[str]:
        for grant in grants:
            if grant.cidr:
                yield grant.cidr
            for peer in grant.peers:
                yield from self._addresses_of(peer)

    def _addresses_of(self, peer: str) -> list[str]:
        if peer not in self._addresses:
            self._addresses[peer] = [
                it.address
                for (cluster, _), it in self._members.of(peer)
                if it.address and self._is_near(cluster, it)
            ]
        return self._addresses[peer]

    def _is_near(self, cluster: str, member: Member) -> bool:
        return member.is_on(self._machine.host, self._own) or (member.is_routed and cluster in self._routed)

    @cached_property
    def _held(self) -> dict[str, list[Target]]:
        """By an alias's group, the tasks whose slots may be open, even if they are targets no longer."""
        held: dict[str, list[Target]] = {it.group: [] for it in self._wanted.aliases}
        for key, hold in self._state.holds.get(self._machine.process, {}).items():
            for it in hold.record.targets:
                if it.group in held and (at := keys.parse(key)):
                    where = at.cluster, at.instance, at.task
                    held[it.group].append(Target(it.group, it.id, it.address, it.port, *where))
        return held

    @cached_property
    def _members(self) -> Members:
        return Members(self._state)

    @cached_property
    def _own(self) -> Set[str]:
        return self._machine.addresses()

    @cached_property
    def _by_address(self) -> dict[str, Membership]:
        """Of members with the same address, the one that this machine reaches."""
        members = self._members.by_key.items()
        near = {it.address: it.membership for (cluster, _), it in members if self._is_near(cluster, it)}
        return {it.address: it.membership for _, it in members if it.is_routed} | near

    @cached_property
    def _routed(self) -> set[str]:
        return routed_clusters(self._state, self._own)


def _common(left: frozenset[str], right: frozenset[str]) -> frozenset[str]:
    """Return the intersection of two sets of ranges and addresses."""
    common = set(left & right)
    for inner, outer in ((left, right), (right, left)):
        ranges = [it for it in outer if "/" in it]
        common.update(it for it in inner - outer if any(covers(cidr, it) for cidr in ranges))
    return frozenset(common)
