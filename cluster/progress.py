"""How far tasks and deployments are, in words for whoever waits for them. PURE."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from cluster.health import Health, State, last_failed, service_health, tasks_health
from cluster.lifecycle import awaited, progress_of
from cluster.records import HealthStatus, StopCode
from cluster.records.services import FAILED_HEALTH_CHECKS
from cluster.runtimes import needs_container
from cluster.state import ClusterState, ServiceView, TaskView

PULLING, HEALTHY = "pulling", "healthy"
_ORDER = (PULLING, State.STARTING, State.RUNNING, HEALTHY, State.UNHEALTHY, State.AWAY, State.STOPPING)
_FINAL = ("CannotPullContainerError", *FAILED_HEALTH_CHECKS)
_ENDED = (State.STOPPED, State.FAILED)


def task_steps(state: ClusterState, views: Sequence[TaskView]) -> Iterator[str]:
    """Yield each task's step: pulling, starting, then running or healthy; else its ``State``.

    Agents report nothing before a container runs, so ``pulling`` includes its creation. ``healthy`` takes a
    health check, the container's or a balancer's.
    """
    for view, health in zip(views, tasks_health(state, views), strict=True):
        yield _step(state, view, health)


def _step(state: ClusterState, view: TaskView, health: Health) -> str:
    if health.state is State.PENDING:
        at = state.definition(view.task.task_definition)
        return PULLING if at and needs_container(at.record) and not health.reason else State.STARTING
    if health.state is State.RUNNING:
        service = state.service(view.cluster, view.task.service) if view.task.service else None
        is_balanced = service is not None and service.service.load_balancers and state.balancer_processes
        if is_balanced or (view.status is not None and view.status.health_status is HealthStatus.HEALTHY):
            return HEALTHY
    return health.state


def tasks_progress(state: ClusterState, views: Sequence[TaskView]) -> str:
    """Return a line such as ``1 pulling, 2 healthy``."""
    counts = Counter(task_steps(state, views))
    return ", ".join(f"{counts[step]} {step}" for step in (*_ORDER, *_ENDED) if counts[step])


def service_progress(state: ClusterState, view: ServiceView, desired: int) -> str:
    """Return a line such as ``web: 1 starting, 2 healthy of 3; 1 old``, with whatever holds it up."""
    if wait := awaited(state, view):
        return f"{view.name}: {wait.reason}"
    tasks, primary = state.service_tasks(view.cluster, view.name), progress_of(view).id
    new = [task for task in tasks if task.task.started_by == primary]
    parts = [f"{tasks_progress(state, new) or 0} of {desired}"]
    if len(new) < len(tasks):
        parts.append(f"{len(tasks) - len(new)} old")
    health = service_health(state, view, desired)
    if not tasks and health.state in (State.FINISHED, State.EXITED):
        return f"{view.name}: {health.reason or health.state}"
    is_blocked = health.state is State.WAITING and not health.reason.endswith("not placed yet")
    if is_blocked or health.state in (State.FAILING, State.UNHEALTHY, State.DEGRADED):
        parts.append(health.reason)
    elif held := next((it.reason for it in tasks_health(state, new) if it.state is State.PENDING), ""):
        parts.append(held)
    return f"{view.name}: {'; '.join(parts)}"


def why_ended(view: TaskView) -> str:
    """Return why a stopped task ended, with its container's own reason and exit code."""
    assert view.status is not None
    reasons = [view.status.stopped_reason, *(container.reason for container in view.status.containers)]
    told = "; ".join(dict.fromkeys(filter(None, reasons)))
    has_exited = view.task.stopping_at is None and view.status.stop_code is not StopCode.TASK_FAILED_TO_START
    code = view.status.exit_code
    return f"{told} (exit code {code})" if has_exited and code is not None else told


def keeps_failing(state: ClusterState, view: ServiceView, crashes_max: int) -> str:
    """Return why it is no use waiting for a service's primary deployment; empty if it may still succeed.

    One task is enough that could not be pulled or failed its health checks. Others may fail once or twice
    and then work, as while their database starts: it takes ``crashes_max`` of them.
    """
    failed, last = progress_of(view).failed_tasks, last_failed(state, view)
    if not failed:
        return ""
    why = why_ended(last) if last else "it exited"
    if failed < crashes_max and not any(cause in why for cause in _FINAL):
        return ""
    return f"{failed} task{'s' if failed > 1 else ''} of {view.service.task_definition} failed: {why}"
