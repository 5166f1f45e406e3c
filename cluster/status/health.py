"""Computes the health of tasks, services, machines and load balancers, with reasons. PURE.

The console, live and past, and the commands all show what these functions return; none has a rule of its own.
They read only the cluster's records and no clock, so a revision has the same health whenever it is viewed.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from enum import StrEnum
from typing import NamedTuple

from cluster.network import targets
from cluster.records import (
    HealthStatus,
    InstanceStatus,
    LastStatus,
    RolloutState,
    ServiceStatus,
    StopCode,
    TargetState,
)
from cluster.records.preparations import NOT_PREPARED
from cluster.records.services import (
    FAILED_HEALTH_CHECKS,
    SCALED,
    STAYS,
    STUCK,
    UNABLE,
    WARNING,
    DeploymentRollout,
)
from cluster.state import ClusterState, InstanceView, Phase, ServiceView, TaskView
from cluster.state.stages import awaits_person
from cluster.status.lifecycle import awaited, left_to_run
from cluster.status.preparations import preparing


class State(StrEnum):
    """``docs/reference/console.md`` defines those that ECS does not have."""

    PENDING = "pending"
    STARTING = "starting"
    RUNNING = "running"
    UNHEALTHY = "unhealthy"
    AWAY = "away"
    STOPPING = "stopping"
    STOPPED = "stopped"
    FAILED = "failed"

    STEADY = "steady"
    SCALING = "scaling"
    DEPLOYING = "deploying"
    RECOVERING = "recovering"
    WAITING = "waiting"
    DEGRADED = "degraded"
    FAILING = "failing"
    FINISHED = "finished"
    EXITED = "exited"
    DRAINING = "draining"
    DELETED = "deleted"

    SERVING = "serving"
    NOT_SERVING = "not serving"
    DEAD = "dead"

    ACTIVE = "active"
    NOT_READY = "not ready"


class Health(NamedTuple):
    state: State
    reason: str = ""
    since: float | None = None
    """Since when the reason holds, if that is known. Shown after it, in the reader's time zone."""
    unplaced: int = 0
    """Of a service: how many tasks wait for a place."""


AGENT_AWAY = "agent away"
TARGET_CHECK = "the health check of target group"
HAPROXY_MAY_RUN = "its HAProxy may still be running"
_RUNNING = Health(State.RUNNING)


# -- tasks ----------------------------------------------------------------------------


def tasks_health(state: ClusterState, views: Sequence[TaskView]) -> Iterator[Health]:
    """Return the health of each task, including what load balancers see of it.

    It is that of the state's present revision, however late it is taken. Only look-ups happen at once.
    """
    instances = [state.instance(view.cluster, view.instance) for view in views]
    own = map(task_health, views, instances, strict=True)
    judged = targets.judged_groups(state)
    if not judged:
        return own
    cohorts = [(view.cluster, state.cohort(view)) for view in views]
    one_of_each = dict(zip(cohorts, views, strict=True))
    as_target = {key: _as_target(state, view, judged) for key, view in one_of_each.items() if key[1]}
    return map(_combined, own, map(as_target.get, cohorts), strict=True)


def _combined(own: Health, as_target: Health | None) -> Health:
    return as_target if as_target and own.state in (State.RUNNING, State.STARTING) else own


def task_health(view: TaskView, instance: InstanceView | None) -> Health:
    """Return a task's health as far as its agent reports it. ``instance``: where it is placed."""
    status, phase = view.status, view.phase
    if phase is Phase.STOPPED:
        return _ended(view)
    if instance is not None and not instance.connected:
        return Health(State.AWAY, AGENT_AWAY, instance.away_since)
    if view.is_unseen:
        trouble = instance.alive.record.trouble if instance and instance.alive else ""
        return Health(State.AWAY, f"instance {view.instance[:8]} cannot see it{trouble and f': {trouble}'}")
    if phase is Phase.STOPPING:
        return Health(State.STOPPING, view.task.stopped_reason or (status and status.stopped_reason) or "")
    if status is None or phase is Phase.PENDING:
        reasons = (container.reason for container in (status.containers if status else ()))
        return Health(State.PENDING, next(filter(None, reasons), ""))
    if status.health_status is HealthStatus.UNHEALTHY:
        names = [each.name for each in status.containers if each.health_status is HealthStatus.UNHEALTHY]
        return Health(State.UNHEALTHY, f"the health check of container {', '.join(names)} fails")
    if status.health_status is HealthStatus.UNKNOWN:
        return Health(State.STARTING, "its health check has not passed yet")
    for container in status.containers:
        if container.reason and container.last_status is status.last_status:
            return Health(State.RUNNING, container.reason)
    return _RUNNING


def _ended(view: TaskView) -> Health:
    status = view.status
    assert status is not None
    reason = status.stopped_reason or view.task.stopped_reason or ""
    has_crashed = view.stopping_at is None and status.exit_code != 0
    return Health(State.FAILED if has_crashed or was_unhealthy(view) else State.STOPPED, reason)


