"""A cluster as the browser keeps it: a small row for each machine, task, service, job and schedule. PURE.

Whoever has the rows of one revision, and replaces those that ``touched`` names for the keys written between
it and another, has the rows of the other. That holds in both directions.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from cluster import keys
from cluster.keys import Kind
from cluster.network.targets import entries_of
from cluster.records import InstanceStatus, ServiceStatus
from cluster.records.frameworks import FRAMEWORK
from cluster.records.pools import POOL_ATTRIBUTE
from cluster.state import ClusterState, InstanceView, ServiceView, TaskView
from cluster.status.health import Health, State, instance_health, running_count, service_health, tasks_health
from schedulers.job.runs import owner_of
from schedulers.job.why import why_waiting
from schedulers.placement import ZONE_ATTRIBUTE
from schedulers.service.placing import desired_count
from synod.api.console.job_rows import job_row

Json = dict[str, Any]
Ids = dict[str, list[str]]
"""Of rows, by kind."""

KINDS = ("machines", "services", "jobs", "schedules", "tasks")
EVENTS_IN_ROW = 3
REASON_CHARACTERS_MAX = 300
_ALL = "*"


def everything(state: ClusterState, cluster: str) -> Ids:
    return {
        "machines": list(state.instance_ids(cluster)),
        "services": [view.name for view in state.services(cluster)],
        "jobs": [*state.queue(cluster), *state.jobs(cluster)],
        "schedules": list(state.schedules(cluster)),
        "tasks": [view.id for view in state.tasks(cluster)],
    }


def touched(state: ClusterState, cluster: str, written: Iterable[bytes]) -> Ids:
    """Return the rows of ``state`` that may differ where these keys do."""
    found: dict[str, set[str]] = {kind: set() for kind in KINDS}
    balanced: set[str] = set()
    moves_room = False
    for key in written:
        parsed = keys.parse(key)
        if parsed is not None and parsed.kind in (Kind.BALANCER_PROCESS, Kind.LISTENER):
            balanced.add(_ALL)
        if parsed is not None and parsed.cluster in (cluster, ""):
            moves_room |= parsed.kind in (Kind.TASK_DEFINITION, Kind.VOLUME, Kind.INVENTORY)
        if parsed is None or parsed.cluster != cluster:
            continue
        match parsed.kind:
            case Kind.TASK | Kind.STATUS | Kind.SEEN_TARGETS:
                found["tasks"].add(parsed.task)
                if parsed.kind is Kind.SEEN_TARGETS and not state.balancer_processes:
                    balanced.add(_ALL)  # while any hold is left, all targets count as checked
            case Kind.INSTANCE | Kind.ALIVE | Kind.AWAY:
                found["machines"].add(parsed.instance)
                found["tasks"].update(view.id for view in state.tasks(cluster, instance=parsed.instance))
            case Kind.SETTINGS | Kind.CAPACITY | Kind.HOLD:
                found["machines"].add(parsed.instance)
            case Kind.SERVICE:
                found["services"].add(parsed.service)
                balanced.add(parsed.service)
            case Kind.ROLLOUT | Kind.SERVICE_TASK:
                found["services"].add(parsed.service)
            case Kind.QUEUE:
                found["jobs"].add(parsed.name)
            case Kind.JOB | Kind.JOB_STATUS | Kind.STEP | Kind.OPEN_ATTEMPT:
                found["jobs"].add(parsed.job)
            case Kind.SCHEDULE | Kind.SCHEDULED_RUN:
                found["schedules"].add(parsed.schedule)
    for service in state.services(cluster) if balanced else ():  # its tasks' health as targets may differ
        if (_ALL in balanced and entries_of(service.service)) or (
            service.name in balanced and state.listeners
        ):
            found["tasks"].update(view.id for view in state.tasks(cluster, group=service.service.group))
    tasks = [state.task(cluster, task) for task in found["tasks"]]
    found["services"].update(view.task.service for view in tasks if view and view.task.service)
    if not all(tasks):  # it may have been the failed task that a service's reason describes
        failing = (
            v for v in state.services(cluster) if any(each.failed_tasks for each in v.rollout.deployments)
        )
        found["services"].update(view.name for view in failing)
    if moves_room or found["machines"] or found["tasks"]:  # why a run waits depends on all of them
        found["jobs"].update(state.queue(cluster))
    if found["machines"]:  # they decide how many tasks a daemon wants
        found["services"].update(v.name for v in state.services(cluster) if not v.service.is_replica)
    return {kind: sorted(ids) for kind, ids in found.items()}


def rows(state: ClusterState, cluster: str, kind: str, ids: list[str]) -> Iterator[Json | None]:
    """Return the row of each id, None where there is none: as of now, however late they are taken.

    The many are made one by one, from views that never change, so the caller can let others work in between.
    """
    if kind == "tasks":
        views = [state.task(cluster, each) for each in ids]
        health = tasks_health(state, [view for view in views if view])
        return (_task(view, next(health)) if view else None for view in views)
    if kind == "machines":
        offered = [_offered(state, cluster, each) for each in ids]
        return map(_machine, [state.instance(cluster, each) for each in ids], offered, strict=True)
    if kind == "jobs":
        reasons = why_waiting(state, cluster, ids)
        return iter([_job(state, cluster, it) or _run(state, cluster, it, reasons.get(it, "")) for it in ids])
    make = {"services": _service, "schedules": _schedule}[kind]
    return iter([make(state, cluster, each) for each in ids])


def events(view: ServiceView, count: int | None = None) -> list[Json]:
    return [
        {"time": event.created_at, "text": event.message.removeprefix(f"(service {view.name}) ")}
        for event in view.rollout.events[:count]
    ]


def shown(health: Health) -> Json:
    row: Json = {"health": health.state}
    if health.reason:
        row["reason"] = health.reason[:REASON_CHARACTERS_MAX]
    if health.since is not None:
        row["since"] = health.since
    return row


def _offered(state: ClusterState, cluster: str, instance: str) -> Json:
    """Return the part of a machine's row that says how much of it is in resource offers, if any is."""
    holds = [at.record for at in state.holds_on(cluster, instance).values()]
    offers = [hold for hold in holds if hold.claimant.startswith(FRAMEWORK)]
    amounts = {"cpu": sum(it.cpu for it in offers), "memory": sum(it.memory for it in offers)}
    return {"offered": amounts} if offers else {}


