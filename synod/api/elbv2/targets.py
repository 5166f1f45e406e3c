"""Manually registered targets, and the health of all targets."""

from ipaddress import ip_address

from cluster import keys
from cluster.network.shifts import splits_of
from cluster.network.targets import balanced_services, instance_named, targets_of, used_groups, verdict
from cluster.network.tunnels import why_unreachable
from cluster.records import RegisteredTarget, SeenTarget, TargetGroup, TargetState, TargetType
from cluster.records.balancing import TLS_PROTOCOLS
from cluster.state import ClusterState
from journal.offers import Delete, Put
from journal.util.endpoints import endpoint_of
from synod.api.aws.errors import ApiError
from synod.api.aws.parameters import acts_on
from synod.api.elbv2.lookup import Answer, Call, Decision, changes, group_of

REGISTERED_MAX = 500
"""By hand, in one group. The tasks of services do not count."""
_IGNORED = {"Targets(AvailabilityZone QuicServerId)": "balancers have no zones and do not serve QUIC"}

Named = tuple[str, int]
"""A target's id and port."""


def _health(state: TargetState, reason: str, description: str) -> Answer:
    return {"State": str(state), "Reason": reason or None, "Description": description or None}


_NOT_REGISTERED = _health(
    TargetState.UNUSED, "Target.NotRegistered", "Target is not registered to the target group"
)
_NOT_IN_USE = _health(TargetState.UNUSED, "Target.NotInUse", "No listener forwards to the target group")
_REGISTERING = _health(
    TargetState.INITIAL, "Elb.RegistrationInProgress", "Target registration is in progress"
)
_DRAINING = _health(
    TargetState.DRAINING, "Target.DeregistrationInProgress", "Target deregistration is in progress"
)


def _named(call: Call, group: TargetGroup) -> list[Named]:
    given = call.limited("Targets", REGISTERED_MAX, least=0)
    return list(dict.fromkeys((each["Id"], each.get("Port", group.port)) for each in given))


def _registered(state: ClusterState, group: TargetGroup) -> set[Named]:
    return {(at.record.id, at.record.port) for at in state.registered_targets(group.name).values()}


def _check(state: ClusterState, group: TargetGroup, name: str) -> None:
    if group.target_type is TargetType.INSTANCE:
        if (view := instance_named(state, name)) is None:
            raise ApiError("InvalidTarget", f"{name[:60]!r} is not the id of a container instance")
        if group.protocol not in TLS_PROTOCOLS and (why := why_unreachable(state, view.cluster)):
            raise ApiError("InvalidTarget", why)
        return
    try:
        address = ip_address(name)
    except ValueError:
        raise ApiError("InvalidTarget", f"{name[:60]!r} is not an IP address") from None
    is_mapped = getattr(address, "ipv4_mapped", None) is not None
    if address.is_link_local or address.is_multicast or address.is_unspecified or is_mapped or "%" in name:
        raise ApiError("InvalidTarget", f"{name[:60]!r} is link-local, multicast, unspecified or IPv4-mapped")


@acts_on("TargetGroupArn Targets(Id Port)", ignored=_IGNORED)
@changes
def register_targets(call: Call) -> Decision:
    group = group_of(call, call.get("TargetGroupArn"))
    known = _registered(call.state, group)
    new = [
        RegisteredTarget(id=name, port=port)
        for name, port in _named(call, group)
        if (name, port) not in known
    ]
    if len(known) + len(new) > REGISTERED_MAX:
        raise ApiError("TooManyTargets", f"At most {REGISTERED_MAX} targets can be registered with a group")
    for target in new:
        _check(call.state, group, target.id)
    return [Put(keys.registered_target(group.name, one.id, one.port), one.pack()) for one in new], {}


@acts_on("TargetGroupArn Targets(Id Port)", ignored=_IGNORED)
@changes
def deregister_targets(call: Call) -> Decision:
    group = group_of(call, call.get("TargetGroupArn"))
    named = set(_named(call, group))
    by_hand = _registered(call.state, group)
    others = named - by_hand
    for target in targets_of(call.state, group.name, balanced_services(call.state)):
        if target.leaving_since is None and (target.id, target.port) in others:
            raise ApiError(
                "InvalidTarget",
                f"{endpoint_of(target.id, target.port)} is task {target.task}; use StopTask to drain it",
            )
    return [Delete(keys.registered_target(group.name, *one)) for one in sorted(named & by_hand)], {}


def health_in(state: ClusterState, group: str) -> dict[Named, Answer]:
    """Return the health of a group's targets, and of those that a living balancer is still draining."""
    seen: dict[Named, dict[str, SeenTarget]] = {}
    for name, holds in state.holds.items():
        for one in (one for at in holds.values() for one in at.record.targets if one.group == group):
            seen.setdefault((one.id, one.port), {})[name] = one
    found = {named: _DRAINING for named, by in seen.items() if by.keys() & state.balancer_processes.keys()}
    is_used = group in used_groups(state) or any(it.alternate == group for it in splits_of(state))
    for target in targets_of(state, group, balanced_services(state)):
        if target.leaving_since is None:
            by = seen.get((target.id, target.port), {})
            agreed = verdict(state, {name: one.state for name, one in by.items()})
            said = (
                _health(agreed, one.reason, one.description) for one in by.values() if one.state is agreed
            )
            found[target.id, target.port] = next(said, _REGISTERING) if is_used else _NOT_IN_USE
    return found


@acts_on("TargetGroupArn Targets(Id Port)", ignored={**_IGNORED, "Include": "there is no anomaly detection"})
async def describe_target_health(call: Call) -> Answer:
    group = group_of(call, call.get("TargetGroupArn"))
    found = health_in(call.state, group.name)
    return {
        "TargetHealthDescriptions": [
            {
                "Target": {"Id": name, "Port": port},
                "HealthCheckPort": group.health_check_port.replace("traffic-port", str(port)),
                "TargetHealth": found.get((name, port), _NOT_REGISTERED),
            }
            for name, port in _named(call, group) or sorted(found)
        ]
    }
