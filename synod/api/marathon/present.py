"""Apps, tasks, deployments and the queue as Marathon's JSON. PURE.

Add no member that the models of the Python client lack: it raises an error on any.
"""

import math
from collections.abc import Collection, Iterator

from cluster.network.targets import address_of
from cluster.records import DesiredStatus, HealthStatus, LastStatus
from cluster.records.marathon import AppAction, AppDeployment, AppVersion
from cluster.state import ClusterState, TaskView
from schedulers.service.view import FAILURES, is_checked
from synod.api.marathon import ids
from synod.api.marathon.catalog import AppView, Catalog, spec_of
from synod.api.marathon.containers import service_ports
from synod.api.marathon.fields import Json
from synod.api.stream.event import iso

RUNNING, STAGING, STARTING = "TASK_RUNNING", "TASK_STAGING", "TASK_STARTING"
UNREACHABLE = "TASK_UNREACHABLE"


def task_state(state: ClusterState, view: TaskView) -> str:
    """Balancers send requests to every task that is TASK_RUNNING, so only one that can serve is."""
    is_to_stop = view.is_to_stop
    if view.stopped:
        assert view.status is not None
        has_finished = view.status.has_succeeded
        return "TASK_KILLED" if is_to_stop else "TASK_FINISHED" if has_finished else "TASK_FAILED"
    if is_to_stop:
        return UNREACHABLE if view.task.abandoned else "TASK_KILLING"
    if view.last_status is not LastStatus.RUNNING:
        return STAGING
    return RUNNING if alive(view) or not is_checked(state, view) else STARTING


def alive(view: TaskView) -> bool | None:
    """Return the result of a task's health check; None if there is none yet."""
    health = view.status.health_status if view.status else None
    return None if health in (None, HealthStatus.UNKNOWN) else health is HealthStatus.HEALTHY


def task(app: AppView, view: TaskView) -> Json:
    containers = view.status.containers if view.status else ()
    host = address_of(instance := app.state.instance(view.cluster, view.instance))
    own = [it.private_ipv4_address for container in containers for it in container.network_interfaces]
    addresses = own or [host] * bool(host.replace(".", "").isdecimal() or ":" in host)
    bindings = (binding for container in containers for binding in container.network_bindings)
    started_at = view.status.started_at if view.status else None
    results = []
    if (is_alive := alive(view)) is not None:
        results = [{"alive": is_alive, "taskId": view.id, "instanceId": view.id}]
    return {
        "id": view.id,
        "appId": app.id,
        "slaveId": view.instance,
        "host": host or (instance.record.host if instance else ""),
        "ports": [binding.host_port for binding in bindings if binding.host_port],
        "servicePorts": service_ports(app.spec),
        "ipAddresses": [{"ipAddress": it, "protocol": "IPv6" if ":" in it else "IPv4"} for it in addresses],
        "state": task_state(app.state, view),
        "stagedAt": iso(view.task.created_at),
        **({} if started_at is None else {"startedAt": iso(started_at)}),
        "version": ids.version_text(_task_version(app, view)),
        "healthCheckResults": results,
    }


def _task_version(app: AppView, view: TaskView) -> int:
    """Return the newest version with its definition, of those from before the task."""
    fitting = [it.version for it in app.versions if it.task_definition == view.task.task_definition]
    started = round(view.task.created_at * 1000)  # as a version is
    if not fitting:
        is_current = view.task.task_definition == app.view.service.task_definition
        return app.version if is_current else started
    return next((version for version in fitting if version <= started), fitting[-1])


def live_tasks(catalog: Catalog, app: AppView) -> list[TaskView]:
    """Return an app's tasks that have not ended; none if the caller may not see them."""
    if not catalog.sees_tasks(app.view.service.team):
        return []
    return [view for view in app.state.service_tasks(catalog.cluster, app.view.name) if not view.stopped]


def endpoints(catalog: Catalog, app: AppView) -> Iterator[str]:
    """Yield a line for each service port, with where it is served: HAProxy's older bridges read these."""
    tasks = [it for view in live_tasks(catalog, app) if (it := task(app, view))["state"] == RUNNING]
    for index, port in enumerate(service_ports(app.spec)):
        served = [f"{it['host']}:{number}" for it in tasks for number in it["ports"][index : index + 1]]
        yield "\t".join([app.id[1:].replace("/", "_"), str(port), *served]) + "\n"


def version(stored: AppVersion) -> Json:
    return {**spec_of(stored), **_versions(stored.version, stored.config_version)}


