"""A cluster as the browser keeps it: a small row for each machine, task, service, job and schedule. PURE.

Whoever has the rows of one revision, and replaces those that ``touched`` names for the keys written between
it and another, has the rows of the other. That holds in both directions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from cluster import keys
from cluster.keys import Kind
from cluster.records import InstanceStatus, ServiceStatus
from cluster.state import ClusterState, InstanceView, ServiceView, TaskView
from schedulers.placement import ZONE_ATTRIBUTE
from schedulers.queue.order import owner_of
from schedulers.service.placing import eligible

Json = dict[str, Any]
Ids = dict[str, list[str]]
"""Of rows, by kind."""

KINDS = ("machines", "services", "jobs", "schedules", "tasks")
EVENTS_IN_ROW = 3
REASON_CHARACTERS_MAX = 300


def everything(state: ClusterState, cluster: str) -> Ids:
    return {
        "machines": list(state.instance_ids(cluster)),
        "services": [view.name for view in state.services(cluster)],
        "jobs": list(state.queue(cluster)),
        "schedules": list(state.schedules(cluster)),
        "tasks": [view.id for view in state.tasks(cluster)],
    }


def touched(state: ClusterState, cluster: str, written: Iterable[bytes]) -> Ids:
    """Return the rows of ``state`` that may differ where these keys do."""
    found: dict[str, set[str]] = {kind: set() for kind in KINDS}
    for key in written:
        parsed = keys.parse(key)
        if parsed is None or parsed.cluster != cluster:
            continue
        match parsed.kind:
            case Kind.TASK | Kind.STATUS:
                found["tasks"].add(parsed.task)
                view = state.task(cluster, parsed.task)
                if view and view.task.service:
                    found["services"].add(view.task.service)
            case Kind.INSTANCE | Kind.SETTINGS | Kind.ALIVE | Kind.AWAY | Kind.CAPACITY:
                found["machines"].add(parsed.instance)
            case Kind.SERVICE | Kind.ROLLOUT | Kind.SERVICE_TASK:
                found["services"].add(parsed.service)
            case Kind.QUEUE:
                found["jobs"].add(parsed.name)
            case Kind.SCHEDULE | Kind.SCHEDULED_RUN:
                found["schedules"].add(parsed.schedule)
    if found["machines"]:  # they decide how many tasks a daemon wants
        found["services"].update(v.name for v in state.services(cluster) if not v.service.is_replica)
    return {kind: sorted(ids) for kind, ids in found.items()}


def rows(state: ClusterState, cluster: str, kind: str, ids: list[str]) -> Iterator[Json | None]:
    """Return the row of each id, None where there is none: as of now, however late they are taken.

    The many are made one by one, from views that never change, so the caller can let others work in between.
    """
    if kind == "tasks":
        return map(_task, [state.task(cluster, each) for each in ids])
    if kind == "machines":
        return map(_machine, [state.instance(cluster, each) for each in ids])
    make = {"services": _service, "jobs": _job, "schedules": _schedule}[kind]
    return iter([make(state, cluster, each) for each in ids])


def wanted(state: ClusterState, view: ServiceView) -> int:
    """Return how many tasks a service should have."""
    service = view.service
    if service.is_replica or service.status is not ServiceStatus.ACTIVE:
        return service.desired_count
    at = state.definition(service.task_definition)
    return len(eligible(state, view.cluster, service, at.record)) if at else 0


def events(view: ServiceView, count: int | None = None) -> list[Json]:
    return [
        {"time": event.created_at, "text": event.message.removeprefix(f"(service {view.name}) ")}
        for event in view.rollout.events[:count]
    ]


def _machine(view: InstanceView | None) -> Json | None:
    if view is None or view.status is InstanceStatus.INACTIVE:
        return None
    record = view.record
    left = view.capacity.record if view.capacity else record.capacity()
    return {
        "id": view.id,
        "host": record.host or record.ec2_instance_id,
        "zone": view.attributes.get(ZONE_ATTRIBUTE, ""),
        "state": record.status.lower() if view.connected else "away",
        "draining": record.status is InstanceStatus.DRAINING,
        "since": view.alive.record.connected_at if view.alive else view.away_since,
        "has": {"cpu": record.cpu, "memory": record.memory},
        "left": {"cpu": left.cpu, "memory": left.memory},
    }


def _task(view: TaskView | None) -> Json | None:
    if view is None:
        return None
    task, status = view.task, view.status
    row: Json = {
        "id": view.id,
        "machine": view.instance,
        "name": task.service or task.family,
        "ofService": bool(task.service),
        "definition": task.task_definition,
        "state": view.phase.lower(),
        "cpu": task.cpu,
        "memory": task.memory,
        "created": task.created_at,
    }
    if status and view.stopped:
        row["ended"] = status.stopped_at or status.told_at or task.created_at
        row["exit"] = status.exit_code
        row["failed"] = task.stopping_at is None and status.exit_code != 0
        row["reason"] = (status.stopped_reason or task.stopped_reason or "")[:REASON_CHARACTERS_MAX]
    return row


def _service(state: ClusterState, cluster: str, name: str) -> Json | None:
    view = state.service(cluster, name)
    if view is None or view.service.status is ServiceStatus.INACTIVE:
        return None
    service, counts = view.service, state.counts(cluster, group=view.service.group)
    rollout = view.rollout.deployment(service.primary.id) if service.primary else None
    return {
        "id": name,
        "definition": service.task_definition,
        "daemon": not service.is_replica,
        "deleted": service.status is ServiceStatus.DRAINING,
        "wanted": wanted(state, view),
        "running": counts.running,
        "pending": counts.pending,
        "rollout": rollout.rollout_state if rollout else "IN_PROGRESS",
        "created": service.created_at,
        "events": events(view, EVENTS_IN_ROW),
    }


def _job(state: ClusterState, cluster: str, name: str) -> Json | None:
    at = state.queue(cluster).get(name)
    if at is None:
        return None
    run = at.record
    return {
        "id": name,
        "definition": run.task_definition,
        "waiting": run.count,
        "placed": run.placed,
        "priority": run.priority,
        "owner": owner_of(run),
        "created": run.submitted_at,
        "reason": run.reason,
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
