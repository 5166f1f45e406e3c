"""Target groups and their health checks."""

from collections.abc import Mapping
from dataclasses import replace

from cluster import keys
from cluster.network.targets import used_groups
from cluster.records import TargetGroup, TargetType
from cluster.records.balancing import TCP_PROTOCOLS
from journal.offers import Delete, DeleteRange, prefix_range
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.elbv2 import lookup
from synod.api.elbv2.actions import check_form
from synod.api.elbv2.lookup import Answer, Call, Decision, NotFound
from synod.api.elbv2.tags import tags_of

GROUPS_MAX = 1_000
_CHECK = {
    "HealthCheckEnabled": "health_check_enabled",
    "HealthCheckProtocol": "health_check_protocol",
    "HealthCheckPort": "health_check_port",
    "HealthCheckPath": "health_check_path",
    "HealthCheckIntervalSeconds": "health_check_interval_seconds",
    "HealthCheckTimeoutSeconds": "health_check_timeout_seconds",
    "HealthyThresholdCount": "healthy_threshold_count",
    "UnhealthyThresholdCount": "unhealthy_threshold_count",
}
_CHECK_PARAMETERS = f"{' '.join(_CHECK)} Matcher(HttpCode GrpcCode)"
_STATUSES = {"HttpCode": r"[2-5][0-9]{2}(-[2-5][0-9]{2})?", "GrpcCode": r"[0-9]{1,2}(-[0-9]{1,2})?"}
GRPC_CHECK_PATH, GRPC_UNIMPLEMENTED = "/AWS.ALB/healthcheck", "12"
"""ELBv2's default check calls a method that no server has, and expects to be told so."""


def _matcher_member(group: TargetGroup) -> str:
    return "GrpcCode" if group.is_grpc else "HttpCode"


def _with_check(call: Call, old: TargetGroup) -> TargetGroup:
    given = {field: call.get(name) for name, field in _CHECK.items() if call.get(name, "") != ""}
    member, matcher = _matcher_member(old), call.get("Matcher", {})
    if any(codes for name, codes in matcher.items() if name != member):
        raise invalid(f"Matcher: a target group with ProtocolVersion {old.protocol_version} takes {member}")
    new = replace(old, matcher=matcher.get(member) or old.matcher, **given)
    check_form(new.health_check_protocol, "HTTP|HTTPS|TCP", "HealthCheckProtocol")
    if new.uses_http2 and new.health_check_protocol not in (new.protocol, "TCP"):
        raise lookup.not_served(
            f"An {new.health_check_protocol} check of {new.protocol_version} targets that use {new.protocol}"
        )
    check_form(new.health_check_path, r"/[!-~]*", "HealthCheckPath", "a URL's path, such as /health")
    check_form(
        new.health_check_port, r"traffic-port|[1-9][0-9]{0,4}", "HealthCheckPort", "a port or traffic-port"
    )
    codes = f"a list of at most 20 codes or ranges, such as {'0,3-5' if new.is_grpc else '200,202-299'}"
    check_form(new.matcher, f"{_STATUSES[member]}(,{_STATUSES[member]}){{0,19}}", f"Matcher.{member}", codes)
    if new.health_check_port.isdecimal() and int(new.health_check_port) > 65_535:
        raise invalid("HealthCheckPort must be traffic-port, or between 1 and 65535")
    if any(first > last for first, last in new.healthy_statuses):
        raise invalid(f"Matcher.{member}: a range in '{new.matcher}' is reversed")
    if (
        new.protocol not in TCP_PROTOCOLS
        and new.health_check_timeout_seconds >= new.health_check_interval_seconds
    ):
        raise invalid(
            f"Health check timeout '{new.health_check_timeout_seconds}' must be smaller than the interval"
            f" '{new.health_check_interval_seconds}'"
        )
    return new


