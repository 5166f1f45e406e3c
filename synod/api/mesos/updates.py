"""Derives the next status update to deliver for a framework's task. PURE.

Updates are not queued. They follow from the task's records and from what its framework has acknowledged,
so every process finds the same one, with the same uuid.
"""

import base64
import hashlib
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from cluster.kinds import Kind
from cluster.offers import frameworks
from cluster.records import DesiredStatus, HealthStatus, LastStatus, StopCode
from cluster.records.disk import is_eviction
from cluster.records.frameworks import UNHEALTHY, Framework, LaunchedTask
from cluster.state import ClusterState, TaskView
from journal.offers import Offer
from journal.util.lazy import dataclass
from synod.api.mesos.registration import stored_info
from synod.api.mesos.resources import address_of
from synod.api.mesos.wire import DEPTH_MAX, Invalid, Json, event, parse, value_of

STAGING, RUNNING, KILLING, LOST = "TASK_STAGING", "TASK_RUNNING", "TASK_KILLING", "TASK_LOST"
FINISHED, FAILED, KILLED = "TASK_FINISHED", "TASK_FAILED", "TASK_KILLED"
TERMINAL = frozenset(
    {FINISHED, FAILED, KILLED, LOST, "TASK_ERROR", "TASK_DROPPED", "TASK_GONE", "TASK_GONE_BY_OPERATOR"}
)
AGENT_REMOVED, PREEMPTED = "REASON_AGENT_REMOVED", "REASON_CONTAINER_PREEMPTED"
AGENT_RESTARTED = "REASON_AGENT_RESTARTED"
RECONCILIATION = "REASON_RECONCILIATION"
UNKNOWN = "Reconciliation: Task is unknown"

_OF_MASTER = ((RUNNING, None), (RUNNING, True), (RUNNING, False), (KILLING, None))
"""The updates before a task's end that no executor sends, as (state, healthy)."""


@dataclass(frozen=True, slots=True)
class Update:
    status: Json
    number: str = ""
    """Of the ``ExecutorEvent`` that it is."""

    @property
    def state(self) -> str:
        return str(self.status["state"])


def has_ended(view: TaskView | None) -> bool:
    return view is None or view.stopped or view.task.abandoned


def dropped(framework: Framework) -> str:
    """Return the state of a task that was valid, and could not be launched."""
    return "TASK_DROPPED" if "PARTITION_AWARE" in stored_info(framework).capabilities else LOST


def of_master(task_id: str, agent: str, state: str, reason: str, message: str, now: float) -> Json:
    """Return an UPDATE that is sent once, and has no uuid."""
    status = {"task_id": value_of(task_id), **({"agent_id": value_of(agent)} if agent else {})}
    said = {"state": state, "source": "SOURCE_MASTER", "reason": reason, "message": message, "timestamp": now}
    return event("UPDATE", status={**status, **said})


def due(state: ClusterState, cluster: str, framework: Framework, task: LaunchedTask) -> Update | None:
    """Return the oldest update of a task that has not been acknowledged."""
    view = state.task(cluster, task.task)
    for update in _of_executor(state, cluster, task, view):
        # An end waits until the task's room is free, and its agent needs the event no more.
        return update if update.state not in TERMINAL or has_ended(view) else None
    said = _next(framework, task, view)
    if said is None:
        return None
    uuid = _uuid(task, "end" if said["state"] in TERMINAL else (said["state"], said.get("healthy")))
    return Update({**_about(state, cluster, task, view), **said, "uuid": uuid})


def acknowledge(state: ClusterState, cluster: str, framework: str, task_id: str, uuid: str) -> Offer | None:
    """Return what an ACKNOWLEDGE changes; None if it is a repetition, or of no update."""
    owner = frameworks.framework_of(state, cluster, framework)
    at = frameworks.launched_task(state, cluster, framework, task_id)
    if owner is None or at is None:
        return None
    task, update = at.record, due(state, cluster, owner.record, at.record)
    if uuid == _uuid(task, "end") and has_ended(state.task(cluster, task.task)):
        # Perhaps no longer the one that is due: a lost agent may have come back with its executor's updates.
        return frameworks.acknowledge_end(cluster, framework, at)
    if update and update.status["uuid"] == uuid:
        if update.state in TERMINAL:
            return frameworks.acknowledge_end(cluster, framework, at)
        told, healthy, number = update.state, update.status.get("healthy"), update.number
    elif overtaken := [each for each in _OF_MASTER if _uuid(task, each) == uuid]:
        (told, healthy), number = overtaken[0], ""
    else:
        return None
    healthy = healthy if isinstance(healthy, bool) else task.healthy
    new = replace(task, acknowledged=told, healthy=healthy, updates=task.updates + 1)
    return frameworks.acknowledge(cluster, framework, at, new, number)