def _versions(version: int, config_version: int) -> Json:
    times = {"lastScalingAt": version, "lastConfigChangeAt": config_version}
    shown = {name: ids.version_text(ms) for name, ms in times.items()}
    return {"version": shown["lastScalingAt"], "versionInfo": shown}


def definition(app: AppView) -> Json:
    stored = app.versions[0] if app.pending else app.applied
    is_rescaled = app.spec | {"instances": 0} == spec_of(stored) | {"instances": 0}
    return {**app.spec, **_versions(app.version, stored.config_version if is_rescaled else app.version)}


def app(catalog: Catalog, app: AppView, embed: Collection[str] = ()) -> Json:
    """``embed``: some of ``tasks`` and ``lastTaskFailure``. Counts and deployments are always there."""
    views = app.state.service_tasks(catalog.cluster, app.view.name)
    states = [(task_state(app.state, view), alive(view)) for view in views]
    unhealthy = states.count((STARTING, False))
    shown = {
        **definition(app),
        "deployments": [{"id": name} for name in catalog.locks(app.id)],
        "tasksStaged": sum(state in (STAGING, STARTING) for state, _ in states) - unhealthy,
        "tasksRunning": sum(state == RUNNING for state, _ in states) + unhealthy,
        "tasksHealthy": states.count((RUNNING, True)),
        "tasksUnhealthy": unhealthy,
    }
    if "tasks" in embed:
        shown["tasks"] = [task(app, view) for view in live_tasks(catalog, app)]
    if "lastTaskFailure" in embed and catalog.sees_tasks(app.view.service.team):
        shown |= _last_failure(app)
    return shown


def _last_failure(app: AppView) -> Json:
    ended = app.state.tasks(app.view.cluster, group=app.view.service.group, last=LastStatus.STOPPED)
    failed = [
        (view.status.stopped_at or 0.0, view)
        for view in ended
        if view.status and view.task.created_at >= app.view.service.created_at
        if alive(view) is False or (view.status.stop_code in FAILURES and _has_failed(app, view))
    ]
    if not failed:
        return {}
    at, view = max(failed, key=lambda pair: pair[0])
    shown = task(app, view)
    failure = {name: shown[name] for name in ("appId", "host", "slaveId", "state", "version")}
    return {"lastTaskFailure": {**failure, "taskId": view.id, "timestamp": iso(at), "message": message(view)}}


def _has_failed(app: AppView, view: TaskView) -> bool:
    return task_state(app.state, view) == "TASK_FAILED"


def message(view: TaskView) -> str:
    """Return why a task stops or has stopped."""
    status = view.status
    reasons = [view.task.stopped_reason or (status and status.stopped_reason)]
    if status and view.stopped and view.task.desired_status is DesiredStatus.RUNNING:
        reasons += [container.reason for container in status.containers]
        reasons += [] if status.exit_code is None else [f"exit code {status.exit_code}"]
    return "; ".join(dict.fromkeys(reason for reason in reasons if isinstance(reason, str) and reason))


def _actions(actions: tuple[AppAction, ...]) -> list[Json]:
    return [{"action": action.verb.value, "app": action.app} for action in actions]


def plan(id: str, deployment: AppDeployment) -> Json:
    steps = [{"actions": _actions(step.actions)} for step in deployment.steps]
    return {"id": id, "version": ids.version_text(deployment.version), "steps": steps}


def deployment(id: str, deployment: AppDeployment) -> Json:
    return {
        **plan(id, deployment),
        "affectedApps": sorted(action.app for action in deployment.actions),
        "affectedPods": [],
        "currentActions": [{**it, "readinessCheckResults": []} for it in _actions(deployment.current)],
        "currentStep": deployment.step + 1,
        "totalSteps": len(deployment.steps),
    }


def queue(catalog: Catalog, now: float) -> Iterator[Json]:
    """Yield the apps that have tasks left to place: for lack of room, or because of the backoff."""
    for each in catalog.visible():
        service, primary = each.view.service, each.view.service.primary
        views = catalog.state.service_tasks(catalog.cluster, each.view.name)
        wanted = [view for view in views if view.desired_status is DesiredStatus.RUNNING]
        if primary is None:
            continue
        if (count := service.desired_count - sum(it.task.started_by == primary.id for it in wanted)) > 0:
            rollout = each.view.rollout.deployment(primary.id)
            left_s = max(0, math.ceil((rollout.next_attempt_at if rollout else 0.0) - now))
            delay = {"timeLeftSeconds": left_s, "overdue": left_s == 0}
            since = ids.version_text(each.version)
            yield {"app": definition(each), "count": count, "delay": delay, "since": since}