def was_unhealthy(view: TaskView) -> bool:
    """Whether the scheduler stopped a task for its health checks."""
    return (view.task.stopped_reason or "").removeprefix("Task ").startswith(FAILED_HEALTH_CHECKS)


def _as_target(state: ClusterState, view: TaskView, judged: Set[str]) -> Health | None:
    """Return a running task's health if a load balancer sends it no requests."""
    service = state.service(view.cluster, view.task.service) if view.task.service else None
    verdicts = targets.health_of(state, service.service, view, judged) if service else {}
    groups = {verdict: targets.group_of_arn(arn) for arn, verdict in verdicts.items()}
    if group := groups.get(TargetState.UNHEALTHY):
        seen = (each for at in state.seen(view.cluster, view.id).values() for each in at.record.targets)
        why = min((each.description for each in seen if each.group == group and each.description), default="")
        return Health(State.UNHEALTHY, f"{TARGET_CHECK} {group} fails{why and f': {why}'}")
    if group := groups.get(TargetState.INITIAL):
        return Health(State.STARTING, f"{TARGET_CHECK} {group} has not passed yet")
    return None


# -- services -------------------------------------------------------------------------


def service_health(state: ClusterState, view: ServiceView, desired: int) -> Health:
    """Return a service's health. ``desired``: how many tasks it should have; a daemon's is not stored."""
    service = view.service
    if service.status is not ServiceStatus.ACTIVE or service.primary is None:
        return Health(State.DELETED if service.status is ServiceStatus.INACTIVE else State.DRAINING)
    rollout = view.rollout.deployment(service.primary.id) or DeploymentRollout(id=service.primary.id)
    if rollout.given_up:
        reason = f"{_tasks(rollout.given_up)} exited with code {rollout.exit_code}, and will not be restarted"
        return Health(State.EXITED, reason)
    if rollout.rollout_state is RolloutState.FAILED:
        return Health(State.FAILED, rollout.rollout_state_reason)
    if wait := awaited(state, view) if desired and not service.takes_over else None:
        return Health(State.WAITING, wait.reason)
    desired = left_to_run(desired, rollout)

    cohorts = state.cohorts(view.cluster, service.group)
    sizes = [size for _, size in cohorts]
    tasks = list(zip(tasks_health(state, [first for first, _ in cohorts]), sizes, strict=True))
    newest = state.counts(view.cluster, started_by=service.primary.id)
    is_whole = newest.running >= desired and all(task.state is State.RUNNING for task, _ in tasks)
    if unhealthy := _some(tasks, State.UNHEALTHY):
        return unhealthy
    failure = _failure(state, view, rollout, desired, is_whole) if rollout.failed_tasks and desired else None
    if failure and rollout.failed_tasks <= desired and sum(sizes) < desired and (why := why_unplaced(view)):
        failure = failure._replace(reason=f"{failure.reason}; {why}")
    if failure is not None and failure.state is not State.RECOVERING:
        return failure
    away = _some(tasks, State.AWAY)
    if reason := preparing(state, view) or awaits_person(view):
        if away:
            return away._replace(state=State.DEGRADED, reason=f"{away.reason}; {reason}")
        return Health(State.DEPLOYING, reason)
    waiting = _waiting(view, desired - sum(sizes), desired - newest.running - newest.pending)
    if away:
        return away._replace(state=State.DEGRADED, unplaced=waiting.unplaced if waiting else 0)
    if unsettled := waiting or failure:
        return unsettled
    unready = _some(tasks, State.STARTING) or _some(tasks, State.PENDING)
    if rollout.rollout_state is RolloutState.IN_PROGRESS:
        return Health(State.DEPLOYING, unready.reason if unready else "")
    if unready or sum(sizes) != desired:
        return Health(State.SCALING, unready.reason if unready else "")
    return Health(State.FINISHED if rollout.succeeded and not desired else State.STEADY)


def is_seen_running(state: ClusterState, task: TaskView) -> bool:
    """Whether a task runs, and its agent could report if it did not."""
    return task.phase is Phase.RUNNING and task.is_watched_by(state.instance(task.cluster, task.instance))


def running_count(state: ClusterState, view: ServiceView) -> int:
    """Return how many of a service's tasks are known to run."""
    cohorts = state.cohorts(view.cluster, view.service.group)
    return sum(size for first, size in cohorts if is_seen_running(state, first))


def last_failed(state: ClusterState, view: ServiceView) -> TaskView | None:
    """Return the newest failed task of a service's primary deployment, if its record is still there.

    Unless the service may finish, a task that exits with 0 has failed too.
    """
    if view.service.primary is None:
        return None
    ended = state.tasks(view.cluster, started_by=view.service.primary.id, last=LastStatus.STOPPED)
    must_run = view.service.restart is None
    for task in reversed(ended):
        if _ended(task).state is State.FAILED or (must_run and task.stopping_at is None):
            return task
    return None


def _some(tasks: Sequence[tuple[Health, int]], state: State) -> Health | None:
    """Say how many of a service's tasks are in a state, with the reason of the first. ``tasks``: the health
    and the size of each cohort."""
    first = next((task for task, _ in tasks if task.state is state), None)
    if first is None:
        return None
    count, total = sum(size for task, size in tasks if task.state is state), sum(size for _, size in tasks)
    return first._replace(reason=f"{count} of {_tasks(total)}: {first.reason or state}")


