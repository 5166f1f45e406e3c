"""Page data beyond the rows. With ``at``, each responds as of that revision, under current permissions."""

import shlex
from collections import Counter
from contextlib import suppress
from functools import partial

import trio

from cluster.access.exec import exec_refusal
from cluster.autoscaling.scaling import scaled
from cluster.codec import RecordInvalid
from cluster.deployments.rollback import NothingEarlier, previous_release
from cluster.keys import attempt_task
from cluster.network import targets
from cluster.records import Action, ClusterStatus, Listener, TaskDefinition
from cluster.secrets import task_keys
from cluster.state import ClusterState
from cluster.status.health import Health, balancer_health, balancer_names, process_health
from cluster.storage.volumes import locate, volumes_of_service
from cluster.syntax.cron_fields import ExpressionInvalid
from cluster.syntax.time_zones import zone_of
from journal.errors import JournalError
from journal.offers import prefix_range
from journal.util.endpoints import endpoint_of
from schedulers.job.runs import STEP, task_id
from schedulers.schedule.decide import next_due
from synod.api.auth.policy.charging import shown_families
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import User
from synod.api.console import addresses, deployments, jobs, rows, settings, why, wire
from synod.api.console.alerts import Alerts
from synod.api.console.past import Past
from synod.api.console.rows import Json
from synod.api.console.viewer import BALANCERS, JOURNAL, USERS, Viewer
from synod.api.core.routes import Visit
from synod.api.elbv2.targets import health_in
lazy from schedulers.scaling.shown import shown

HISTORY_S_MAX = 2.0
"""To find a rollback. The rest of a service's page does not need the journal."""
RUNS_MAX = 100
TARGETS_MAX = 200
"""Listed of one target group; all are counted."""
ACTIONS = {
    "machines": ("UpdateContainerInstancesState",),
    "tasks": ("StopTask", "ExecuteCommand"),
    "services": ("UpdateService", "DeleteService"),
    "jobs": ("StopTask",),
    "schedules": ("UpdateSchedule", "DeleteSchedule"),
}
"""What pages offer to those who may. The API decides again when it is done."""


async def session(alerts: Alerts, visit: Visit) -> Json:
    """Say who the caller is, where they may go, and what is wrong with the control plane."""
    state = visit.api.live.state
    names = [name for name, record in state.clusters.items() if record.status is not ClusterStatus.INACTIVE]
    viewers = [wire.viewer_of(visit, name) for name in names or ["default"]]
    return {
        "user": visit.who.name,
        "region": visit.api.settings.region,
        "clusters": [
            {
                "name": each.cluster,
                "may": [it for it in ("RunTask", "CreateService") if each.may_some(f"ecs:{it}")],
            }
            for each in viewers
            if visit.may(each.entry)
        ],
        "journal": visit.may(JOURNAL),
        "balancers": all(map(visit.may, BALANCERS)),
        **await alerts.of(visit),
    }


async def detail(past: Past, kind: str, visit: Visit) -> Json:
    """Say more of one row."""
    viewer, name = wire.viewer_of(visit), wire.name(visit, "id")
    visit.require(viewer.to_look_for(kind, name))
    async with past.at(wire.number(visit, "at")) as state:
        visit.require(viewer.in_state(state, kind, name))
        describe = partial(jobs.detail, now=visit.api.wall()) if kind == "jobs" else _DETAILS[kind]
        found = describe(state, viewer, name)
        may = [it for it in ACTIONS.get(kind, ()) if visit.may(viewer.to_do(state, kind, name, it))]
        if (
            "ExecuteCommand" in may
            and (task := state.task(viewer.cluster, name))
            and exec_refusal(state, task)
        ):
            may.remove("ExecuteCommand")
        service = state.service(viewer.cluster, name) if kind == "services" else None
    if found is None:
        raise wire.not_found(f"{kind[:-1]} {name} in cluster {viewer.cluster}")
    if service and "task" in (found["why"] or ()):
        with suppress(NothingEarlier, JournalError), trio.move_on_after(HISTORY_S_MAX):
            earlier = await previous_release(visit.api.journal, service)
            found["why"]["help"].append(f"a rollback to {earlier.task_definition}")
    return {**found, "may": may}


