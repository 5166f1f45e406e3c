"""EventBridge Scheduler, for clusters, queues and event buses. Its schedules are those of ``synod cron``."""

from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase

from synod.api.auth.policy.builtin import Json, Permissions, allow, named_after
from synod.api.auth.policy.needs import Need
from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Call, Service
from synod.api.ecs.as_target import needs_of
from synod.api.events.arns import bus_arn, bus_in
from synod.api.scheduler import groups, queues, schedules

HANDLERS = handlers_in(groups, schedules)


def _needs(call: Call[Arns]) -> Iterator[Need]:
    """Need the action on what the call names; and of a target, what it takes to do the same oneself."""
    action = f"scheduler:{call.operation}"
    if call.operation.startswith("ListSchedule"):
        yield Need(action)
    elif not call.operation.endswith("Schedule"):
        yield Need(action, groups.arn_of(call, groups.name_of(call)))
    else:
        yield Need(action, schedules.arn_of(call, *schedules.name_of(call)))
    if call.get("Target", {}).get("EcsParameters"):
        yield from needs_of(call, schedules.target_of(call))
    if bus := bus_in(call.get("Target", {}).get("Arn", "")):
        yield Need("events:PutEvents", bus_arn(call.arns, bus))
    for name in queues.named_by(call.get("Target", {})):
        yield Need("sqs:SendMessage", call.arns.arn("sqs", name))


def _team(cluster: str, _others: Sequence[str]) -> Iterator[Json]:
    """A schedule is a team's by its name or its group's. The group ``default`` is nobody's."""
    of_groups = () if fnmatchcase("default", cluster) else ("schedule/", "schedule-group/")
    yield allow(["scheduler:*"], *named_after(cluster, "scheduler", ("schedule/default/", *of_groups)))


PERMISSIONS = Permissions(
    read=("scheduler:Get*", "scheduler:List*"), shared=["scheduler:ListSchedule*"], team=_team
)

SERVICE = Service(
    name="scheduler",
    version="2021-06-30",
    handlers=HANDLERS,
    arns=Arns,
    permissions=PERMISSIONS,
    rights=dict.fromkeys(HANDLERS, _needs),
    errors={errors.SERVER: "InternalServerException"},
)