@acts_on(
    f"Name Protocol ProtocolVersion Port TargetType Tags(Key Value) {_CHECK_PARAMETERS}",
    stored="VpcId IpAddressType",
    refused="TargetControlPort QuicCidEncryptionEnabled",
)
@lookup.changes
def create_target_group(call: Call) -> Decision:
    served = {
        "TargetType": tuple(TargetType),
        "Protocol": ("HTTP", "HTTPS", *TCP_PROTOCOLS),
        "ProtocolVersion": ("HTTP1", "HTTP2", "GRPC"),
        "TargetControlPort": (),
        "QuicCidEncryptionEnabled": (False,),
    }
    for name, values in served.items():
        if call.get(name) not in (None, "", *values):
            raise lookup.not_served(f"{name} {str(call.get(name))[:60]}")
    if not call.get("Protocol") or not call.get("Port"):
        raise invalid("A target group needs a Protocol and a Port")
    new = TargetGroup(
        name=call.get("Name"),
        id=lookup.new_id(call),
        protocol=call.get("Protocol"),
        port=call.get("Port"),
        protocol_version=call.get("ProtocolVersion") or "HTTP1",  # Terraform sends "" for what is not set
        target_type=TargetType(call.get("TargetType", "instance")),
        vpc_id=call.get("VpcId", ""),
        ip_address_type=call.get("IpAddressType", "ipv4"),
        health_check_protocol=call.get("Protocol"),
        tags=tags_of(call),
    )
    if new.is_grpc:
        new = replace(new, health_check_path=GRPC_CHECK_PATH, matcher=GRPC_UNIMPLEMENTED)
    if new.protocol in TCP_PROTOCOLS:
        if new.uses_http2:
            raise invalid(f"ProtocolVersion {new.protocol_version} needs the Protocol HTTP or HTTPS")
        new = replace(new, health_check_protocol="TCP", health_check_timeout_seconds=10, matcher="200-399")
    puts, group = lookup.create(
        call, "Target group", _with_check(call, new), call.state.target_groups, GROUPS_MAX
    )
    return puts, {"TargetGroups": [_shown(call, group, _balancers(call))]}


@acts_on(f"TargetGroupArn {_CHECK_PARAMETERS}")
@lookup.changes
def modify_target_group(call: Call) -> Decision:
    new = _with_check(call, lookup.group_of(call, call.get("TargetGroupArn")))
    return [lookup.put(new)], {"TargetGroups": [_shown(call, new, _balancers(call))]}


@acts_on("TargetGroupArn")
@lookup.changes
def delete_target_group(call: Call) -> Decision:
    arn = call.get("TargetGroupArn")
    try:
        name = lookup.group_of(call, arn).name
    except NotFound:
        return [], {}
    if name in used_groups(call.state):
        raise ApiError("ResourceInUse", f"Target group '{arn}' is currently in use by a listener or a rule")
    key = keys.target_group(name)
    return [Delete(key), DeleteRange(*prefix_range(key + b"/target/"))], {}


@acts_on("LoadBalancerArn TargetGroupArns Names Marker PageSize")
async def describe_target_groups(call: Call) -> Answer:
    if sum(bool(call.get(name)) for name in ("Names", "TargetGroupArns", "LoadBalancerArn")) > 1:
        raise invalid("Only one of Names, TargetGroupArns and LoadBalancerArn can be specified")
    found, balancers = (
        [lookup.group_of(call, arn) for arn in call.get("TargetGroupArns", [])],
        _balancers(call),
    )
    found = found or lookup.named(call, "Target group", call.state.target_groups)
    if call.get("LoadBalancerArn"):
        arn = lookup.arn_of(call, lookup.balancer_of(call, call.get("LoadBalancerArn")))
        found = [group for group in found if arn in balancers.get(group.name, ())]
    return lookup.paged(
        call, "TargetGroups", {it.name: it for it in found}, lambda it: _shown(call, it, balancers)
    )


def _balancers(call: Call) -> dict[str, set[str]]:
    """Return by group the ARNs of the load balancers that forward to it."""
    found: dict[str, set[str]] = {}
    for at in call.state.listeners.values():
        for name in at.record.groups:
            found.setdefault(name, set()).add(
                lookup.arn_of(call, call.state.balancers[at.record.balancer].record)
            )
    return found


def _shown(call: Call, group: TargetGroup, balancers: Mapping[str, set[str]]) -> Answer:
    by_http = group.health_check_protocol != "TCP"
    return {
        **{name: getattr(group, field) for name, field in _CHECK.items()},
        "HealthCheckPath": group.health_check_path if by_http else None,
        "Matcher": {_matcher_member(group): group.matcher} if by_http else None,
        "TargetGroupArn": lookup.arn_of(call, group),
        "TargetGroupName": group.name,
        "Protocol": group.protocol,
        "ProtocolVersion": None if group.protocol in TCP_PROTOCOLS else group.protocol_version,
        "Port": group.port,
        "VpcId": group.vpc_id or None,
        "TargetType": str(group.target_type),
        "IpAddressType": group.ip_address_type,
        "LoadBalancerArns": sorted(balancers.get(group.name, ())),
    }
