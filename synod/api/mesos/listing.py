"""Agents, frameworks and tasks as Mesos's ``/state`` shows them. PURE.

There ids are bare strings, resources are maps, and agents are called slaves.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import field

from cluster.kinds import Kind
from cluster.records import Claim, InstanceStatus, LastStatus, StopCode, Task
from cluster.records.frameworks import FRAMEWORK, Framework, LaunchedTask
from cluster.state import ClusterState, InstanceView, TaskView
from journal.util.lazy import dataclass
from synod.api.mesos import updates
from synod.api.mesos.registration import stored_info
from synod.api.mesos.resources import address_of, attributes_of, disk_of, ranges_of, scalars
from synod.api.mesos.wire import VERSION, Json

COMPLETED_MAX = 1_000
"""Ended tasks of a framework that are shown, while their agents keep them."""
PORTS = "[31000-32000]"
STATES = tuple(
    f"TASK_{name}"
    for name in ("STAGING", "STARTING", "RUNNING", "KILLING", "FINISHED", "KILLED", "FAILED", "LOST", "ERROR")
)


@dataclass(slots=True)
class _Sum:
    amounts: Counter[str] = field(default_factory=Counter)
    ports: list[int] = field(default_factory=list)

    def add(self, claim: Claim) -> None:
        self.amounts.update(claim.numbers())
        self.ports += claim.ports


def resources_of(amounts: Mapping[str, int], ports: Iterable[int] = ()) -> Json:
    spans = ", ".join(f"{first}-{last}" for first, last in ranges_of(ports))
    cpus = -(-amounts.get("cpu", 0) * 1000 // 1024) / 1000  # as it was asked for
    return {
        "disk": 0.0,
        "gpus": 0.0,
        **scalars(amounts),
        "cpus": cpus,
        **({"ports": f"[{spans}]"} if spans else {}),
    }


def _resources_of_task(task: Task) -> Json:
    disk = task.overrides.disk if task.overrides else None
    return {**resources_of(task.claim.numbers(), task.claim.ports), "disk": float(disk or 0)}


class Listing:
    """One revision of a cluster, as far as a caller sees it. ``sees`` gets a team, and a task's id or *."""

    def __init__(self, state: ClusterState, cluster: str, sees: Callable[[str, str], bool]) -> None:
        self._state, self._cluster, self._sees = state, cluster, sees
        every = state.records(Kind.FRAMEWORK, cluster).items()
        self.frameworks: dict[str, Framework] = {
            name: at.record for name, at in every if sees(at.record.team, "*")
        }
        self._offered: dict[str, _Sum] = defaultdict(_Sum)
        """By instance, and by claimant."""
        self._offers: dict[str, list[Json]] = defaultdict(list)
        for owner, offers in state.resource_offers(cluster).items():
            for (instance, name), at in offers.items():
                self._offered[instance].add(at.record.each)
                self._offered[FRAMEWORK + owner].add(at.record.each)
                ids = {"id": f"{instance}.{name}", "framework_id": owner, "slave_id": instance}
                self._offers[owner].append({**ids, "resources": resources_of(at.record.amounts)})

    def agents(self) -> list[Json]:
        views = self._state.instances(self._cluster)
        return [self._agent(view) for view in views if view.status is not InstanceStatus.INACTIVE]

    def _agent(self, view: InstanceView) -> Json:
        """What is used includes the tasks of services and jobs."""
        (host, port), record, used = address_of(view), view.record, _Sum()
        for task in self._state.live_tasks(self._cluster, view.id):
            used.add(task.task.claim)
        whole = Claim(cpu=record.cpu, memory=record.memory, resources=record.named)
        resources = {**resources_of(whole.numbers()), "disk": disk_of(view), "ports": PORTS}
        return {
            "id": view.id,
            "hostname": host,
            "port": port,
            "pid": f"slave(1)@{host}:{port}",
            "attributes": attributes_of(view),
            "registered_time": record.registered_at,
            "resources": resources,
            "unreserved_resources": resources,
            "reserved_resources": {},
            "used_resources": resources_of(used.amounts, used.ports),
            "offered_resources": resources_of(self._offered[view.id].amounts),
            "active": view.connected and view.status is InstanceStatus.ACTIVE,
            "version": VERSION,
        }

    def framework(self, name: str) -> Json:
        framework, used = self.frameworks[name], _Sum()
        info, views = stored_info(framework), self._views(name)
        live = [view for view in views if not updates.has_ended(view)]
        for view in live:
            used.add(view.task.claim)
        launched = {
            at.record.task: at.record
            for at in self._state.records(Kind.LAUNCHED_TASK, self._cluster, name).values()
        }
        ended = [view for view in views if updates.has_ended(view) and not _is_executor(view)][
            -COMPLETED_MAX:
        ]
        is_connected = name in self._state.records(Kind.SUBSCRIPTION, self._cluster)
        offered = self._offered[FRAMEWORK + name].amounts
        return {
            **{
                key: info.message.fields.get(key, "")
                for key in ("user", "hostname", "webui_url", "principal")
            },
            "id": name,
            "name": framework.name,
            "role": framework.role,
            "roles": [framework.role],
            "capabilities": sorted(info.capabilities),
            "checkpoint": str(info.message.fields.get("checkpoint")).lower() == "true",
            "failover_timeout": framework.failover_timeout_s,
            "active": is_connected,
            "connected": is_connected,
            "recovered": False,
            "registered_time": framework.registered_at,
            "unregistered_time": framework.removed_at or 0,
            "resources": resources_of(used.amounts + offered, used.ports),
            "used_resources": resources_of(used.amounts, used.ports),
            "offered_resources": resources_of(offered),
            "offers": self._offers[name],
            "executors": [self._executor(view) for view in live if _is_executor(view)],
            "tasks": [
                self._task(framework, view, launched.get(view.id)) for view in live if not _is_executor(view)
            ],
            "completed_tasks": [self._task(framework, view, launched.get(view.id)) for view in ended],
            "unreachable_tasks": [],
        }

    def _views(self, name: str) -> list[TaskView]:
        views = self._state.tasks(self._cluster, started_by=name)
        return [
            it
            for it in views
            if it.task.framework and it.task.framework.id == name and self._sees(it.task.team, it.id)
        ]

    def _executor(self, view: TaskView) -> Json:
        link = view.task.framework
        assert link is not None
        ids = {"executor_id": link.executor_id, "framework_id": link.id, "slave_id": view.instance}
        return {**ids, "name": "", "resources": _resources_of_task(view.task)}

    def _task(self, framework: Framework, view: TaskView, launched: LaunchedTask | None) -> Json:
        link = view.task.framework
        assert link is not None
        state = _state_of(view)
        status: Json = {"state": state, "timestamp": view.task.created_at}
        if view.status:
            status["timestamp"] = view.status.stopped_at or view.status.started_at or view.task.created_at
        if launched:
            latest = updates.latest(self._state, self._cluster, framework, launched)
            status |= {key: latest[key] for key in ("container_status", "healthy") if key in latest}
        return {
            "id": link.task_id,
            "name": link.task_name,
            "framework_id": link.id,
            "executor_id": link.executor_id,
            "slave_id": view.instance,
            "role": framework.role,
            "state": state,
            "resources": _resources_of_task(view.task),
            "statuses": [] if state == updates.STAGING else [status],
            **(json.loads(launched.listed) if launched and launched.listed else {}),
        }