def latest(state: ClusterState, cluster: str, framework: Framework, task: LaunchedTask) -> Json:
    """Return a task's status as its framework knows it, once it has the update that is due."""
    if update := due(state, cluster, framework, task):
        return _brief(update.status)
    health = {} if task.healthy is None else {"healthy": task.healthy}
    about = _about(state, cluster, task, state.task(cluster, task.task))
    return {**about, "state": task.acknowledged or STAGING, **health}


def reconciled(
    state: ClusterState, cluster: str, framework: str, asked: dict[str, str], now: float
) -> list[Json]:
    """Return the answer to RECONCILE. ``asked``: agents by task id; none: all tasks."""
    owner = frameworks.framework_of(state, cluster, framework)
    if owner is None:
        return []
    every = state.records(Kind.LAUNCHED_TASK, cluster, framework).values()
    unknown = "TASK_UNKNOWN" if "PARTITION_AWARE" in stored_info(owner.record).capabilities else LOST
    events = []
    for task_id, agent in (asked or {at.record.task_id: "" for at in every}).items():
        if at := frameworks.launched_task(state, cluster, framework, task_id):
            events.append(as_reconciled(latest(state, cluster, owner.record, at.record), now))
        else:
            events.append(of_master(task_id, agent, unknown, RECONCILIATION, UNKNOWN, now))
    return events


def as_reconciled(status: Json, now: float) -> Json:
    """Return the UPDATE that repeats a task's status in an answer to RECONCILE."""
    said = {"source": "SOURCE_MASTER", "reason": RECONCILIATION, "timestamp": now}
    return event("UPDATE", status={**_brief(status), **said, "message": "Reconciliation: Latest task state"})


def _brief(status: Json) -> Json:
    return {name: value for name, value in status.items() if name not in ("uuid", "data")}


def _of_executor(
    state: ClusterState, cluster: str, task: LaunchedTask, view: TaskView | None
) -> Iterator[Update]:
    for number, at in state.records(Kind.EXECUTOR_EVENT, cluster, task.instance, task.task).items():
        with suppress(Invalid):
            said = parse(at.record.status, 2 * DEPTH_MAX)  # all that an agent takes
            about = _about(state, cluster, task, view)
            ids = {name: about[name] for name in ("task_id", "agent_id", "executor_id")}
            own = {"state": said.text("state"), "uuid": said.text("uuid") or _uuid(task, number)}
            if own["state"]:
                yield Update(_with_cause({**about, **said.fields, **ids, **own}, view), number)


def _with_cause(status: Json, view: TaskView | None) -> Json:
    """An executor does not know why it is to kill a task, and frameworks do not run a killed one again."""
    is_stopped = status["state"] == KILLED or status.get("reason") == "REASON_EXECUTOR_TERMINATED"
    if view and view.status and view.is_lost_with_machine and is_stopped:
        return {**status, "state": LOST, "reason": AGENT_RESTARTED, "message": view.status.stopped_reason}
    if view is None or view.task.stop_code is not StopCode.TERMINATION_NOTICE or not is_stopped:
        return status
    reason = AGENT_REMOVED if view.task.abandoned else PREEMPTED
    return {**status, "state": LOST, "reason": reason, "message": view.task.stopped_reason}


