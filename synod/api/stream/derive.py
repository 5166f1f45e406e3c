"""From a commit to its events: ``fold(state, commit, arns)``. PURE.

The events depend on nothing but the commit and the state before it, so a reader that starts at any revision
gets what a reader gets that was always there. A task or an instance has an event exactly when a commit
becomes its ``version``, and the detail comes from the function that answers DescribeTasks.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Any, NamedTuple

from cluster import keys
from cluster.alarms.alarms import AnyView, find_any
from cluster.keys import Kind, NameInvalid, Parsed
from cluster.pools.provisioning import any_task
from cluster.records import DeploymentRollout, Rollout, RolloutState
from cluster.records.events import DEFAULT_BUS, PUBLISHED, PUBLISHED_TO, Published, readable
from cluster.state import ClusterState, ServiceView
from journal.commits import Commit
from journal.util.lazy import dataclass
from schedulers.service.rollout import ALARMED_BACK, BACK, STARTED
from synod.api.aws.model import load
from synod.api.aws.shapes import answer
from synod.api.batch.arns import BatchArns
from synod.api.batch.find import job_in
from synod.api.ecs import present
from synod.api.ecs.arns import EcsArns
from synod.api.stream import alarms, batch, jobs, pools
from synod.api.stream.actions import action
from synod.api.stream.event import LAST, Event, Position, Type, iso

SCHEDULED_SOURCE = "aws.events"
_VERSIONS = {"ecs": "2014-11-13", "batch": "2016-08-10"}
DETAIL_TYPES = {
    Type.TASK: "ECS Task State Change",
    Type.INSTANCE: "ECS Container Instance State Change",
    Type.SERVICE: "ECS Service Action",
    Type.DEPLOYMENT: "ECS Deployment State Change",
    Type.JOB: "Job State Change",
    Type.STEP: "Job Step State Change",
    Type.BATCH: "Batch Job State Change",
    Type.ALARM: "CloudWatch Alarm State Change",
    Type.POOL: "Pool Scaling Decision",
}


@dataclass(frozen=True, slots=True)
class Describing:
    """Takes the place of a call in ``synod.api.ecs.present``."""

    state: ClusterState
    arns: EcsArns

    def includes(self, what: str) -> bool:
        return True


class _Draft(NamedTuple):
    """An event before it has a position."""

    type: Type
    resources: Sequence[str]
    detail: str
    cluster: str = ""
    service: str = ""
    own: dict[str, str] | None = None
    """Members of the envelope that its publisher chose."""
    team: str = ""
    bus: str = DEFAULT_BUS


def fold(state: ClusterState, commit: Commit, arns: EcsArns) -> list[Event]:
    """Apply a commit to the state, and return its events in order."""
    changed = [parsed for change in commit.changes if (parsed := keys.parse(change.key))]
    services = sorted({(one.cluster, one.service) for one in changed if one.kind is Kind.ROLLOUT})
    before = [state.service(*name) for name in services]
    jobs_before = jobs.before(state, changed)
    batch_before = batch.before(state, changed)
    alarms_before = alarms.before(state, changed)
    pools_before = pools.before(state, changed)
    state.apply(commit)
    call = Describing(state, arns)
    updated_at = iso(commit.time_ms / 1000)
    # Events are numbered in this order, and stored positions name them by number: add new kinds last.
    drafts = [*_tasks(call, changed, updated_at), *_instances(call, changed, updated_at)]
    for name, old in zip(services, before, strict=True):
        if view := state.service(*name):
            drafts += _of_service(state, arns, view, old.rollout if old else Rollout())
    drafts += _published(commit)
    drafts += _jobs(call, jobs_before)
    drafts += _batch_jobs(call, batch_before)
    drafts += _alarms(call, alarms_before)
    drafts += _pools(call, pools_before)
    return [
        _event(draft, Position(commit.revision, LAST if number == len(drafts) else number), commit, arns)
        for number, draft in enumerate(drafts, 1)
    ]


def _event(draft: _Draft, position: Position, commit: Commit, arns: EcsArns) -> Event:
    envelope = {
        "version": "0",
        "id": keys.uuid_of(f"{commit.client.hex()} {commit.time_ms} {position}"),
        "detail-type": DETAIL_TYPES.get(draft.type),
        "source": "aws.ecs",
        "account": arns.account,
        "time": iso(commit.time_ms / 1000, "seconds"),
        "region": arns.region,
        "resources": draft.resources,
        "position": str(position),
        **({} if draft.bus == DEFAULT_BUS else {"event-bus-name": draft.bus}),
        **(draft.own or {}),
    }
    return Event(
        position=position,
        type=draft.type,
        time_ms=commit.time_ms,
        cluster=draft.cluster,
        service=draft.service,
        team=draft.team,
        bus=draft.bus,
        resource=draft.resources[0] if draft.resources else "",
        json=f'{_json(envelope)[:-1]},"detail":{draft.detail}}}'.encode(),
    )


def _tasks(call: Describing, changed: Sequence[Parsed], updated_at: str) -> Iterator[_Draft]:
    state = call.state
    names = {(one.cluster, one.task) for one in changed if one.kind in (Kind.TASK, Kind.STATUS)}
    names.update((one.cluster, one.name) for one in changed if one.kind is Kind.QUEUE)
    for one in changed:
        if one.kind in (Kind.ALIVE, Kind.AWAY):
            names.update((one.cluster, view.id) for view in state.tasks(one.cluster, instance=one.instance))
    for cluster, task in sorted(names):
        view = any_task(state, cluster, task)
        if view and view.desired and view.task.claim_of and view.status is None:
            continue  # it may be handed back, and be placed anew under the same name
        if view and present.task_version(view, state.instance(cluster, view.instance)) == state.revision:
            try:
                shown = present.task(call, view, with_tags=True)
            except NameInvalid:
                continue  # it names no definition: like any broken record, it must not stop every reader
            detail = _detail(_shape("DescribeTasks", "tasks"), shown, updatedAt=updated_at)
            yield _Draft(
                Type.TASK, [shown["taskArn"]], detail, cluster, view.task.service, team=view.task.team
            )


def _instances(call: Describing, changed: Sequence[Parsed], updated_at: str) -> Iterator[_Draft]:
    for cluster, instance in sorted({(one.cluster, one.instance) for one in changed if one.instance}):
        view = call.state.instance(cluster, instance)
        if view and present.instance_version(view) == call.state.revision:
            shown = present.instance(call, view, with_tags=True)
            shape = _shape("DescribeContainerInstances", "containerInstances")
            detail = _detail(shape, shown, clusterArn=call.arns.cluster(cluster), updatedAt=updated_at)
            yield _Draft(Type.INSTANCE, [shown["containerInstanceArn"]], detail, cluster)


def _of_service(state: ClusterState, arns: EcsArns, view: ServiceView, before: Rollout) -> Iterator[_Draft]:
    def draft(kind: Type, detail: Mapping[str, object]) -> _Draft:
        whole = _json({**detail, "clusterArn": arns.cluster(view.cluster)})
        arn = arns.service(view.cluster, view.name)
        return _Draft(kind, [arn], whole, view.cluster, view.name, team=view.service.team)

    for now in reversed(view.rollout.deployments):  # the primary last: a failure comes before its rollback
        was = before.deployment(now.id)
        if was is None:
            begun = _deployment(now, RolloutState.IN_PROGRESS, STARTED.format(id=now.id))
            yield draft(Type.DEPLOYMENT, begun)
        # A rollback to a deployment that never completed changes only its reason.
        is_rollback = (
            was is not None
            and now.rollout_state_reason != was.rollout_state_reason
            and now.rollout_state_reason in (BACK.format(id=now.id), ALARMED_BACK.format(id=now.id))
        )
        if is_rollback or now.rollout_state is not (was.rollout_state if was else RolloutState.IN_PROGRESS):
            yield draft(Type.DEPLOYMENT, _deployment(now, now.rollout_state, now.rollout_state_reason))
    known = {told.id for told in before.events}
    for told in reversed(view.rollout.events):
        if told.id not in known and (detail := action(told.message)):
            numbers = _scaling(state, view, told.id)
            yield draft(Type.SERVICE, {**detail, **numbers, "createdAt": iso(told.created_at)})


def _scaling(state: ClusterState, view: ServiceView, event: str) -> dict[str, object]:
    """Return the numbers of the scaling activity that a service's event tells of, if it does."""
    status = state.records(Kind.SCALING_STATUS, view.cluster).get(view.name)
    for activity in status.record.activities[:1] if status else ():
        if activity.id == event:
            fields = activity.to_map()
            names = ("before", "after", "policy", "value", "target", "notScaled")
            return {"scaling": {name: fields[name] for name in names if name in fields}}
    return {}