def _is_executor(view: TaskView) -> bool:
    return view.task.framework is not None and view.task.framework.is_executor


def _state_of(view: TaskView) -> str:
    if view.task.abandoned:
        return updates.LOST
    if view.stopped:
        return _said_by_executor(view) or str(updates.end_of(view)["state"])
    return updates.RUNNING if view.last_status is LastStatus.RUNNING else updates.STAGING


def _said_by_executor(view: TaskView) -> str:
    """Return the end of a task inside an executor, with which its agent begins the reason; or ""."""
    link, status = view.task.framework, view.status
    if link is None or not link.executor or status is None or view.is_lost_with_machine:
        return ""
    if status.exit_code == 0:
        return updates.FINISHED
    named = ((each.reason or "").partition(":")[0] for each in status.containers)
    said = next((state for state in named if state in updates.TERMINAL), "")
    is_preempted = said == updates.KILLED and view.task.stop_code is StopCode.TERMINATION_NOTICE
    return updates.LOST if is_preempted else said


def tasks_of(framework: Json) -> list[Json]:
    return [*framework["tasks"], *framework["completed_tasks"]]


def counted(tasks: Iterable[Json]) -> dict[str, int]:
    return {**dict.fromkeys(STATES, 0), **Counter(task["state"] for task in tasks)}