def _failure(
    state: ClusterState, view: ServiceView, rollout: DeploymentRollout, desired: int, is_whole: bool
) -> Health | None:
    """Judge a service whose tasks failed lately. A crash loop stays failing between two crashes; a passed
    health check is proof enough. ``is_whole``: all its tasks are running now."""
    last = last_failed(state, view)
    reason = f"{_tasks(rollout.failed_tasks)} of {view.service.task_definition} failed"
    if last is not None and last.status is not None:
        has_exited = last.stopping_at is None and last.status.stop_code is not StopCode.TASK_FAILED_TO_START
        exit_code = last.status.exit_code if has_exited else None
        reason += f": {_ended(last).reason}{'' if exit_code is None else f' (exit code {exit_code})'}"
        if was_unhealthy(last):
            return None if is_whole else Health(State.UNHEALTHY, reason)
    elif rollout.last_failure.startswith(NOT_PREPARED):
        reason = rollout.last_failure
    return Health(State.RECOVERING if is_whole and rollout.failed_tasks <= desired else State.FAILING, reason)


def why_unplaced(view: ServiceView) -> str:
    """Return the scheduler's last event, if that says why no task starts."""
    events = (each.message.removeprefix(f"(service {view.name}) ") for each in view.rollout.events)
    event = next((each for each in events if not each.startswith((SCALED, STAYS, WARNING))), "")
    return event.removeprefix("was ") if event.startswith((UNABLE, STUCK)) else ""


def _waiting(view: ServiceView, missing: int, missing_of_newest: int) -> Health | None:
    """A rolling update lacks new tasks by design: it waits only if the scheduler's last event says so."""
    if missing_of_newest > 0 and (why := why_unplaced(view)):
        return Health(State.WAITING, why, unplaced=missing_of_newest)
    return (
        Health(State.WAITING, f"{_tasks(missing)} not placed yet", unplaced=missing) if missing > 0 else None
    )


def _tasks(count: int) -> str:
    return f"{count} task{'' if count == 1 else 's'}"


# -- machines -------------------------------------------------------------------------


def instance_health(view: InstanceView) -> Health:
    """Return the health of an instance that was not deregistered."""
    if view.alive is None:
        return Health(State.AWAY, AGENT_AWAY, view.away_since)
    if reason := view.alive.record.trouble:
        return Health(State.NOT_READY, reason)
    return Health(State.DRAINING if view.status is InstanceStatus.DRAINING else State.ACTIVE)


# -- load balancers -------------------------------------------------------------------


def balancer_names(state: ClusterState) -> list[str]:
    """Return the balancer processes that are alive, or died and still hold targets."""
    return sorted({*state.balancer_processes, *state.holds})


def process_health(state: ClusterState, name: str) -> Health:
    """Return the health of one of ``balancer_names``."""
    at = state.balancer_processes.get(name)
    if at is None:
        return Health(State.DEAD, HAPROXY_MAY_RUN)
    reason = "; ".join(at.record.troubles)
    if not at.record.serves:
        return Health(State.NOT_SERVING, reason)
    return Health(State.DEGRADED if reason else State.SERVING, reason)


def balancer_health(
    state: ClusterState, ports: Iterable[int], groups: Mapping[str, Mapping[str, int]]
) -> Health:
    """Return the health of a load balancer, or of one of its rules.

    ``ports``: of its listeners. ``groups``: for each target group that it forwards to, how many targets are
    in each ``TargetState``.
    """
    processes = {name: process_health(state, name) for name in balancer_names(state)}
    impaired = [
        f"balancer {name} is {health.state}{health.reason and f', {health.reason}'}"
        for name, health in processes.items()
        if health.state is not State.SERVING
    ]
    if not state.balancer_processes:
        if impaired:
            return Health(State.DEAD, impaired[0])
        return Health(State.NOT_SERVING, "no balancer process is running")
    served = {
        port for at in state.balancer_processes.values() if at.record.serves for port in at.record.ports
    }
    ports = sorted(ports)
    if not ports:
        return Health(State.NOT_SERVING, "it has no listener")
    if unserved := [port for port in ports if port not in served]:
        return Health(State.NOT_SERVING, "; ".join([f"port {unserved[0]} is not served", *impaired[:1]]))
    for name, counts in sorted(groups.items()):
        if not counts.get(TargetState.HEALTHY):
            is_starting = counts.get(TargetState.INITIAL) and not counts.get(TargetState.UNHEALTHY)
            reason = f"target group {name} has no healthy target"
            return Health(State.STARTING if is_starting else State.UNHEALTHY, reason)
    for name, counts in sorted(groups.items()):
        if unhealthy := counts.get(TargetState.UNHEALTHY):
            return Health(State.DEGRADED, f"target group {name}: {unhealthy} unhealthy")
    return Health(State.DEGRADED, impaired[0]) if impaired else Health(State.SERVING)
