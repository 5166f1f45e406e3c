"""Tasks: describe, list, stop, protect. Running them is in ``run_task``."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from cluster import offers
from cluster.offers.tasks import stopping
from cluster.pools import provisioning
from cluster.records import DesiredStatus, LastStatus, StopCode, Task, TaskStatus
from cluster.state import ClusterState, TaskView
from journal.offers import Offer
from journal.types import Revision
from synod.api.aws.parameters import acts_on
from synod.api.ecs import present
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import invalid
from synod.api.ecs.find import INSTANCES, SERVICES, TASKS, cluster_of, only_teams

DESCRIBED_MAX = 100
PROTECTED_MAX = 10
REASON_CHARACTERS_MAX = 1_024
PROTECTION_MINUTES_DEFAULT = 120
PROTECTION_MINUTES_MAX = 2_880
_STANDALONE = {"reason": "TASK_NOT_VALID", "detail": "The task does not belong to a service."}


@acts_on("cluster tasks include")
async def describe_tasks(call: Call) -> Mapping[str, Any]:
    views, failures = TASKS.each(call, cluster_of(call), call.limited("tasks", DESCRIBED_MAX))
    tasks = [present.task(call, view, with_tags=call.includes("TAGS")) for view in views]
    return {"tasks": tasks, "failures": failures}


@acts_on(
    "cluster containerInstance family serviceName daemonName startedBy desiredStatus launchType"
    " maxResults nextToken"
)
async def list_tasks(call: Call) -> Mapping[str, Any]:
    """List tasks by id. Without ``desiredStatus``: those that should run."""
    cluster = cluster_of(call)
    wanted = call.page()
    instance = service = None
    if call.get("containerInstance") is not None:
        view = INSTANCES.get(call, cluster, call.get("containerInstance"))
        if view is None:
            raise invalid("The specified container instance could not be found.")
        instance = view.id
    if call.get("serviceName") is not None:
        service = SERVICES.require(call, cluster, call.get("serviceName")).name
    desired = call.get("desiredStatus", "RUNNING")
    if desired == "PENDING" or call.get("daemonName") is not None:
        return {"taskArns": []}  # no task is ever desired to be PENDING, in ECS neither
    teams = only_teams(call, cluster)
    found = call.state.list_tasks(
        cluster,
        instance=instance,
        family=call.get("family"),
        service=service,
        started_by=call.get("startedBy"),
        desired=DesiredStatus(desired),
        launch_type=call.get("launchType"),
        teams=teams,
        after=wanted.after or None,
        limit=wanted.size,
    )
    ids = [view.id for view in found.items]
    if desired == "RUNNING" and instance is None and service is None:
        waiting = provisioning.waiting_tasks(call.state, cluster)
        ids = sorted(ids + [it.id for it in waiting if it.id > wanted.after and _fits(call, it.task, teams)])
    page = ids[: wanted.size]
    return {
        "taskArns": [call.arns.task(cluster, task_id) for task_id in page],
        "nextToken": wanted.next(found.more or page != ids, page[-1] if page else ""),
    }


def _fits(call: Call, task: Task, teams: Collection[str] | None) -> bool:
    has = {"family": task.family, "startedBy": task.started_by, "launchType": task.launch_type}
    return all(call.get(name, it) == it for name, it in has.items()) and (teams is None or task.team in teams)


@acts_on("cluster task reason")
async def stop_task(call: Call) -> Mapping[str, Any]:
    """Ask for a task to stop. One that was asked already, or has stopped, is returned as it is."""
    cluster = cluster_of(call)
    view = TASKS.require(call, cluster, call.get("task", ""))
    reason = call.get("reason") or "Task stopped by user"
    if len(reason) > REASON_CHARACTERS_MAX:
        raise invalid(f"reason can have at most {REASON_CHARACTERS_MAX} characters.")

    def decide(_: ClusterState) -> Offer | None:
        now = TASKS.require(call, cluster, view.id)
        stop = provisioning.ending if provisioning.is_waiting(now) else stopping
        return stop(now, StopCode.USER_INITIATED, reason, call.now())

    await call.commit(decide)
    return {"task": present.task(call, call.state.task(cluster, view.id) or view, with_tags=True)}


def changing(view: TaskView, new: Task) -> Offer | None:
    """Return the offer that replaces a task's record; None if it is the same."""
    if view.desired is None or new == view.task:
        return None
    return offers.change_task(view.cluster, view.instance, view.id, view.task, new, view.desired.revision)


def reporting(view: TaskView, status: TaskStatus) -> Offer:
    """Return the offer that reports a task's status in place of an agent."""
    assert view.desired is not None, f"task {view.id} has no record"
    where = view.cluster, view.instance, view.id
    revision = view.observed.revision if view.observed else Revision(0)
    return offers.report(
        *where, view.task, view.desired.revision, status, before=view.status, before_revision=revision
    )


def give_up(view: TaskView, now: float) -> Offer:
    """Report a task as STOPPED whose instance was given up: it is accounted for no longer."""
    before = view.status or TaskStatus(last_status=LastStatus.PENDING)
    status = replace(
        before,
        last_status=LastStatus.STOPPED,
        stop_code=view.task.stop_code,
        stopped_reason=view.task.stopped_reason,
        stopped_at=now,
        containers=tuple(replace(c, last_status=LastStatus.STOPPED) for c in before.containers),
    )
    return reporting(view, status)


# -- protection -----------------------------------------------------------------------


@acts_on("cluster tasks")
async def get_task_protection(call: Call) -> Mapping[str, Any]:
    views, failures = TASKS.each(call, cluster_of(call), call.limited("tasks", DESCRIBED_MAX, least=0))
    return {"protectedTasks": [_protection(call, view) for view in views], "failures": failures}


@acts_on("cluster tasks protectionEnabled expiresInMinutes")
async def update_task_protection(call: Call) -> Mapping[str, Any]:
    """Say until when a service must not stop a task of its own accord."""
    cluster = cluster_of(call)
    minutes = call.get("expiresInMinutes", PROTECTION_MINUTES_DEFAULT)
    if not 1 <= minutes <= PROTECTION_MINUTES_MAX:
        raise invalid(f"expiresInMinutes must be between 1 and {PROTECTION_MINUTES_MAX}.")
    until = call.now() + minutes * 60 if call.get("protectionEnabled") else None

    def protect(task_id: str, _: ClusterState) -> Offer | None:
        view = TASKS.require(call, cluster, task_id)
        return changing(view, replace(view.task, protected_until=until))

    named = call.limited("tasks", PROTECTED_MAX)
    views, failures = TASKS.each(
        call, cluster, named, lambda view: None if view.task.service else _STANDALONE
    )
    for view in views:
        await call.commit(partial(protect, view.id))
    protected = [_protection(call, call.state.task(cluster, view.id) or view) for view in views]
    return {"protectedTasks": protected, "failures": failures}


def _protection(call: Call, view: TaskView) -> dict[str, Any]:
    until = view.task.protected_until
    lasts = until is not None and until > call.now()
    return {
        "taskArn": call.arns.task(view.cluster, view.id),
        "protectionEnabled": lasts,
        "expirationDate": until if lasts else None,
    }