def _machine(view: InstanceView | None, offered: Json) -> Json | None:
    if view is None or view.status is InstanceStatus.INACTIVE:
        return None
    record, health = view.record, instance_health(view)
    left = view.capacity.record if view.capacity else record.capacity()
    return {
        "id": view.id,
        "host": record.host or record.ec2_instance_id,
        "zone": view.attributes.get(ZONE_ATTRIBUTE, ""),
        **({"pool": pool} if (pool := view.attributes.get(POOL_ATTRIBUTE)) else {}),
        "state": health.state,
        **({"reason": health.reason} if health.state is State.NOT_READY else {}),
        "draining": record.status is InstanceStatus.DRAINING,
        "since": view.alive.record.connected_at if view.alive else view.away_since,
        "has": {"cpu": record.cpu, "memory": record.memory},
        "left": {"cpu": max(left.cpu, 0), "memory": max(left.memory, 0)},
        **offered,
    }


def _task(view: TaskView, health: Health) -> Json:
    task, status = view.task, view.status
    row: Json = {
        "id": view.id,
        "machine": view.instance,
        "name": task.service or (task.framework and task.framework.name) or task.family,
        "ofService": bool(task.service),
        "definition": task.task_definition,
        "state": view.phase.lower(),
        "cpu": task.cpu,
        "memory": task.memory,
        "created": task.created_at,
        **shown(health),
    }
    if task.job:
        row["job"] = task.job.job
    if task.framework:
        row["mesos"] = task.framework.shown
    if status and view.stopped:
        row["ended"] = status.stopped_at or status.told_at or task.created_at
        row["exit"] = status.exit_code
    return row


def _service(state: ClusterState, cluster: str, name: str) -> Json | None:
    view = state.service(cluster, name)
    if view is None or view.service.status is ServiceStatus.INACTIVE:
        return None
    service, counts = view.service, state.counts(cluster, group=view.service.group)
    desired = desired_count(state, view)
    health = service_health(state, view, desired)
    return {
        "id": name,
        "definition": service.task_definition,
        "project": service.project,
        "daemon": not service.is_replica,
        "deleted": service.status is ServiceStatus.DRAINING,
        "wanted": desired,
        "running": running_count(state, view),
        "pending": counts.pending,
        "unplaced": health.unplaced,
        **shown(health),
        "created": service.created_at,
        "events": events(view, EVENTS_IN_ROW),
    }


def _job(state: ClusterState, cluster: str, name: str) -> Json | None:
    view = state.job(cluster, name)
    if view is None:
        return None
    row, tallies = job_row(view), view.tallies()
    unfinished = {step for step, tally in tallies.items() if tally.waiting or tally.running}
    ready = (it for it in view.job.steps if not any(each.job or each.step in unfinished for each in it.after))
    return {
        "id": name,
        **{each: row[each] for each in ("name", "tasks", "team", "owner", "priority")},
        "state": view.state.lower(),
        "waiting": sum(tallies[step.name].waiting.bit_count() for step in ready),
        "created": row["submitted_at"],
        "started": row["started_at"],
        "ended": row["ended_at"],
        "reason": row["reason"][:REASON_CHARACTERS_MAX],
    }


def _run(state: ClusterState, cluster: str, name: str, reason: str) -> Json | None:
    """Return a stored queued run as a job."""
    at = state.queue(cluster).get(name)
    if at is None:
        return None
    run = at.record
    return {
        "id": name,
        "name": run.task_definition,
        "state": "waiting",
        "tasks": {"waiting": run.count, "running": len(run.placed)},
        "team": run.team,
        "waiting": run.count,
        "placed": run.placed,
        "priority": run.priority,
        "owner": owner_of(run),
        "created": run.submitted_at,
        "reason": reason,
    }


def _schedule(state: ClusterState, cluster: str, name: str) -> Json | None:
    view = state.schedule(cluster, name)
    if view is None:
        return None
    schedule = view.schedule
    last = view.runs.peekitem()[1].record if view.runs else None
    return {
        "id": name,
        "expression": schedule.expression,
        "timezone": schedule.timezone,
        "definition": schedule.target,
        "enabled": schedule.enabled,
        "last": last and {"time": last.due_at, "state": last.state.lower()},
    }
