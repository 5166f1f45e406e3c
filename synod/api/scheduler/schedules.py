"""Schedules: written here, run by ``schedulers.schedule``."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster import keys, offers
from cluster.records.schedules import SCHEDULES_MAX, STARTING_DEADLINE_S, Origin, Schedule
from cluster.state import ClusterState, ScheduleView
from cluster.syntax.cron_fields import ExpressionInvalid
from cluster.syntax.schedules import normalized
from cluster.syntax.time_zones import zone_of
from journal.offers import Offer
from journal.types import Revision
from schedulers.schedule.decide import check_due
from synod.api.aws.arns import Arns
from synod.api.aws.errors import invalid, translate
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ecs.as_target import ECS_PARAMETERS, ECS_PARAMETERS_STORED, NO_ROLE, run_of
from synod.api.events.arns import Sink, bus_in, sink_of
from synod.api.events.targets import foreign_member
from synod.api.scheduler import buses, groups, queues, tokens
from synod.api.scheduler.groups import DEFAULT, Group, conflict, not_found, too_many

INPUT_CHARACTERS_MAX = 8_192
"""As ECS limits overrides."""


_writes_schedule = acts_on(
    f"""Name GroupName ClientToken ScheduleExpression ScheduleExpressionTimezone StartDate EndDate Description
    State ActionAfterCompletion FlexibleTimeWindow(Mode MaximumWindowInMinutes) Target(
        Arn Input DeadLetterConfig.Arn RetryPolicy.MaximumEventAgeInSeconds SqsParameters.MessageGroupId
        EcsParameters({ECS_PARAMETERS} Tags) EventBridgeParameters(DetailType Source)
    )""",
    stored=f"Target(RetryPolicy.MaximumRetryAttempts EcsParameters({ECS_PARAMETERS_STORED}))",
    ignored={"Target.RoleArn": NO_ROLE},
    refused="""KmsKeyArn Target(
        EventBridgePutEventsV2Parameters EventBridgePutRawEventsParameters
        KinesisParameters SageMakerPipelineParameters
    )""",
)


def name_of(call: Call[Arns]) -> tuple[str, str]:
    """Return the group and the name of the call's schedule."""
    return call.get("GroupName", DEFAULT), call.get("Name")


def arn_of(call: Call[Arns], group: str, name: str) -> str:
    return call.arns.arn("scheduler", f"schedule/{group}/{name}")


def target_of(call: Call[Arns]) -> Mapping[str, Any]:
    """Return the call's target, with the context attributes filled in that are the same for every run."""
    text = call.get("Target").get("Input") or ""
    if len(text) > INPUT_CHARACTERS_MAX:
        raise invalid(f"Target.Input can have at most {INPUT_CHARACTERS_MAX} characters, not {len(text)}.")
    text = text.replace("<aws.scheduler.schedule-arn>", arn_of(call, *name_of(call)))
    return {**call.get("Target"), "Input": text.replace("<aws.scheduler.attempt-number>", "1")}


@_writes_schedule
async def create_schedule(call: Call[Arns]) -> Mapping[str, Any]:
    async def decide(_: ClusterState) -> tuple[Offer | None, None]:
        group, found = await groups.read(call, name_of(call)[0]), _find(call)
        if found is None:
            return _added(call, group, *_wanted(call, None)), None
        if found[0].token != call.get("ClientToken"):
            raise conflict(f"Schedule {call.get('Name')}")
        return None, None

    await queues.require(call)
    await buses.require(call)
    await call.change(decide)
    return {"ScheduleArn": arn_of(call, *name_of(call))}


@_writes_schedule
async def update_schedule(call: Call[Arns]) -> Mapping[str, Any]:
    """Replace a schedule: what is left out gets its default."""

    async def decide() -> Offer:
        group = await groups.read(call, name_of(call)[0])
        _, view = _require(call)
        assert view.desired is not None
        cluster, schedule = _wanted(call, view.schedule)
        if cluster == view.cluster:
            return offers.put_schedule(cluster, view.name, schedule, view.desired.revision)
        through = view.progress.record.through if view.progress else 0.0
        moved = replace(schedule, changed_at=max(schedule.changed_at, through))
        return offers.together(_added(call, group, cluster, moved), offers.delete_schedule(view))

    await queues.require(call)
    await buses.require(call)
    await tokens.once(call, decide)
    return {"ScheduleArn": arn_of(call, *name_of(call))}


@acts_on("Name GroupName ClientToken")
async def delete_schedule(call: Call[Arns]) -> None:
    async def decide() -> Offer:
        return offers.delete_schedule(_require(call)[1])

    await tokens.once(call, decide)


@acts_on("Name GroupName")
async def get_schedule(call: Call[Arns]) -> Mapping[str, Any]:
    return _shown(call, *_require(call))


@acts_on("GroupName NamePrefix State MaxResults NextToken")
async def list_schedules(call: Call[Arns]) -> Mapping[str, Any]:
    if call.get("GroupName"):
        await groups.read(call, call.get("GroupName"))
    found = {
        f"{origin.group}/{origin.name}": (origin, view)
        for origin, view in groups.members(call.state, call.get("GroupName"))
        if origin.name.startswith(call.get("NamePrefix", "")) and call.get("State") in (None, _state(view))
    }
    names, more = call.paginate(found)
    return {"Schedules": [_shown(call, *found[name]) for name in names], **more}


