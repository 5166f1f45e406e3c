"""The security groups and the subnet in a call's ``networkConfiguration``."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from cluster.fit.demands import escape_from_groups
from cluster.kinds import Kind
from cluster.network.memberships import is_group, membership_of
from cluster.records import TaskDefinition
from cluster.records.memberships import Membership
from cluster.records.protections import Protection
from cluster.records.vpcs import DEFAULT_GROUP, DEFAULT_VPC
from cluster.state import ClusterState
from synod.api.auth.policy.charging import on_owned
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import BAD_GROUP, BAD_SUBNET, invalid
from synod.api.core.calls import Call as AnyCall
from synod.api.core.unenforced import require_accepted
from synod.api.ecs.calls import Call

GROUPS_MAX = 5
PARAMETER = "networkConfiguration.awsvpcConfiguration.securityGroups"
USE = "ec2:CreateNetworkInterface"


def membership_for(
    call: Call,
    state: ClusterState,
    definition: TaskDefinition | None,
    network: Mapping[str, Any] | None,
    earlier: Iterable[Membership | None] = (),
) -> Membership | None:
    """Return what tasks with this configuration belong to, and warn of the rest. Raises ``ApiError``.

    ``earlier``: of the same service or target. A group that was enforced stays so after its deletion.
    """
    named, subnets = _named(network)
    enforced = {it for each in earlier if each for it in each.groups}
    membership = membership_of(state, named, subnets[:1], enforced)
    groups = membership.groups if membership else ()
    check_groups(call, PARAMETER, named, groups)
    if groups and definition and (escape := escape_from_groups(definition)):
        raise invalid(f"Security groups cannot restrict a task with {escape}. Remove that, or the groups.")
    return membership


def check_groups(call: AnyCall[Any], parameter: str, named: Iterable[str], groups: tuple[str, ...]) -> None:
    """Warn of ids that are not among the ``groups`` that exist. Raises ``ApiError``."""
    name = parameter.rpartition(".")[2]
    if unknown := [it for it in named if it not in groups]:
        call.warnings[parameter] = f"is not enforced: {unknown[0][:60]!r} names no security group here"
    if len(groups) > GROUPS_MAX:
        raise invalid(f"{name} can have at most {GROUPS_MAX} groups, got {len(groups)}.")


def check_network(call: Call, state: ClusterState, stored: Mapping[str, Any] | None = None) -> None:
    """Refuse mistakes in the call's own ``networkConfiguration``. ``stored``: the one that it replaces."""
    if not call.is_delivery:
        groups, subnets = _named(call.get("networkConfiguration"))
        check_references(call, state, "securityGroups", groups, subnets)
        require_known(state, "securityGroups", groups, _named(stored)[0])


def require_known(state: ClusterState, name: str, groups: Iterable[str], stored: Sequence[str]) -> None:
    """Raise ``ApiError`` for an id that names no group, unless the resource has it ``stored`` already."""
    for group in groups:
        if group not in stored and not is_group(state, group):
            require_accepted(state, Protection.UNKNOWN_SECURITY_GROUPS, f"{name} {group[:60]!r}")


def with_kept(
    state: ClusterState,
    groups: Sequence[str],
    subnets: Sequence[str],
    kept_groups: Sequence[str],
    kept_subnets: Sequence[str],
) -> tuple[Sequence[str], Sequence[str]]:
    """Return the groups and subnets to check. An update that gives only one list must fit the other.

    Stored ids that name nothing here are left out: they fail no call that does not mention them.
    """
    if subnets and not groups:
        known = state.records(Kind.SECURITY_GROUP)
        return [it for it in kept_groups if it in known or it == DEFAULT_GROUP.id], subnets
    if groups and not subnets:
        return groups, [it for it in kept_subnets if it in state.records(Kind.SUBNET)][:1]
    return groups, subnets


def check_references(
    call: AnyCall[Any], state: ClusterState, name: str, groups: Sequence[str], subnets: Sequence[str]
) -> None:
    """Raise ``ApiError`` for a misnamed group, and for ids that do not fit a VPC that was created here.

    Elsewhere an unknown subnet is only stored.
    ``name``: of the parameter that has the groups.
    """
    known_subnets, known_groups = state.records(Kind.SUBNET), state.records(Kind.SECURITY_GROUP)
    of_subnets = {it: known_subnets[it].record.vpc_id for it in subnets if it in known_subnets}
    of_groups = {it: known_groups[it].record.vpc_id for it in groups if it in known_groups}
    if DEFAULT_GROUP.id in groups:
        of_groups[DEFAULT_GROUP.id] = DEFAULT_VPC
    owners = (of_subnets | of_groups).items()
    first, vpc = next(((name, its) for name, its in owners if its != DEFAULT_VPC), ("", ""))
    if unknown := [it for it in groups if it not in of_groups]:
        _refuse_misnamed(call, state, name, unknown, vpc)
    if not vpc:
        return
    for subnet in subnets:
        if of_subnets.get(subnet) != vpc:
            why = f"The subnet ID {subnet[:60]!r} does not exist in {vpc}, the VPC of {first}."
            raise invalid(why, BAD_SUBNET)
    for group, other in of_groups.items():
        if other != vpc:
            raise invalid(f"Security group {group} belongs to {other}, but {first} to {vpc}.", BAD_GROUP)


def _refuse_misnamed(
    call: AnyCall[Any], state: ClusterState, name: str, unknown: list[str], vpc: str
) -> None:
    """Stored only, a group's ARN or name would leave open a task that was meant to be restricted.

    Only the caller's own names count, or a team could make others' calls fail by naming a group. For an
    administrator, so do all names in ``vpc``, the created VPC that the call uses.
    """
    given = {it.rpartition(":security-group/")[2] for it in unknown}
    for group in (at.record for at in state.records(Kind.SECURITY_GROUP).values()):
        is_own = call.who.is_member(group.team) if group.team else not call.who.teams
        counts = is_own or (group.vpc_id == vpc and not call.who.teams)
        if group.id in given or (counts and group.name in given):
            raise invalid(f"{name} has the name or ARN of a group. Use its id, {group.id}.", BAD_GROUP)


def to_join(call: Call) -> Iterator[Need]:
    """A member passes other tasks' rules, so a group or subnet of another owner needs a permission on it."""
    if (membership := membership_of(call.state, *_named(call.get("networkConfiguration")))) is None:
        return
    cluster = call.arns.read_cluster(call.get("cluster"))
    owners = call.who.tenant_of(cluster) or [cluster if cluster in call.api.teams.names() else ""]
    for kind, noun, ids in (
        (Kind.SECURITY_GROUP, "security-group", membership.groups),
        (Kind.SUBNET, "subnet", membership.subnets),
    ):
        for each in ids:
            at = call.state.records(kind).get(each)
            if (team := at.record.team if at else "") not in owners:
                yield on_owned(call.arns, USE, call.arns.arn("ec2", f"{noun}/{each}"), team)


def _named(network: Mapping[str, Any] | None) -> tuple[list[str], list[str]]:
    """Return the groups and the subnets. Tasks are launched in the first, but keep all from deletion."""
    vpc = (network or {}).get("awsvpcConfiguration") or {}
    return list(vpc.get("securityGroups") or ()), list(vpc.get("subnets") or ())
