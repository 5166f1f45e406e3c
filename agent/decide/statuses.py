"""Builds a task's status report: the least advanced of its containers' statuses, and stop reason. PURE."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace

from agent.decide.lifecycle import End, States, has_ended, restarts
from agent.decide.model import ContainerState, Given, LocalTask, Phase
from cluster.records import (
    ContainerDefinition,
    ContainerStatus,
    DesiredStatus,
    HealthStatus,
    LastStatus,
    StopCode,
    TaskStatus,
)
from cluster.records.disk import is_eviction
from cluster.records.tasks import NO_CREDENTIALS
from cluster.syntax.networks import NETWORKS_LABEL

RESTARTS_KEPT = 3
"""So many within an hour raise an alarm."""
_ORDER = list(LastStatus)
_BY_SIGNAL = 128
"""Exit codes from here on."""


def task_status(
    local: LocalTask,
    states: States,
    *,
    before: TaskStatus | None,
    stopping: bool,
    end: End | None,
    waits_for: Mapping[str, str],
    wall: float,
) -> TaskStatus:
    """Return what is known of a task. ``waits_for``: for what its containers wait."""
    containers, states = local.containers, _with_known_health(states, before)
    statuses = tuple(
        _container_status(c, states[c.name], stopping, waits_for.get(c.name)) for c in containers
    )
    last = min((status.last_status for status in statuses), key=_ORDER.index)
    started = before.started_at if before is not None else None
    if last is not LastStatus.PENDING:
        started = started or _some(max, (state.started_at for state in states.values()))
    status = TaskStatus(
        last_status=last,
        containers=statuses,
        health_status=task_health(containers, states),
        pull_started_at=_some(min, (state.pull_started_at for state in states.values())),
        pull_stopped_at=_some(max, (state.pull_stopped_at for state in states.values())),
        started_at=started,
        restarted_at=_restart_times(local, states, before, wall),
    )
    if last is not LastStatus.STOPPED:
        return status
    code, reason = _why_stopped(local, end)
    # An engine may say of a short life that it began after its end.
    stopped_at = max(stopped_last(states) or wall, started or 0.0)
    ended = (states[c.name].stopped_at for c in containers if c.essential and has_ended(c, states[c.name]))
    return replace(
        with_reason(status, reason) if is_eviction(code, reason) else status,
        stop_code=code,
        stopped_reason=reason,
        execution_stopped_at=max(_some(min, ended) or stopped_at, started or 0.0),
        stopped_at=stopped_at,
        told_at=wall,
    )


def _restart_times(
    local: LocalTask, states: States, before: TaskStatus | None, wall: float
) -> tuple[float, ...] | None:
    """Only essential containers count: a sidecar may exit by design."""
    if before is None:
        return None
    essential = {container.name for container in local.containers if container.essential}
    new = sum(
        states[each.name].attempt - each.restart_count for each in before.containers if each.name in essential
    )
    return (*(before.restarted_at or ()), *[wall] * min(new, RESTARTS_KEPT))[-RESTARTS_KEPT:] or None


def with_reason(status: TaskStatus, reason: str) -> TaskStatus:
    """Give a reason to each container that has none: a job's attempt then fails, whatever its exit code."""
    containers = tuple(replace(each, reason=each.reason or reason) for each in status.containers)
    return replace(status, containers=containers)


def noting_role(
    status: TaskStatus, local: LocalTask, given: Given | None, before: TaskStatus | None
) -> TaskStatus:
    """Say that a task has no keys, as the reason of its containers that run or have failed.

    ``given``: None after the agent's restart. A job's attempts are judged by their final reasons.
    """
    reason = f"{NO_CREDENTIALS}: task role {local.role} did not exist, or did not trust tasks, at the start"
    was_noted = before is not None and any(it.reason == reason for it in before.containers)
    if status.last_status is LastStatus.PENDING or not (given.lacks_keys if given else was_noted):
        return status

    def noted(container: ContainerStatus) -> ContainerStatus:
        has_failed = 0 < (container.exit_code or 0) < _BY_SIGNAL and local.task.job is None
        is_affected = has_failed or container.last_status is LastStatus.RUNNING
        return replace(container, reason=container.reason or reason) if is_affected else container

    return replace(status, containers=tuple(map(noted, status.containers)))