def _machine(state: ClusterState, viewer: Viewer, name: str) -> Json | None:
    view = state.instance(viewer.cluster, name)
    if view is None:
        return None
    return {
        "address": targets.address_of(view),
        "attributes": sorted(view.attributes.items()),
        "usage": viewer.who.may(viewer.of_team("")),
    }


def _described(state: ClusterState, viewer: Viewer, name: str) -> TaskDefinition | None:
    """Return a task definition, if ECS would describe it to the viewer."""
    at = state.definition(name)
    if at is None or not viewer.who.may(Need("ecs:DescribeTaskDefinition", viewer.arns.definition(name))):
        return None
    return at.record if shown_families(viewer.who, state)(at.record.family) else None


def _service(state: ClusterState, viewer: Viewer, name: str) -> Json | None:
    view = state.service(viewer.cluster, name)
    if view is None:
        return None
    definition = _described(state, viewer, view.service.task_definition)
    containers = definition.container_definitions if definition else ()
    return {
        "containers": [{"name": each.name, "image": each.image or ""} for each in containers],
        "deployments": deployments.current(state, view),
        "addresses": addresses.of_service(state, viewer, view),
        "events": rows.events(view),
        "why": why.of_service(state, view),
        "scaling": _scaling(state, viewer.cluster, name),
        "volumes": [
            {"name": volume.name, "machine": locate(state, viewer.cluster, volume).instance}
            for volume in {volume.name: volume for volume in volumes_of_service(state, view)}.values()
        ],
    }


def _scaling(state: ClusterState, cluster: str, name: str) -> Json | None:
    """Its decisions are among the service's events."""
    if (of := scaled(state, cluster, name)) is None:
        return None

    return {key: value for key, value in shown(of).items() if key != "activities"}


def _task(state: ClusterState, viewer: Viewer, name: str) -> Json | None:
    view = state.task(viewer.cluster, name)
    if view is None:
        return None
    task, status = view.task, view.status
    at = state.definition(task.task_definition)
    is_open = _described(state, viewer, task.task_definition) is not None
    reported = {each.name: each for each in status.containers} if status else {}
    overridden = (
        {each.name: each.command for each in task.overrides.container_overrides} if task.overrides else {}
    )
    containers = []
    for each in at.record.container_definitions if at else ():
        seen = reported.get(each.name)
        command = shlex.join(overridden.get(each.name) or (each.command if is_open else ()))
        containers.append(
            {
                "name": each.name,
                "image": each.image,
                "command": settings.without_passwords(command),
                "state": seen.last_status.lower() if seen else "pending",
                "health": (seen.health_status or "").lower() if seen else "",
                "ports": [
                    f"{port.host_port or port.host_port_range} → "
                    f"{port.container_port or port.container_port_range}"
                    for port in (seen.network_bindings if seen else ())
                ],
            }
        )
    moments = {
        "stopped": status and status.stopped_at,
        "was asked to stop": task.stopping_at,
        "started": status and status.started_at,
        "finished pulling its images": status and status.pull_stopped_at,
        "was placed": task.created_at,
    }
    return {
        "containers": containers,
        "startedBy": task.started_by,
        "tags": [(tag.key, tag.value) for tag in task.tags],
        "events": [{"time": time, "text": text} for text, time in moments.items() if time],
        "why": why.of_task(state, view),
    }


def _schedule(state: ClusterState, viewer: Viewer, name: str) -> Json | None:
    view = state.schedule(viewer.cluster, name)
    if view is None:
        return None
    schedule, due = view.schedule, None
    with suppress(ExpressionInvalid):
        due = next_due(view, zone_of)
    runs = [
        {
            "time": run.due_at,
            "state": run.state.lower(),
            "ended": run.ended_at,
            "reason": run.reason,
            "task": attempt_task(run.job, STEP, 0, 1) if run.job else task_id(run.queued, 0),
            "job": run.job,
        }
        for run in (at.record for at in reversed(view.runs.values()[-RUNS_MAX:]))
    ]
    return {
        "next": due,
        "overlap": schedule.overlap.lower(),
        "description": schedule.description,
        "runs": runs,
    }


