"""Validates a service's ``loadBalancers`` against the existing target groups."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from cluster.network.targets import group_of_arn, used_groups
from cluster.network.tunnels import why_unreachable
from cluster.records import LoadBalancer, NetworkMode, TargetType, TaskDefinition
from cluster.records.balancing import TLS_PROTOCOLS
from cluster.records.protections import Protection
from cluster.state import ClusterState
from synod.api.auth.policy.needs import Need
from synod.api.core.unenforced import require_accepted
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import invalid, unsupported

GROUPS_MAX = 5


def check_groups(
    state: ClusterState,
    cluster: str,
    entries: Sequence[LoadBalancer],
    definition: TaskDefinition,
    known: Sequence[LoadBalancer] = (),
) -> None:
    """Raise ``ApiError`` where a service's tasks would get no requests by the entries that are new.

    While there is no load balancer at all, an operator can have them stored: files that were written for AWS
    name groups that exist there.
    """
    if not state.balancers:
        for entry in (entry for entry in entries if entry not in known):
            name = entry.target_group_arn or entry.load_balancer_name
            require_accepted(state, Protection.UNKNOWN_TARGET_GROUPS, f"loadBalancers {name[:200]!r}")
        return
    if len(entries) > GROUPS_MAX:
        raise invalid(f"loadBalancers can have at most {GROUPS_MAX} items.")
    for entry in (entry for entry in entries if entry not in known):
        arn = entry.target_group_arn
        if bool(arn) == bool(entry.load_balancer_name):
            raise invalid("loadBalancers: specify either targetGroupArn or loadBalancerName.")
        if not arn:
            raise unsupported("loadBalancerName: Classic Load Balancers are not supported here.")
        at = state.target_groups.get(group_of_arn(arn))
        if at is None or not arn.endswith(f"/{at.record.id}"):
            raise invalid(f"The target group with targetGroupArn {arn} does not exist.")
        if at.record.name not in used_groups(state):
            raise invalid(
                f"The target group with targetGroupArn {arn} does not have an associated load balancer."
            )
        if definition.network_mode is NetworkMode.AWSVPC and at.record.target_type is not TargetType.IP:
            raise invalid(
                f"The provided target group {arn} has target type instance, which is incompatible with the"
                " awsvpc network mode specified in the task definition."
            )
        if at.record.protocol not in TLS_PROTOCOLS and (why := why_unreachable(state, cluster)):
            raise invalid(why)


def following(entries: Sequence[LoadBalancer], definition: TaskDefinition) -> tuple[LoadBalancer, ...]:
    """Return the entries for another definition: if a container's only routed port has become another
    single port, they move to that."""

    def moved(entry: LoadBalancer) -> LoadBalancer:
        routed = {it.container_port for it in entries if it.container_name == entry.container_name}
        ports = [
            mapping.container_port
            for container in definition.container_definitions
            for mapping in container.port_mappings
            if container.name == entry.container_name and mapping.protocol == "tcp"
        ]
        is_clear = len(routed) == len(ports) == 1 and ports[0]
        return replace(entry, container_port=ports[0]) if is_clear else entry

    return tuple(map(moved, entries))


def to_register(call: Call) -> Iterator[Need]:
    """Need to be allowed to register targets: a service in somebody's group gets their requests."""
    for entry in call.get("loadBalancers", []):
        alternate = (entry.get("advancedConfiguration") or {}).get("alternateTargetGroupArn")
        for arn in filter(group_of_arn, (entry.get("targetGroupArn") or "", alternate or "")):
            resource = call.arns.arn("elasticloadbalancing", arn.rpartition(":")[2])
            yield Need("elasticloadbalancing:RegisterTargets", resource)
