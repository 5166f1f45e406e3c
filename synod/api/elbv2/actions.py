"""Actions and conditions of listeners and rules. Validation accepts only what HAProxy accepts."""

import re
from collections.abc import Sequence
from ipaddress import ip_network
from typing import Any

from cluster.records import Action, Condition, ForwardTo
from cluster.records.balancing import REDIRECT_DEFAULTS
from synod.api.aws.errors import ApiError, invalid
from synod.api.elbv2.lookup import Answer, Call, arn_of, group_of, not_served

GROUPS_MAX = 5
VALUES_MAX = 5
"""In all conditions of a rule."""
WEIGHT_MAX = 999

ACTION = """
    Type Order TargetGroupArn ForwardConfig.TargetGroups(TargetGroupArn Weight)
    RedirectConfig(Protocol Port Host Path Query StatusCode)
    FixedResponseConfig(MessageBody StatusCode ContentType)
"""
REFUSED_ACTION = """
    AuthenticateOidcConfig AuthenticateCognitoConfig JwtValidationConfig
    ForwardConfig.TargetGroupStickinessConfig
"""

_CONDITIONS = {
    "host-header": ("HostHeaderConfig", r"[A-Za-z0-9_.*?-]{1,128}"),
    "path-pattern": ("PathPatternConfig", r"[!-~]{1,128}"),
    "http-header": ("HttpHeaderConfig", r"[ -~]{1,128}"),
    "query-string": ("QueryStringConfig", r"[ -~]{2,257}"),
    "http-request-method": ("HttpRequestMethodConfig", r"[A-Z][A-Z_-]{0,39}"),
    "source-ip": ("SourceIpConfig", r"[0-9A-Fa-f:.]+/[0-9]{1,3}"),
}
"""By field: the member that has its values, and their form."""
_CONFIGS = {"redirect": "RedirectConfig", "fixed-response": "FixedResponseConfig"}
_STICKINESS = "TargetGroupStickinessConfig"
_FORMS = {
    "redirect": {
        "Protocol": r"HTTPS?|#\{protocol\}",
        "Port": r"[1-9][0-9]{0,4}|#\{port\}",
        "Host": r"([A-Za-z0-9_.-]|#\{host\})+",
        "Path": r"/[!-~]*",
        "Query": r"[!-~]*",
    },
    "fixed-response": {
        "StatusCode": r"[245][0-9]{2}",
        "ContentType": r"text/(plain|css|html)|application/(javascript|json)",
        "MessageBody": r"[^\x00-\x08\x0b\x0c\x0e-\x1f]*",
    },
}


def check_form(text: str, form: str, where: str, in_words: str = "") -> None:
    if not re.fullmatch(form, text):
        why = f"is not {in_words}" if in_words else f"does not match {form}"
        raise invalid(f"{where}: {text[:60]!r} {why}")


def actions_of(call: Call, given: Sequence[Answer]) -> tuple[Action, ...]:
    for action in given:
        if action["Type"] not in ("forward", *_CONFIGS):
            raise ApiError("InvalidLoadBalancerAction", f"The action {action['Type']} is not supported here")
    if len(given) != 1:
        raise invalid("Exactly one action is needed: forward, redirect or fixed-response")
    kind, order = given[0]["Type"], given[0].get("Order")
    if kind == "forward":
        stickiness = given[0].get("ForwardConfig", {}).get(_STICKINESS, {})
        kept = {_STICKINESS: {**stickiness, "Enabled": False}} if stickiness.get("DurationSeconds") else {}
        return (Action(order=order, forward=_forward(call, given[0]), config=kept),)
    config = given[0].get(_CONFIGS[kind])
    if not config:
        raise invalid(f"An action of type {kind} needs {_CONFIGS[kind]}")
    for name in sorted(_FORMS[kind].keys() & config.keys()):
        check_form(config[name], _FORMS[kind][name], f"{_CONFIGS[kind]}.{name}")
    if kind == "redirect":
        config = REDIRECT_DEFAULTS | config
        if config["Port"].isdecimal() and int(config["Port"]) > 65_535:
            raise invalid("RedirectConfig.Port must be #{port}, or between 1 and 65535")
        if all(config[name] == REDIRECT_DEFAULTS[name] for name in ("Protocol", "Host", "Port", "Path")):
            raise ApiError(
                "InvalidLoadBalancerAction", "A redirect must change the protocol, host, port or path"
            )
    elif config["StatusCode"] == "204" and config.get("MessageBody"):
        raise invalid("FixedResponseConfig: a response of status 204 has no MessageBody")
    return (Action(type=kind, order=order, config=config),)