_DETAILS = {"machines": _machine, "services": _service, "tasks": _task, "schedules": _schedule}


async def balancers(past: Past, visit: Visit) -> Json:
    visit.require(*BALANCERS)
    async with past.at(wire.number(visit, "at")) as state:
        routes: dict[str, list[Json]] = {name: [] for name in state.balancers}
        for listener in state.listeners.values():
            routes.get(listener.record.balancer, []).extend(_routes(listener.record))
        services = targets.balanced_services(state)
        groups = [
            _group(visit, state, n, targets.targets_of(state, n, services)) for n in state.target_groups
        ]
        states = {group["id"]: dict(group["states"]) for group in groups}
        return {
            "balancers": [
                {
                    "id": n,
                    "type": at.record.type,
                    "routes": routes[n],
                    **rows.shown(_health(state, n, states)),
                }
                for n, at in state.balancers.items()
            ],
            "groups": groups,
            "checked": any(at.record.serves for at in state.balancer_processes.values()),
            "processes": [_process(state, name) for name in balancer_names(state)],
        }


def _health(state: ClusterState, balancer: str, states: dict[str, dict[str, int]]) -> Health:
    listeners = [at.record for at in state.listeners.values() if at.record.balancer == balancer]
    actions = [action for each in listeners for action in each.default_actions]
    actions += [action for each in listeners for rule in each.rules for action in rule.actions]
    groups = {name: states.get(name, {}) for name in targets.forwarded_to(actions)}
    return balancer_health(state, [each.port for each in listeners], groups)


def _process(state: ClusterState, name: str) -> Json:
    at = state.balancer_processes.get(name)
    place = {"host": at.record.host, "address": at.record.address} if at else {}
    return {"id": name, **place, **rows.shown(process_health(state, name))}


def _routes(listener: Listener) -> list[Json]:
    def route(when: str, actions: tuple[Action, ...]) -> Json:
        return {
            "listener": f"{listener.protocol} :{listener.port}",
            "when": when,
            "action": ", ".join(action.type for action in actions),
            "groups": [to.group for action in actions for to in action.forward],
        }

    ruled = [
        route(
            " and ".join(f"{c.name or c.field} {' or '.join(c.values)}" for c in rule.conditions),
            rule.actions,
        )
        for rule in sorted(listener.rules, key=lambda rule: rule.priority)
    ]
    return [*ruled, route("otherwise" if ruled else "always", listener.default_actions)]


def _group(visit: Visit, state: ClusterState, name: str, members: list[targets.Target]) -> Json:
    health = health_in(state, name)
    known = [(each, health[each.id, each.port]) for each in members if (each.id, each.port) in health]
    known.sort(key=lambda pair: pair[1]["State"] == "healthy")
    listed = []
    for target, said in known[:TARGETS_MAX]:
        is_seen = target.task and visit.may(wire.viewer_of(visit, target.cluster).on("tasks", target.task))
        listed.append(
            {
                "address": endpoint_of(target.address, target.port),
                "cluster": target.cluster if is_seen else "",
                "task": target.task if is_seen else "",
                "state": said["State"],
                "reason": said.get("Description") or "",
            }
        )
    states = Counter(said["State"] for _, said in known)
    return {"id": name, "states": sorted(states.items()), "targets": listed}


async def teams(visit: Visit) -> Json:
    """List users and roles with their policies: all for who may, else the caller alone."""
    sees_all, users = visit.may(USERS), []
    found = await visit.api.journal.scan(*prefix_range(task_keys.USERS), at=wire.number(visit, "at"))
    for key, record in found.items:
        name = key.removeprefix(task_keys.USERS).decode("utf-8", "replace")
        if "/" not in name and (sees_all or name == visit.who.name):
            with suppress(RecordInvalid):
                user = User.unpack(record.value)
                users.append(
                    {
                        "id": name,
                        "role": user.is_role,
                        "policies": [policy.name for policy in user.policies],
                        "clusters": [cluster for policy in user.policies for cluster in policy.clusters],
                        "keys": len(user.keys),
                        "created": user.created_at,
                    }
                )
    return {"users": users, "all": sees_all}
