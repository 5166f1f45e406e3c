"""Scheduled actions."""

from collections.abc import Mapping
from dataclasses import replace
from math import inf
from typing import Any

from cluster.autoscaling.scaling import Scaled
from cluster.records.scaling import ACTIONS_MAX, Scaling, ScheduledAction
from cluster.syntax.cron_fields import ExpressionInvalid
from cluster.syntax.schedules import normalized, times
from cluster.syntax.time_zones import zone_of
from schedulers.scaling.timetable import next_at
from synod.api.autoscaling import lookup
from synod.api.autoscaling.lookup import TARGET, Call
from synod.api.aws.errors import invalid, translate
from synod.api.aws.parameters import acts_on


@acts_on(
    f"""{TARGET} ScheduledActionName Schedule Timezone StartTime EndTime
    ScalableTargetAction(MinCapacity MaxCapacity)"""
)
async def put_scheduled_action(call: Call) -> None:
    def put(old: Scaling) -> Scaling:
        new = _action(call, lookup.by_name(old.actions, call.get("ScheduledActionName")))
        return replace(old, actions=lookup.with_part(old.actions, new, ACTIONS_MAX, "scheduled actions"))

    await lookup.change(call, put)


def _action(call: Call, old: ScheduledAction | None) -> ScheduledAction:
    """What an update leaves out stays, except for the start and the end."""
    if old is None and not call.get("Schedule"):
        raise invalid("A new scheduled action needs a Schedule.")
    old = old or ScheduledAction(name=call.get("ScheduledActionName"), schedule="", created_at=call.now())
    bounds = call.get("ScalableTargetAction", {"MinCapacity": old.minimum, "MaxCapacity": old.maximum})
    new = replace(
        old,
        schedule=call.get("Schedule", old.schedule),
        timezone=call.get("Timezone", old.timezone),
        start_time=call.get("StartTime"),
        end_time=call.get("EndTime"),
        minimum=bounds.get("MinCapacity"),
        maximum=bounds.get("MaxCapacity"),
        changed_at=call.now(),
    )
    with translate(ExpressionInvalid, invalid, "Invalid schedule: {}."):
        times(normalized(new.schedule), zone_of(new.timezone or "UTC"))
    if new.start_time is not None and new.end_time is not None and new.end_time <= new.start_time:
        raise invalid("EndTime must be after StartTime.")
    if next_at(new, call.now(), zone_of) == inf:
        call.warnings["Schedule"] = "is never due again, so the action has no effect"
    return new


@acts_on(f"{TARGET} ScheduledActionName")
async def delete_scheduled_action(call: Call) -> None:
    name = call.get("ScheduledActionName")
    await lookup.change(
        call, lambda old: replace(old, actions=lookup.without_part(old.actions, name, "scheduled action"))
    )


@acts_on(f"{TARGET} ScheduledActionNames MaxResults NextToken")
async def describe_scheduled_actions(call: Call) -> Mapping[str, Any]:
    found, more = lookup.page_of(call, lambda scaling: scaling.actions, call.get("ScheduledActionNames", []))
    return {"ScheduledActions": [_shown(call, *pair) for pair in found], **more}


def _shown(call: Call, target: Scaled, action: ScheduledAction) -> dict[str, Any]:
    resource = f"resource/ecs/{lookup.resource_id(target)}:scheduledActionName/{action.name}"
    return {
        **lookup.identity(target),
        "ScheduledActionName": action.name,
        "ScheduledActionARN": call.arns.arn("autoscaling", f"scheduledAction:{target.scaling.id}:{resource}"),
        "Schedule": action.schedule,
        "Timezone": action.timezone or None,
        "StartTime": action.start_time,
        "EndTime": action.end_time,
        "ScalableTargetAction": {"MinCapacity": action.minimum, "MaxCapacity": action.maximum},
        "CreationTime": action.created_at,
    }
