"""Listener rules. They are stored in their listener's record, so priorities are swapped atomically."""

from dataclasses import replace

from cluster.records import Listener, Rule
from synod.api.aws.errors import invalid
from synod.api.aws.parameters import acts_on
from synod.api.elbv2 import lookup
from synod.api.elbv2.actions import (
    ACTION,
    REFUSED_ACTION,
    actions_of,
    conditions_of,
    shown_action,
    shown_condition,
)
from synod.api.elbv2.listeners import RULES_MAX, checked
from synod.api.elbv2.lookup import Answer, Call, Decision
from synod.api.elbv2.tags import tags_of

_rule_parameters = acts_on(
    f"""ListenerArn RuleArn Priority Tags(Key Value) Actions({ACTION})
    Conditions(Field Values HostHeaderConfig.Values PathPatternConfig.Values SourceIpConfig.Values
        HttpHeaderConfig(HttpHeaderName Values) QueryStringConfig.Values(Key Value)
        HttpRequestMethodConfig.Values)""",
    ignored={
        "ResetTransforms": "rules have no transforms",
        "Conditions.SourceIpConfig.IpAddressType": "it is for network load balancers, which have no rules",
    },
    refused=f"""Transforms Actions({REFUSED_ACTION}) Conditions(RegexValues
        HostHeaderConfig.RegexValues PathPatternConfig.RegexValues HttpHeaderConfig.RegexValues)""",
)


def _write(call: Call, listener: Listener, rule: Rule) -> Decision:
    if call.get("Transforms"):
        raise lookup.not_served("Transforms")
    if call.get("Conditions") or not rule.conditions:
        rule = replace(rule, conditions=conditions_of(call.get("Conditions", [])))
    if call.get("Actions") or not rule.actions:
        rule = replace(rule, actions=actions_of(call, call.get("Actions", [])))
    write = checked(call.state, lookup.with_rule(listener, rule.id, rule))
    return [write], {"Rules": [_shown(call, listener, rule)]}


@_rule_parameters
@lookup.changes
def create_rule(call: Call) -> Decision:
    rule = Rule(id=lookup.new_id(call), priority=call.get("Priority"), tags=tags_of(call))
    return _write(call, lookup.listener_of(call, call.get("ListenerArn")), rule)


@_rule_parameters
@lookup.changes
def modify_rule(call: Call) -> Decision:
    listener, rule = lookup.rule_of(call, call.get("RuleArn"))
    return _write(call, lookup.with_rule(listener, rule.id, None), rule)


@acts_on("RuleArn")
@lookup.changes
def delete_rule(call: Call) -> Decision:
    listener, rule = lookup.rule_of(call, call.get("RuleArn"))
    return [lookup.put(lookup.with_rule(listener, rule.id, None))], {}


@acts_on("RulePriorities(RuleArn Priority)")
@lookup.changes
def set_rule_priorities(call: Call) -> Decision:
    changed: dict[str, Listener] = {}
    shown = []
    for pair in call.limited("RulePriorities", RULES_MAX):
        listener, rule = lookup.rule_of(call, pair.get("RuleArn", ""))
        rule = replace(rule, priority=pair.get("Priority", rule.priority))
        changed[listener.id] = lookup.with_rule(changed.get(listener.id, listener), rule.id, rule)
        shown.append(_shown(call, listener, rule))
    return [checked(call.state, listener) for listener in changed.values()], {"Rules": shown}


@acts_on("ListenerArn RuleArns Marker PageSize")
async def describe_rules(call: Call) -> Answer:
    if bool(call.get("ListenerArn")) == bool(call.get("RuleArns")):
        raise invalid("You must specify either listener rule ARNs or a listener ARN")
    found = [lookup.rule_of(call, arn) for arn in call.limited("RuleArns", RULES_MAX, least=0)]
    if not found:
        listener = lookup.listener_of(call, call.get("ListenerArn"))
        found = [(listener, rule) for rule in (*listener.rules, lookup.default_rule(listener))]
    in_order = {f"{rule.priority or 99_999:05}{rule.id}": (listener, rule) for listener, rule in found}
    return lookup.paged(call, "Rules", in_order, lambda pair: _shown(call, *pair))


def _shown(call: Call, listener: Listener, rule: Rule) -> Answer:
    return {
        "RuleArn": lookup.rule_arn(call, listener, rule),
        "Priority": str(rule.priority or "default"),
        "Conditions": [shown_condition(condition) for condition in rule.conditions],
        "Actions": [shown_action(call, action) for action in rule.actions],
        "IsDefault": not rule.priority,
    }
