"""Attributes, with ELBv2's defaults. docs/reference/load-balancers.md says which take effect."""

import re
from collections.abc import Mapping
from dataclasses import replace

from cluster.records import balancing
from cluster.records.protections import of_attribute
from synod.api.aws.errors import invalid
from synod.api.aws.parameters import acts_on
from synod.api.elbv2 import lookup
from synod.api.elbv2.actions import check_form
from synod.api.elbv2.lookup import Answer, Call, Decision, Resource

Table = Mapping[str, tuple[str, str | range]]
"""By key: the default, and the form of a value or the numbers that it may be."""

_OFF, _ON, _TEXT = ("false", "true|false"), ("true", "true|false"), ("", "[ -~]{0,1024}")
_ARNS = "LoadBalancerArn ListenerArn TargetGroupArn"
_WEEK = range(1, 604_801)


def _logs(*kinds: str) -> Table:
    parts = {"enabled": _OFF, "bucket": _TEXT, "prefix": _TEXT}
    return {f"{kind}_logs.s3.{part}": usual for kind in kinds for part, usual in parts.items()}


_BALANCER: Table = {
    "deletion_protection.enabled": _OFF,
    balancing.DENY_IPV6_ATTRIBUTE: _OFF,
    "zonal_shift.config.enabled": _OFF,
}
_APPLICATION: Table = {
    **_BALANCER,
    **_logs("access", "connection", "health_check"),
    balancing.IDLE_ATTRIBUTE: ("60", range(1, 4_001)),
    "client_keep_alive.seconds": ("3600", range(60, 604_801)),
    "load_balancing.cross_zone.enabled": _ON,
    "routing.http.desync_mitigation_mode": ("defensive", "monitor|defensive|strictest"),
    balancing.DROP_INVALID_ATTRIBUTE: _OFF,
    "routing.http.preserve_host_header.enabled": _OFF,
    "routing.http.x_amzn_tls_version_and_cipher_suite.enabled": _OFF,
    balancing.CLIENT_PORT_ATTRIBUTE: _OFF,
    balancing.FORWARDED_FOR_ATTRIBUTE: ("append", "append|preserve|remove"),
    "routing.http2.enabled": _ON,
    "waf.fail_open.enabled": _OFF,
}
_NETWORK: Table = {
    **_BALANCER,
    **_logs("access"),
    "dns_record.client_routing_policy": ("any_availability_zone", "[a-z_]{1,60}"),
    "load_balancing.cross_zone.enabled": _OFF,
    "secondary_ips.auto_assigned.per_subnet": ("0", range(8)),
}
_GROUP: Table = {
    balancing.DELAY_ATTRIBUTE: ("300", range(3_601)),
    "load_balancing.cross_zone.enabled": (
        "use_load_balancer_configuration",
        "true|false|use_load_balancer_configuration",
    ),
    "stickiness.enabled": _OFF,
    **{
        f"target_group_health.{what}.minimum_healthy_targets.{unit}": (usual, "off|[0-9]{1,5}")
        for what in ("dns_failover", "unhealthy_state_routing")
        for unit, usual in (("count", "1"), ("percentage", "off"))
    },
}
_HTTP_GROUP: Table = {
    **_GROUP,
    "load_balancing.algorithm.anomaly_mitigation": ("off", "on|off"),
    "load_balancing.algorithm.type": (
        "round_robin",
        "round_robin|least_outstanding_requests|weighted_random",
    ),
    "slow_start.duration_seconds": ("0", range(901)),
    balancing.APP_COOKIE_ATTRIBUTE: _TEXT,
    "stickiness.app_cookie.duration_seconds": ("86400", _WEEK),
    "stickiness.lb_cookie.duration_seconds": ("86400", _WEEK),
    "stickiness.type": ("lb_cookie", "lb_cookie|app_cookie"),
}
_TCP_GROUP: Table = {
    **_GROUP,
    "deregistration_delay.connection_termination.enabled": _OFF,
    "preserve_client_ip.enabled": _OFF,
    "proxy_protocol_v2.enabled": _OFF,
    "stickiness.type": ("source_ip", "source_ip"),
    balancing.TERMINATION_ATTRIBUTE: _ON,
    "target_health_state.unhealthy.draining_interval_seconds": ("0", range(360_001)),
}
_HTTP_LISTENER: Table = {balancing.SERVER_ATTRIBUTE: _ON, **dict.fromkeys(balancing.RESPONSE_HEADERS, _TEXT)}
_TCP_LISTENER: Table = {balancing.TCP_IDLE_ATTRIBUTE: ("350", range(60, 6_001))}


def _named(call: Call) -> tuple[Resource, Table]:
    if call.get("TargetGroupArn") is not None:
        group = lookup.group_of(call, call.get("TargetGroupArn"))
        return group, _TCP_GROUP if group.protocol in balancing.TCP_PROTOCOLS else _HTTP_GROUP
    if call.get("ListenerArn") is not None:
        listener = lookup.listener_of(call, call.get("ListenerArn"))
        return listener, _TCP_LISTENER if listener.protocol in balancing.TCP_PROTOCOLS else _HTTP_LISTENER
    balancer = lookup.balancer_of(call, call.get("LoadBalancerArn"))
    return balancer, _NETWORK if balancer.type == "network" else _APPLICATION


def _shown(record: Resource, table: Table) -> Answer:
    return {"Attributes": [{"Key": key, "Value": record.attributes.get(key, table[key][0])} for key in table]}


@acts_on(
    _ARNS, serves="DescribeLoadBalancerAttributes DescribeListenerAttributes DescribeTargetGroupAttributes"
)
async def describe_attributes(call: Call) -> Answer:
    return _shown(*_named(call))


@acts_on(
    f"{_ARNS} Attributes(Key Value)",
    serves="ModifyLoadBalancerAttributes ModifyListenerAttributes ModifyTargetGroupAttributes",
)
@lookup.changes
def modify_attributes(call: Call) -> Decision:
    given = {each.get("Key", ""): each.get("Value", "") for each in call.get("Attributes")}
    record, table = _named(call)
    for key, value in given.items():
        if key not in table:
            raise invalid(f"Attribute key '{key}' is not recognized")
        form = table[key][1]
        if isinstance(form, str):
            check_form(value, form, key)
        elif not re.fullmatch(r"[0-9]{1,9}", value) or int(value) not in form:
            raise invalid(f"{key} must be between {form[0]} and {form[-1]}")
        if protection := of_attribute(key, value):
            call.unenforced(protection, f"{key}={value}", is_stored=record.attributes.get(key) == value)
    new = replace(record, attributes={**record.attributes, **given})
    if (
        new.attributes.get("stickiness.type") == "app_cookie"
        and new.attributes.get("stickiness.enabled") == "true"
    ):
        check_form(
            new.attributes.get(balancing.APP_COOKIE_ATTRIBUTE, ""),
            balancing.COOKIE_NAME,
            balancing.APP_COOKIE_ATTRIBUTE,
        )
    return [lookup.put(new)], _shown(new, table)
