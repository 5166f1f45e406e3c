"""The members of security groups and subnets, from the cluster's state. PURE."""

from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv4Address, IPv4Network

from cluster.kinds import NAME, Kind
from cluster.network.aliases import Alias, ports_of
from cluster.records import InstanceStatus, Service
from cluster.records.memberships import BalancerUser, Member, MemberAlias, Membership, ipv4_or_empty
from cluster.records.vpcs import DEFAULT_GROUP
from cluster.state import ClusterState


def network_ids(service: Service, field: str) -> list[str]:
    """Return a service's ``securityGroups`` or ``subnets``."""
    value: object = service.extra
    for name in ("networkConfiguration", "awsvpcConfiguration", field):
        value = value.get(name) if isinstance(value, Mapping) else None
    return [it for it in value if isinstance(it, str)] if isinstance(value, list | tuple) else []


def membership_of(
    state: ClusterState, groups: Iterable[str], subnets: Iterable[str], enforced: Collection[str] = ()
) -> Membership | None:
    """Return those of these ids that name something. ``enforced``: groups that count even if deleted."""
    created = state.records(Kind.SUBNET)
    membership = Membership(
        groups=tuple(sorted({it for it in groups if it in enforced or is_group(state, it)})),
        subnets=tuple(sorted({it for it in subnets if it in created and created[it].record.cidr_block})),
    )
    return membership if membership.ids else None


def is_group(state: ClusterState, group: str) -> bool:
    if group == DEFAULT_GROUP.id or group in state.records(Kind.SECURITY_GROUP):
        return True
    return bool(NAME.fullmatch(group)) and Kind.SECURITY_GROUP.key(group) in state.invalid


def task_member(
    state: ClusterState, cluster: str, task: str, before: Member | None, aliases: Iterable[Alias] = ()
) -> Member | None:
    """A task is a member from the first report of its address until it has stopped.

    ``aliases``: those of its service.
    """
    view = state.task(cluster, task)
    if view is None or view.task.membership is None or view.status is None or view.stopped:
        return None
    instance = state.instance(cluster, view.instance)
    if instance is None or instance.status is InstanceStatus.INACTIVE:  # another may get its subnet
        return None
    reported = (it.private_ipv4_address for each in view.status.containers for it in each.network_interfaces)
    if not (address := ipv4_or_empty(next(reported, ""))):
        return before  # between two of its containers
    own = before.aliases if before else ()  # it may be draining, or its definition set aside
    if task in state.service_index(cluster, view.task.service) and state.definition(
        view.task.task_definition
    ):
        own = tuple(
            MemberAlias(number=it.number, port=it.port, container_port=port)
            for it in aliases
            for _, port in ports_of(state, view, it)
        )
    return Member(
        aliases=own,
        membership=view.task.membership,
        address=address,
        is_routed=_is_within(address, instance.record.task_subnet),
        machine=ipv4_or_empty(instance.record.address),
        host=instance.record.host,
    )


def _is_within(address: str, subnet: str) -> bool:
    try:
        return IPv4Address(address) in IPv4Network(subnet)
    except ValueError:
        return False


def balancer_member(state: ClusterState, process: str, before: Member | None) -> Member | None:
    """A balancer process serves every load balancer, so it has the groups and subnets of all.

    It stays a member while it holds targets, because HAProxy outlives it. It is published only while groups
    or subnets are in use.
    """
    if at := state.balancer_processes.get(process):
        machine, host, is_proxy = ipv4_or_empty(at.record.source), at.record.host, at.record.enforces_groups
    elif before is not None and state.holds.get(process):
        machine, host, is_proxy = before.machine, before.host, before.is_proxy
    else:
        return None
    balancers = [each.record for each in state.balancers.values()]
    # Balancers go on serving what is invalid.
    is_partial = state.has_invalid(Kind.BALANCER) or state.has_invalid(Kind.LISTENER)
    kept = before if before and is_partial else Member(membership=Membership())
    groups = (*kept.membership.groups, *(group for each in balancers for group in each.security_groups))
    subnets = (*kept.membership.subnets, *(subnet for each in balancers for subnet in each.subnets))
    membership = membership_of(state, groups, subnets)
    has_members = any(state.records(Kind.TASK_MEMBER, it) for it in state.cluster_names())
    if not (membership or (is_proxy and has_members)):
        return None
    guarded = {each.name for each in balancers if membership_of(state, each.security_groups, ())}
    ports = {it.record.port for it in state.listeners.values() if it.record.balancer in guarded}
    return Member(
        membership=membership or Membership(),
        machine=machine,
        host=host,
        is_proxy=is_proxy,
        listeners=tuple(sorted(ports.union(kept.listeners))),
    )


def balancer_user(state: ClusterState, process: str, before: BalancerUser | None) -> BalancerUser | None:
    """Return the user of a balancer that is a member. HAProxy keeps it when its balancer is gone."""
    if (at := state.balancer_processes.get(process)) is None:
        return before
    user = None if at.record.uid is None else BalancerUser(uid=at.record.uid)
    return None if user is None or user.problem() else user