def _forward(call: Call, action: Answer) -> tuple[ForwardTo, ...]:
    config, only = action.get("ForwardConfig", {}), action.get("TargetGroupArn")
    given = config.get("TargetGroups") or ([{"TargetGroupArn": only}] if only else [])
    if not 1 <= len(given) <= GROUPS_MAX:
        raise invalid(f"A forward action needs 1 to {GROUPS_MAX} target groups")
    if only and [each.get("TargetGroupArn") for each in given] != [only]:
        raise invalid("TargetGroupArn and ForwardConfig must name the same single target group")
    if config.get(_STICKINESS, {}).get("Enabled"):
        raise not_served("Stickiness between target groups")
    if not all(0 <= each.get("Weight", 1) <= WEIGHT_MAX for each in given):
        raise invalid(f"A target group's Weight must be between 0 and {WEIGHT_MAX}")
    return tuple(
        ForwardTo(group=group_of(call, each.get("TargetGroupArn", "")).name, weight=each.get("Weight", 1))
        for each in given
    )


def shown_action(call: Call, action: Action) -> Answer:
    shown = {"Type": action.type, "Order": action.order}
    if action.type in _CONFIGS:
        return {**shown, _CONFIGS[action.type]: dict(action.config)}
    groups = [
        {"TargetGroupArn": arn_of(call, at.record), "Weight": each.weight}
        for each in action.forward
        if (at := call.state.target_groups.get(each.group))
    ]
    return {
        **shown,
        "TargetGroupArn": groups[0]["TargetGroupArn"] if len(groups) == 1 else None,
        "ForwardConfig": {"TargetGroups": groups, _STICKINESS: {"Enabled": False}, **action.config},
    }


def conditions_of(given: Sequence[Answer]) -> tuple[Condition, ...]:
    found = tuple(map(_condition, given))
    if not 1 <= sum(len(condition.values) for condition in found) <= VALUES_MAX:
        raise invalid(f"A rule needs 1 to {VALUES_MAX} condition values")
    single = [each.field for each in found if each.field not in ("http-header", "query-string")]
    if len(set(single)) < len(single):
        raise invalid("Only http-header and query-string conditions can appear more than once in a rule")
    return found


def _condition(given: Answer) -> Condition:
    field = given.get("Field", "")
    if field not in _CONDITIONS:
        raise invalid(f"Condition field {field!r} must be one of {', '.join(_CONDITIONS)}")
    member, form = _CONDITIONS[field]
    config = given.get(member, {})
    if given.get("RegexValues") or config.get("RegexValues"):
        raise not_served("RegexValues")
    values = config.get("Values") or given.get("Values")
    if field == "query-string":
        values = [f"{pair.get('Key', '')}={pair.get('Value', '')}" for pair in config.get("Values", [])]
    if not values:
        raise invalid(f"A {field} condition needs {member}.Values")
    for value in values:
        check_form(value, form, f"{member}.Values")
        if field == "source-ip":
            try:
                ip_network(value, strict=False)
            except ValueError:
                raise invalid(f"{member}.Values: {value[:60]!r} is not a CIDR block") from None
    name = config.get("HttpHeaderName", "")
    if field == "http-header":
        check_form(name, r"[A-Za-z0-9_.-]{1,40}", f"{member}.HttpHeaderName")
    return Condition(field=field, values=tuple(values), name=name)


def shown_condition(condition: Condition) -> Answer:
    values: list[Any] = list(condition.values)
    if condition.field == "query-string":
        values = [
            {"Key": key or None, "Value": value} for key, _, value in (each.partition("=") for each in values)
        ]
    return {
        "Field": condition.field,
        "Values": values if condition.field in ("host-header", "path-pattern") else None,
        _CONDITIONS[condition.field][0]: {"Values": values, "HttpHeaderName": condition.name or None},
    }
