"""The calls about rules."""

from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Any

from cluster.records.events import DEFAULT_BUS, Rule, TargetPayer, bus_of
from cluster.syntax.cron_fields import ExpressionInvalid
from cluster.syntax.schedules import times
from cluster.update import SetAside
from synod.api.auth.policy.charging import check_restart
from synod.api.aws import tags
from synod.api.aws.errors import ApiError, invalid, translate
from synod.api.aws.parameters import acts_on
from synod.api.ecs.as_target import NO_ROLE
from synod.api.ecs.calls import Call
from synod.api.events import patterns, store
from synod.api.events.arns import cluster_of_target, rule_arn
from synod.api.events.regions import region_for


def pattern_of(call: Call) -> patterns.Pattern:
    error = partial(ApiError, "InvalidEventPatternException")
    with translate(patterns.PatternInvalid, error, "Event pattern is not valid. Reason: {}"):
        return patterns.read(call.get("EventPattern"))


@acts_on(
    "Name EventBusName EventPattern ScheduleExpression State Description Tags(Key Value)",
    ignored={"RoleArn": NO_ROLE},
)
async def put_rule(call: Call) -> Mapping[str, Any]:
    name, is_enabled = store.rule_name(call), call.get("State") != "DISABLED"
    pattern, schedule = call.get("EventPattern", ""), call.get("ScheduleExpression", "")
    if not pattern and not schedule:
        raise invalid("Parameter(s) EventPattern or ScheduleExpression must be specified.")
    if pattern:
        pattern_of(call)
    if schedule and bus_of(name) != DEFAULT_BUS:
        raise invalid("ScheduleExpression is supported only on the default event bus.")
    if schedule:
        with translate(ExpressionInvalid, invalid, "Parameter ScheduleExpression is not valid: {}"):
            if not times(schedule).after(datetime.fromtimestamp(call.now(), UTC)) and is_enabled:
                raise ExpressionInvalid(f"{schedule!r} is never due from now on")

    def put(old: Rule | None) -> Rule:
        new = replace(
            old or tags.tagged(Rule(name=name, created_at=call.now()), call.params, allow_reserved=True),
            pattern=pattern,
            schedule=schedule,
            enabled=is_enabled,
            description=call.get("Description", ""),
            role_arn=call.get("RoleArn", ""),
            clusters=None,
            region=region_for(pattern, call.arns.region, old.region if old else "", call.api.settings.region),
        )
        return store.confined(call, _may_fire(call, new))

    await store.change(call, put)
    return {"RuleArn": rule_arn(call.arns, name)}


@acts_on("Name EventBusName", ignored={"Force": "there are no managed rules"})
async def delete_rule(call: Call) -> None:
    def delete(old: Rule | None) -> None:
        if old and old.targets:
            raise invalid("Rule can't be deleted since it has targets.")

    try:
        await store.RULE_TABLE.get(call.api.journal, store.rule_name(call))
    except SetAside:
        await store.discard(call)
    else:
        await store.change(call, delete)


@acts_on("Name EventBusName", serves="DisableRule EnableRule")
async def switch_rule(call: Call) -> None:
    enabled = call.operation == "EnableRule"

    def switch(old: Rule | None) -> Rule:
        new = replace(store.existing(call, old), enabled=enabled)
        return _may_fire(call, new) if enabled else new

    await store.change(call, switch)


def _may_fire(call: Call, rule: Rule) -> Rule:
    """Return a rule, unless a tenant would decide when unconfined work starts. Raises ``ApiError``."""
    for name, target in rule.targets.items():
        payer = rule.payers.get(name, TargetPayer())
        for cluster in filter(None, (cluster_of_target(target["Arn"], payer), *payer.other_clusters)):
            check_restart(call.who, cluster, [payer], f"Target {name} of rule {rule.name}")
    return rule


@acts_on("Name EventBusName")
async def describe_rule(call: Call) -> Mapping[str, Any]:
    return _shown(call, await store.find(call))


@acts_on("NamePrefix EventBusName Limit NextToken")
async def list_rules(call: Call) -> Mapping[str, Any]:
    rules, more = call.paginate(await store.every(call), lambda rule: rule.name)
    return {"Rules": [_shown(call, rule) for rule in rules], **more}


def _shown(call: Call, rule: Rule) -> dict[str, Any]:
    return {
        "Name": store.short_name(rule.name),
        "Arn": rule_arn(call.arns, rule.name),
        "EventPattern": rule.pattern or None,
        "ScheduleExpression": rule.schedule or None,
        "State": "ENABLED" if rule.enabled else "DISABLED",
        "Description": rule.description or None,
        "RoleArn": rule.role_arn or None,
        "EventBusName": bus_of(rule.name),
        "CreatedBy": call.arns.account,
    }