def never_there(code: StopCode, reason: str | None, wall: float) -> TaskStatus:
    """Return the status of a task of which nothing was ever started here, or nothing is left to see."""
    return TaskStatus(
        last_status=LastStatus.STOPPED,
        stop_code=code,
        stopped_reason=reason or "Task stopped",
        stopped_at=wall,
    )


def is_news(before: TaskStatus | None, status: TaskStatus, *, stopping: bool) -> bool:
    """Say whether a status is worth an offer. On a task's way out, only its end is, and a stop that nobody
    else knows of."""
    known = before.last_status if before is not None else None
    if status.last_status is LastStatus.STOPPED or known is LastStatus.STOPPED:
        return known is not LastStatus.STOPPED
    if stopping:
        return before is not None and before.stopping_at != status.stopping_at is not None
    if status.last_status is LastStatus.PENDING:
        # That it waits for long is told, and that it waits no more with what comes next.
        waits = any(c.reason for c in status.containers)
        return waits and known in (None, LastStatus.PENDING) and (before is None or differs(before, status))
    return before is None or known is not LastStatus.RUNNING or differs(before, status)


def differs(before: TaskStatus, status: TaskStatus) -> bool:
    return (
        before.containers != status.containers
        or before.health_status is not status.health_status
        or before.idle is not status.idle
    )


def task_health(containers: Sequence[ContainerDefinition], states: States) -> HealthStatus | None:
    """Return the health of a task: that of its essential containers with a health check; None without."""
    found = {
        states[c.name].health or HealthStatus.UNKNOWN for c in containers if c.essential and c.is_checked
    }
    worst_first = (HealthStatus.UNHEALTHY, HealthStatus.UNKNOWN, HealthStatus.HEALTHY)
    return next((health for health in worst_first if health in found), None)


def _with_known_health(states: States, before: TaskStatus | None) -> States:
    """Return the states with the health that was reported of the same attempt, until a check has ended:
    to an agent that starts anew, it is UNKNOWN at first."""
    reported = {(c.name, c.restart_count): c.health_status for c in before.containers} if before else {}
    return {
        name: replace(state, health=reported.get((name, state.attempt)) or state.health)
        if state.phase is Phase.RUNNING and state.health is HealthStatus.UNKNOWN
        else state
        for name, state in states.items()
    }


def stopped_last(states: States) -> float | None:
    return _some(max, (state.stopped_at for state in states.values()))


def _container_status(
    container: ContainerDefinition, state: ContainerState, stopping: bool, waits_for: str | None
) -> ContainerStatus:
    last = _last(container, state, stopping)
    is_over = last is LastStatus.STOPPED
    return ContainerStatus(
        name=container.name,
        last_status=last,
        exit_code=state.exit_code if is_over else None,
        reason=(state.reason if is_over else None) or (waits_for if last is LastStatus.PENDING else None),
        runtime_id=state.runtime_id,
        image_digest=state.image_digest,
        health_status=(state.health or HealthStatus.UNKNOWN) if container.is_checked else None,
        network_bindings=state.network_bindings,
        network_interfaces=state.network_interfaces,
        restart_count=state.attempt,
        address=state.addresses[0] if state.addresses and NETWORKS_LABEL in container.docker_labels else "",
    )


def _last(container: ContainerDefinition, state: ContainerState, stopping: bool) -> LastStatus:
    if state.phase in (Phase.RUNNING, Phase.REVIVED):
        return LastStatus.RUNNING
    if state.phase is Phase.STOPPED:
        return LastStatus.RUNNING if not stopping and restarts(container, state) else LastStatus.STOPPED
    if state.phase is Phase.CREATED and stopping:
        return LastStatus.STOPPED
    return LastStatus.RUNNING if state.attempt else LastStatus.PENDING


def _why_stopped(local: LocalTask, end: End | None) -> tuple[StopCode, str]:
    if local.task.desired_status is DesiredStatus.STOPPED:
        return local.task.stop_code or StopCode.USER_INITIATED, local.task.stopped_reason or "Task stopped"
    assert end is not None, f"task {local.id} is stopped, and nothing stopped it"
    return end.code, end.reason


def _some(pick: Callable[[list[float]], float], times: Iterable[float | None]) -> float | None:
    """Return the least or the greatest of those that are known."""
    known = [time for time in times if time is not None]
    return pick(known) if known else None