def _deployment(rollout: DeploymentRollout, state: RolloutState, reason: str) -> dict[str, str]:
    return {
        "eventType": "ERROR" if state is RolloutState.FAILED else "INFO",
        "eventName": f"SERVICE_DEPLOYMENT_{state}",
        "deploymentId": rollout.id,
        "updatedAt": iso(rollout.updated_at),
        "reason": reason,
    }


def _jobs(call: Describing, before: Sequence[jobs.Before]) -> Iterator[_Draft]:
    for was in before:
        if view := call.state.job(was.cluster, was.job):
            arn, own = jobs.job_arn(call.arns, view.cluster, view.id), {"source": jobs.SOURCE}
            for kind, detail in jobs.changes(view, was, call.arns):
                yield _Draft(kind, [arn], _json(detail), view.cluster, own=own, team=view.job.team)


def _batch_jobs(call: Describing, before: Sequence[batch.Before]) -> Iterator[_Draft]:
    arns, own = BatchArns(call.arns.region, call.arns.account), {"source": batch.SOURCE}
    for was in before:
        if job := job_in(call.state, was.cluster, was.job):
            for shown in batch.changes(call.state, job, was, arns):
                detail = _detail(_shape("DescribeJobs", "jobs", "batch"), shown)
                yield _Draft(
                    Type.BATCH,
                    [shown["jobArn"]],
                    detail,
                    was.cluster,
                    own=own,
                    team=job.view.job.team,
                )


