"""Target groups and their health checks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from api.aws.arns import Arns
from api.aws.errors import ApiError, invalid
from api.aws.parameters import acts_on
from api.core.calls import Handler
from api.core.quotas import share_refusal
from api.elbv2.actions import check_form
from api.elbv2.lookup import (
    Answer,
    Call,
    arn_of,
    balancer_of,
    change,
    check_name,
    group_of,
    new_id,
    not_served,
    paged,
    put,
)
from api.elbv2.tags import tags_of
from cluster import keys
from cluster.records import (
    TargetGroup,
    TargetType,
)
from cluster.records.balancing import (
    TCP_PROTOCOLS,
)
from cluster.targets import used_groups
from journal.offers import Delete, DeleteRange, Mutation, Put, prefix_range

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
    given = {field: call.get(name) for name, field in _CHECK.items() if call.get(name) is not None}
    member, matcher = _matcher_member(old), call.get("Matcher", {})
    if any(codes for name, codes in matcher.items() if name != member):
        raise invalid(f"Matcher: a target group with ProtocolVersion {old.protocol_version} takes {member}")
    new = replace(old, matcher=matcher.get(member, old.matcher), **given)
    check_form(new.health_check_protocol, "HTTP|HTTPS|TCP", "HealthCheckProtocol")
    if new.uses_http2 and new.health_check_protocol not in (new.protocol, "TCP"):
        raise not_served(
            f"An {new.health_check_protocol} check of {new.protocol_version} targets that use {new.protocol}"
        )
    check_form(new.health_check_path, r"/[!-~]*", "HealthCheckPath")
    check_form(new.health_check_port, r"traffic-port|[1-9][0-9]{0,4}", "HealthCheckPort")
    check_form(new.matcher, f"{_STATUSES[member]}(,{_STATUSES[member]}){{0,19}}", f"Matcher.{member}")
    if new.health_check_port.isdecimal() and int(new.health_check_port) > 65_535:
        raise invalid("HealthCheckPort must be traffic-port, or between 1 and 65535")
    if any(first > last for first, last in new.healthy_statuses):
        raise invalid(f"Matcher.{member}: a range of '{new.matcher}' ends before it begins")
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
    refused="TargetControlPort",
)
async def create_target_group(call: Call) -> Answer:
    served = {
        "TargetType": tuple(TargetType),
        "Protocol": ("HTTP", "HTTPS", *TCP_PROTOCOLS),
        "ProtocolVersion": ("HTTP1", "HTTP2", "GRPC"),
        "TargetControlPort": (),
    }
    for name, values in served.items():
        if call.get(name) not in (None, *values):
            raise not_served(f"{name} {str(call.get(name))[:60]}")
    if not call.get("Protocol") or not call.get("Port"):
        raise invalid("A target group needs a Protocol and a Port")
    new = TargetGroup(
        name=check_name(call.get("Name"), "Target group"),
        id=new_id(call),
        protocol=call.get("Protocol"),
        port=call.get("Port"),
        protocol_version=call.get("ProtocolVersion", "HTTP1"),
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
    new = _with_check(call, new)

    def decide() -> tuple[list[Put], TargetGroup]:
        if at := call.state.target_groups.get(new.name):
            old = at.record
            if replace(new, id=old.id, tags=old.tags, attributes=old.attributes) != old:
                raise ApiError(
                    "DuplicateTargetGroupName",
                    f"A target group named '{new.name}' exists, with other settings",
                )
            return [], old
        if len(call.state.target_groups) >= GROUPS_MAX:
            raise ApiError("TooManyTargetGroups", f"There can be at most {GROUPS_MAX} target groups")
        owner = call.api.teams.owner
        if why := share_refusal(
            owner(new.name), map(owner, call.state.target_groups), GROUPS_MAX, "target groups"
        ):
            raise ApiError("TooManyTargetGroups", why)
        return [put(new)], new

    return {"TargetGroups": [_shown(call, await change(call, decide), _balancers(call))]}


@acts_on(f"TargetGroupArn {_CHECK_PARAMETERS}")
async def modify_target_group(call: Call) -> Answer:
    def decide() -> tuple[list[Put], Answer]:
        new = _with_check(call, group_of(call, call.get("TargetGroupArn")))
        return [put(new)], {"TargetGroups": [_shown(call, new, _balancers(call))]}

    return await change(call, decide)


@acts_on("TargetGroupArn")
async def delete_target_group(call: Call) -> Answer:
    arn = call.get("TargetGroupArn")

    def decide() -> tuple[list[Mutation], Answer]:
        try:
            name = group_of(call, arn).name
        except ApiError as error:
            if error.code != "TargetGroupNotFound":
                raise
            return [], {}
        if name in used_groups(call.state):
            raise ApiError(
                "ResourceInUse", f"Target group '{arn}' is currently in use by a listener or a rule"
            )
        key = keys.target_group(name)
        return [Delete(key), DeleteRange(*prefix_range(key + b"/target/"))], {}

    return await change(call, decide)


@acts_on("LoadBalancerArn TargetGroupArns Names Marker PageSize")
async def describe_target_groups(call: Call) -> Answer:
    every, names, balancers = call.state.target_groups, call.get("Names", []), _balancers(call)
    if sum(bool(call.get(name)) for name in ("Names", "TargetGroupArns", "LoadBalancerArn")) > 1:
        raise invalid("Only one of Names, TargetGroupArns and LoadBalancerArn can be specified")
    if missing := [name for name in names if name not in every]:
        raise ApiError("TargetGroupNotFound", f"Target groups '[{', '.join(missing)[:300]}]' not found")
    names = names or [group_of(call, arn).name for arn in call.get("TargetGroupArns", [])] or every
    if call.get("LoadBalancerArn"):
        arn = arn_of(call, balancer_of(call, call.get("LoadBalancerArn")))
        names = [name for name in every if arn in balancers.get(name, ())]
    found = {name: every[name].record for name in names}
    return paged(call, "TargetGroups", found, lambda group: _shown(call, group, balancers))


def _balancers(call: Call) -> dict[str, set[str]]:
    """Return by group the ARNs of the load balancers that forward to it."""
    found: dict[str, set[str]] = {}
    for at in call.state.listeners.values():
        for name in at.record.groups:
            found.setdefault(name, set()).add(arn_of(call, call.state.balancers[at.record.balancer].record))
    return found


def _shown(call: Call, group: TargetGroup, balancers: Mapping[str, set[str]]) -> Answer:
    by_http = group.health_check_protocol != "TCP"
    return {
        **{name: getattr(group, field) for name, field in _CHECK.items()},
        "HealthCheckPath": group.health_check_path if by_http else None,
        "Matcher": {_matcher_member(group): group.matcher} if by_http else None,
        "TargetGroupArn": arn_of(call, group),
        "TargetGroupName": group.name,
        "Protocol": group.protocol,
        "ProtocolVersion": None if group.protocol in TCP_PROTOCOLS else group.protocol_version,
        "Port": group.port,
        "VpcId": group.vpc_id or None,
        "TargetType": str(group.target_type),
        "IpAddressType": group.ip_address_type,
        "LoadBalancerArns": sorted(balancers.get(group.name, ())),
    }


HANDLERS: Mapping[str, Handler[Arns]] = {
    "CreateTargetGroup": create_target_group,
    "DeleteTargetGroup": delete_target_group,
    "DescribeTargetGroups": describe_target_groups,
    "ModifyTargetGroup": modify_target_group,
}