def _stored_name(call: Call[Arns]) -> str:
    """Return the schedule's name in its cluster, where names have neither groups nor dots."""
    group, name = name_of(call)
    if group == DEFAULT and "." not in name:
        return name
    return f"{group}-{name}-{keys.uuid_of(f'{group}/{name}')[:8]}".replace(".", "_")


def _find(call: Call[Arns]) -> tuple[Origin, ScheduleView] | None:
    stored = _stored_name(call)
    for cluster in call.state.cluster_names():
        view = call.state.schedule(cluster, stored)
        if view and (origin := view.schedule.origin) and (origin.group, origin.name) == name_of(call):
            return origin, view
    return None


def _require(call: Call[Arns]) -> tuple[Origin, ScheduleView]:
    found = _find(call)
    if found is None:
        raise not_found(f"Schedule {call.get('Name')}")
    return found


def _added(call: Call[Arns], group: Group, cluster: str, schedule: Schedule) -> Offer:
    name = _stored_name(call)
    if call.state.schedule(cluster, name):
        raise conflict(f"Schedule {name} of cluster {cluster}, created by `synod cron` or a rule,")
    if call.state.schedule_count(cluster) >= SCHEDULES_MAX:
        raise too_many(f"There can be at most {SCHEDULES_MAX} schedules in a cluster.")
    return offers.together(offers.put_schedule(cluster, name, schedule, Revision(0)), group.touch())


def _wanted(call: Call[Arns], before: Schedule | None) -> tuple[str, Schedule]:
    """Return the cluster and the record that the call asks for. Raises ``ApiError``."""
    _refuse_unsupported(call)
    (group, name), target, now = name_of(call), call.get("Target"), call.now()
    filled, started_by = target_of(call), f"schedule/{_stored_name(call)}"
    message, event = queues.message_of(filled), buses.event_of(call, filled, arn_of(call, group, name))
    earlier = before.run.membership if before and before.run else None
    network = before.run.network_configuration if before and before.run else None
    cluster, run = (
        (keys.DEFAULT_CLUSTER, None)
        if message or event
        else run_of(call, filled, started_by, earlier=earlier, stored_network=network)
    )
    expression = call.get("ScheduleExpression")
    dates = call.given("StartDate", "EndDate")
    heeded = {} if expression.startswith("at(") else dates
    asked = call.given("Target", "FlexibleTimeWindow", "ScheduleExpression", *dates)
    token = before.origin.token if before and before.origin else call.get("ClientToken", "")
    schedule = Schedule(
        expression=normalized(expression),
        timezone=call.get("ScheduleExpressionTimezone", "UTC"),
        run=run,
        message=message,
        event=event,
        dead_letter=queues.dead_letter_of(filled, arn_of(call, group, name)),
        starting_deadline=(target.get("RetryPolicy") or {}).get("MaximumEventAgeInSeconds")
        or STARTING_DEADLINE_S,
        start_date=heeded.get("StartDate"),
        end_date=heeded.get("EndDate"),
        enabled=call.get("State") != "DISABLED",
        delete_after=call.get("ActionAfterCompletion") == "DELETE",
        description=call.get("Description", ""),
        created_at=now,
        changed_at=now,
        origin=Origin(group=group, name=name, token=token, asked=asked, modified_at=now),
    ).following(before)
    with translate(ExpressionInvalid, invalid, "Invalid schedule: {}."):
        check_due(schedule, zone_of)
    return cluster, schedule


def _refuse_unsupported(call: Call[Arns]) -> None:
    target, window = call.get("Target"), call.get("FlexibleTimeWindow")
    own = buses.PARAMETERS if bus_in(target["Arn"]) else ""
    if not own and sink_of(target["Arn"])[0] not in (Sink.TASK, Sink.QUEUE):
        others = "For a webhook, a job template or a Batch job queue (batch:submitJob), use a scheduled rule"
        raise invalid(f"Target.Arn must name a cluster, an SQS queue or an event bus. {others} (PutRule).")
    if name := foreign_member({name: value for name, value in target.items() if value and name != own}):
        raise invalid(f"Target.{name} is not supported for this target.")
    if call.get("KmsKeyArn"):
        raise invalid("KmsKeyArn is not supported.")
    if (window["Mode"] == "FLEXIBLE") is (window.get("MaximumWindowInMinutes") is None):
        raise invalid("MaximumWindowInMinutes is required in Mode FLEXIBLE, and not allowed in Mode OFF.")


def _state(view: ScheduleView) -> str:
    return "ENABLED" if view.schedule.enabled else "DISABLED"


def _shown(call: Call[Arns], origin: Origin, view: ScheduleView) -> Mapping[str, Any]:
    schedule, sent = view.schedule, origin.asked.get("ScheduleExpression", "")
    return {
        **origin.asked,
        "Arn": arn_of(call, origin.group, origin.name),
        "GroupName": origin.group,
        "Name": origin.name,
        "ScheduleExpression": sent if normalized(sent) == schedule.expression else schedule.expression,
        "ScheduleExpressionTimezone": schedule.timezone,
        "Description": schedule.description or None,
        "State": _state(view),
        "ActionAfterCompletion": "DELETE" if schedule.delete_after else "NONE",
        "CreationDate": schedule.created_at,
        "LastModificationDate": origin.modified_at,
    }