def _alarms(call: Describing, before: Sequence[AnyView]) -> Iterator[_Draft]:
    """An alarm is in no cluster. A team's counts as in the team's own, whose events all members may read."""
    for was in before:
        view = find_any(call.state, was.alarm.name)
        if view and view.state.value is not was.state.value:
            arn, detail = alarms.alarm_arn(call.arns, view.alarm.name), _json(alarms.detail(view, was.state))
            yield _Draft(Type.ALARM, [arn], detail, view.alarm.team, own={"source": alarms.SOURCE})


def _pools(call: Describing, before: pools.Before) -> Iterator[_Draft]:
    for cluster, pool, detail in pools.details(call.state, before):
        whole = _json({**detail, "clusterArn": call.arns.cluster(cluster)})
        yield _Draft(Type.POOL, [call.arns.provider(pool)], whole, cluster, own={"source": pools.SOURCE})


def is_reserved(source: str) -> bool:
    return source.startswith("aws.") or source in (jobs.SOURCE, pools.SOURCE)


def _published(commit: Commit) -> Iterator[_Draft]:
    for change in commit.changes:
        published = readable(Published, change.value) if change.key in (PUBLISHED, PUBLISHED_TO) else None
        for one in published.entries if published else ():
            if change.key == PUBLISHED_TO and is_reserved(one.source):
                continue  # schedulers may write this key
            own = {"id": one.id, "source": one.source, "detail-type": one.detail_type}
            own["time"] = iso(one.time, "seconds")
            kind = Type.SCHEDULED if one.source == SCHEDULED_SOURCE else Type.CUSTOM
            yield _Draft(kind, one.resources, one.detail, own=own, bus=one.bus)


@cache
def _shape(operation: str, member: str, service: str = "ecs") -> Any:
    return load(service, _VERSIONS[service]).operations[operation].output.members[member].member


def _detail(shape: Any, shown: dict[str, Any], **more: str) -> str:
    return _json({**_with_iso_times(shape, answer(shape, shown)), **more})


def _with_iso_times(shape: Any, value: Any) -> Any:
    match shape.type_name:
        case "timestamp":
            return iso(value)
        case "structure":
            return {name: _with_iso_times(shape.members[name], item) for name, item in value.items()}
        case "list":
            return [_with_iso_times(shape.member, item) for item in value]
    return value


def _json(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))