def _next(framework: Framework, task: LaunchedTask, view: TaskView | None) -> Json | None:
    if view is None or view.task.abandoned:
        why = view and view.task.stopped_reason
        return {
            "state": LOST,
            "source": "SOURCE_MASTER",
            "reason": AGENT_REMOVED,
            "message": why or "Agent removed",
        }
    status = view.status
    has_run = status and (status.started_at is not None or status.last_status is LastStatus.RUNNING)
    if status and has_run and not task.executor_id and not task.acknowledged:
        return {"state": RUNNING, "timestamp": status.started_at or view.task.created_at}
    if view.stopped:
        return end_of(view)
    if task.executor_id or task.acknowledged != RUNNING or status is None:
        return None
    healthy = {HealthStatus.HEALTHY: True, HealthStatus.UNHEALTHY: False}.get(
        status.health_status or HealthStatus.UNKNOWN
    )
    if healthy not in (None, task.healthy):
        return {"state": RUNNING, "healthy": healthy, "reason": "REASON_TASK_HEALTH_CHECK_STATUS_UPDATED"}
    is_killed = view.task.desired_status is DesiredStatus.STOPPED
    if is_killed and "TASK_KILLING_STATE" in stored_info(framework).capabilities:
        return {"state": KILLING, "timestamp": view.task.stopping_at or view.task.created_at}
    return None


def end_of(view: TaskView) -> Json:
    """Return why a task has stopped, as far as its records tell."""
    task, status = view.task, view.status
    assert status is not None
    reasons = [each.reason for each in status.containers if each.reason]
    said: Json = {"timestamp": status.stopped_at or task.created_at}
    said["message"] = (
        "; ".join(dict.fromkeys(filter(None, (status.stopped_reason, *reasons)))) or "Task stopped"
    )
    if view.is_lost_with_machine:
        return {**said, "state": LOST, "source": "SOURCE_AGENT", "reason": AGENT_RESTARTED}
    by_itself = status.stop_code in (StopCode.ESSENTIAL_CONTAINER_EXITED, StopCode.TASK_FAILED_TO_START)
    if status.stop_code is StopCode.TERMINATION_NOTICE and task.desired_status is not DesiredStatus.STOPPED:
        return {**said, "state": LOST, "source": "SOURCE_AGENT"}  # by its agent, which was deregistered
    if task.desired_status is DesiredStatus.STOPPED and not by_itself:
        if task.stop_code is StopCode.TERMINATION_NOTICE:
            return {**said, "state": LOST, "source": "SOURCE_AGENT", "reason": PREEMPTED}
        early = {"reason": "REASON_TASK_KILLED_DURING_LAUNCH"} if status.started_at is None else {}
        health = {"healthy": False} if task.stopped_reason == UNHEALTHY else {}
        return {**said, "state": KILLED, **early, **health}
    failed = {**said, "state": FAILED, "source": "SOURCE_AGENT"}
    if is_eviction(status.stop_code, status.stopped_reason):
        return {**failed, "reason": "REASON_CONTAINER_LIMITATION_DISK"}
    if task.framework and task.framework.executor and status.exit_code != 0:
        return {**failed, "reason": "REASON_EXECUTOR_TERMINATED"}
    if status.was_interrupted:
        return {**said, "state": LOST, "source": "SOURCE_AGENT"}
    if status.stop_code is StopCode.TASK_FAILED_TO_START:
        return {**failed, "reason": "REASON_CONTAINER_LAUNCH_FAILED"}
    if any(reason.startswith("OutOfMemory") for reason in reasons):
        return {**failed, "reason": "REASON_CONTAINER_LIMITATION_MEMORY"}
    if status.exit_code is None:
        return failed
    exited = f"Command exited with status {status.exit_code}"
    return {**said, "state": FAILED if status.exit_code else FINISHED, "message": exited}


def _about(state: ClusterState, cluster: str, task: LaunchedTask, view: TaskView | None) -> Json:
    link, instance = view.task.framework if view else None, state.instance(cluster, task.instance)
    container: Json = {"container_id": value_of(link.executor if link and link.executor else task.task)}
    if instance:
        container["network_infos"] = [{"ip_addresses": [{"ip_address": address_of(instance)[0]}]}]
    return {
        "task_id": value_of(task.task_id),
        "agent_id": value_of(task.instance),
        "executor_id": value_of(task.executor_id or task.task_id),
        "source": "SOURCE_EXECUTOR",
        "container_status": container,
    }


def _uuid(task: LaunchedTask, what: object) -> str:
    """Return 16 bytes in the form of a random UUID, which Mesos's libraries check."""
    raw = bytearray(hashlib.sha256(f"{task.task} {task.updates} {what}".encode()).digest()[:16])
    raw[6], raw[8] = raw[6] & 0x0F | 0x40, raw[8] & 0x3F | 0x80
    return base64.b64encode(raw).decode()
