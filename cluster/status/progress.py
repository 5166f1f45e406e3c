"""Progress messages for users who wait for tasks and deployments. PURE."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from enum import Enum, auto

from cluster.containers.runtimes import needs_container
from cluster.network.targets import group_of_arn
from cluster.records import HealthStatus, StopCode
from cluster.records.preparations import NOT_PREPARED
from cluster.records.services import FAILED_HEALTH_CHECKS
from cluster.state import ClusterState, Phase, ServiceView, TaskView
from cluster.state.stages import awaits_person, baking
from cluster.status.health import Health, State, last_failed, service_health, tasks_health
from cluster.status.lifecycle import awaited, progress_of
from cluster.status.preparations import preparing

PULLING, HEALTHY = "pulling", "healthy"
_ORDER = (PULLING, State.STARTING, State.RUNNING, HEALTHY, State.UNHEALTHY, State.AWAY, State.STOPPING)
_NOT_LOGGED_IN = re.compile(
    "no basic auth|unauthorized|access denied|authoriz[a-z]+ failed|denied:", re.IGNORECASE
)
_ENDED = (State.STOPPED, State.FAILED)


class Cause(Enum):
    """Why a task failed."""

    IMAGE = auto()
    LOGIN = auto()
    START = auto()
    BALANCER_CHECK = auto()
    OWN_CHECK = auto()
    EXIT = auto()


def task_steps(state: ClusterState, views: Sequence[TaskView]) -> Iterator[str]:
    """Yield each task's step: pulling, starting, then running or healthy; else its ``State``.

    Agents report only a long pull, so a task counts as ``pulling`` until it runs, unless another
    of ``views`` already runs its definition on that instance. ``healthy`` takes a health check, the
    container's or a balancer's.
    """
    pulled = {(it.instance, it.task.task_definition) for it in views if it.phase is Phase.RUNNING}
    for view, health in zip(views, tasks_health(state, views), strict=True):
        yield _step(state, view, health, has_image=(view.instance, view.task.task_definition) in pulled)


def _step(state: ClusterState, view: TaskView, health: Health, *, has_image: bool) -> str:
    if health.state is State.PENDING:
        at = state.definition(view.task.task_definition)
        is_pulling = at and needs_container(at.record) and not (has_image or health.reason)
        return PULLING if is_pulling or health.reason.startswith(PULLING) else State.STARTING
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
    if not view.service.takes_over and (wait := awaited(state, view)):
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
    if is_blocked or health.state in (State.RECOVERING, State.FAILING, State.UNHEALTHY, State.DEGRADED):
        parts.append(health.reason)
    elif (
        held := preparing(state, view)
        or awaits_person(view)
        or baking(view)
        or next((it.reason for it in tasks_health(state, new) if it.state is State.PENDING), "")
    ):
        parts.append(held)
    return f"{view.name}: {'; '.join(parts)}"


def awaited_check(state: ClusterState, view: ServiceView) -> str:
    """Return which check a service's running tasks have yet to pass; empty if none has to."""
    tasks = state.service_tasks(view.cluster, view.name)
    healths = zip(tasks, tasks_health(state, tasks), strict=True)
    statuses = [task.status for task, health in healths if health.state is State.STARTING]
    if not statuses:
        return ""
    if any(status and status.health_status is HealthStatus.UNKNOWN for status in statuses):
        return "waiting for the container's health check to pass"
    if not any(at.record.serves for at in state.balancer_processes.values()):
        return "waiting for a load balancer: none is running"
    waiting = f"waiting for the container to {balancer_checks(state, view)}"
    troubled = [
        name
        for name, at in sorted(state.balancer_processes.items())
        if at.record.serves and at.record.troubles
    ]
    return f"{waiting}, or for balancer {troubled[0]} (see `synod status`)" if troubled else waiting


def balancer_checks(state: ClusterState, view: ServiceView) -> str:
    """Return what the balancers expect of a service's container, such as ``answer GET / at port 80``."""
    checks, primary = [], view.service.primary
    definition = state.definition(view.service.task_definition)
    containers = definition.record.container_definitions if definition else ()
    processes = {container.name for container in containers if not container.image}
    for entry in (primary and primary.load_balancers) or view.service.load_balancers:
        at = state.target_groups.get(group_of_arn(entry.target_group_arn))
        is_http = at is not None and at.record.health_check_protocol != "TCP"
        what = f"answer GET {at.record.health_check_path}" if at and is_http else "accept connections"
        variable = "$SYNOD_PORT_" if entry.container_name in processes else ""
        checks.append(f"{what} at port {variable}{entry.container_port}")
    return " and ".join(dict.fromkeys(checks))


def cause_of(view: TaskView) -> Cause:
    """Return why a stopped task failed."""
    assert view.status is not None
    reason = (view.task.stopped_reason or "").removeprefix("Task ")
    if reason.startswith(FAILED_HEALTH_CHECKS):
        return Cause.BALANCER_CHECK if reason.startswith("failed ELB") else Cause.OWN_CHECK
    cause = cause_in(why_ended(view))
    has_started = cause is Cause.START and view.status.stop_code is not StopCode.TASK_FAILED_TO_START
    return Cause.EXIT if has_started else cause


def cause_in(reason: str) -> Cause:
    """Return why a task could not start."""
    if "CannotPullContainerError" not in reason:
        return Cause.START
    return Cause.LOGIN if _NOT_LOGGED_IN.search(reason) else Cause.IMAGE


def why_ended(view: TaskView) -> str:
    """Return why a stopped task ended, with its container's own reason and exit code."""
    assert view.status is not None
    reasons = [view.status.stopped_reason, *(container.reason for container in view.status.containers)]
    told = "; ".join(dict.fromkeys(filter(None, reasons)))
    has_exited = view.stopping_at is None and view.status.stop_code is not StopCode.TASK_FAILED_TO_START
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
    if (why := progress_of(view).last_failure).startswith(NOT_PREPARED):
        return why
    cause = cause_of(last) if last else Cause.EXIT
    if failed < crashes_max and cause in (Cause.START, Cause.EXIT):
        return ""
    why = why_ended(last) if last else "its command ended"
    if cause is Cause.EXIT and not (last and last.status and last.status.exit_code != 0):
        why += ", and a service's command must keep running"
    if cause is Cause.BALANCER_CHECK and (checks := balancer_checks(state, view)):
        why = f"it did not {checks}, as the load balancer's health check requires"
    return f"{failed} task{'s' if failed > 1 else ''} of {view.service.task_definition} failed: {why}"
