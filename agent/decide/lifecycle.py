"""Task lifecycle rules: the start and stop order of its containers, and the conditions that end it. PURE.

* A container starts when each of its ``dependsOn`` holds (and what it links to was started, what it has
  volumes from was made): START (running, or stopped already),
  COMPLETE (stopped with an exit code), SUCCESS (exit code 0), HEALTHY. One that can never hold any
  more, or that did not within the other container's ``startTimeout``, ends the task.
* A container stops when none that depends on it is left: the reverse of that order.
* A container with a restart policy that has run for ``restartAttemptPeriod`` and ended with a code
  that is not ignored is started again, and the task does not notice.
* An essential container that ended for good ends the task.
"""

from collections.abc import Mapping, Sequence

from agent.decide.model import LEFT, ContainerState, LocalTask, Phase
from cluster.records import (
    ContainerDefinition,
    ContainerDependency,
    DependencyCondition,
    HealthStatus,
    StopCode,
)
from cluster.records.tasks import UNKNOWN_EXIT
from journal.util.lazy import dataclass

States = Mapping[str, ContainerState]
"""By the container's name; every container of the task is there."""

_CREATED = ContainerState()
_AWAITED = {
    DependencyCondition.COMPLETE: "it must exit",
    DependencyCondition.SUCCESS: "it must exit with code 0",
    DependencyCondition.HEALTHY: "it must be HEALTHY",
}
"""The conditions for which the other container's ``startTimeout`` runs."""


@dataclass(frozen=True, slots=True)
class End:
    """Why a task ends by itself."""

    code: StopCode
    reason: str


@dataclass(frozen=True, slots=True)
class Wait:
    """What a container waits for before it starts."""

    until: float | None = None
    """When to look again though nothing changed (seconds since the epoch)."""
    reason: str | None = None
    """For a person, where it may take long."""


def restarts(container: ContainerDefinition, state: ContainerState) -> bool:
    """Say whether a stopped container is to be started again."""
    policy = container.restart_policy
    if policy is None or not policy.enabled or state.phase is not Phase.STOPPED or state.failed_to_start:
        return False
    if state.started_at is None or state.stopped_at is None or state.exit_code in policy.ignored_exit_codes:
        return False
    return state.stopped_at - state.started_at >= policy.restart_attempt_period


def has_ended(container: ContainerDefinition, state: ContainerState) -> bool:
    """Say whether a container has stopped for good, whoever may have started it again."""
    return state.phase is Phase.REVIVED or (state.phase is Phase.STOPPED and not restarts(container, state))


def essential_end(containers: Sequence[ContainerDefinition], states: States) -> End | None:
    """Return the end of the essential container that ends the task: the one that stopped first."""
    ended = [states[c.name] for c in containers if c.essential and has_ended(c, states[c.name])]
    if not ended:
        return None
    first = min(ended, key=lambda state: state.stopped_at or 0.0)
    if first.failed_to_start:
        reason = first.reason or "CannotStartContainerError: no reason is known"
        return End(StopCode.TASK_FAILED_TO_START, reason)
    return End(StopCode.ESSENTIAL_CONTAINER_EXITED, first.reason or "Essential container in task exited")


def may_start(
    container: ContainerDefinition, containers: Sequence[ContainerDefinition], states: States, wall: float
) -> Wait | End | None:
    """Return None where a container may start, what it waits for, or why it never can."""
    waits: list[Wait] = []
    for dependency in container.dependencies:
        other = next(c for c in containers if c.name == dependency.container_name)
        if _has_volumes_only(container, other.name, states[other.name]):
            continue
        verdict = _holds(dependency, other, states[other.name], wall)
        if isinstance(verdict, str):
            on = f"{dependency.container_name} {dependency.condition}"
            why = f"CannotStartContainerError: container {container.name} depends on {on}, {verdict}"
            return End(StopCode.TASK_FAILED_TO_START, why)
        if verdict is not None:
            waits.append(verdict)
    if not waits:
        return None
    until = min((wait.until for wait in waits if wait.until is not None), default=None)
    return Wait(until, next((wait.reason for wait in waits if wait.reason), None))


def may_stop(name: str, containers: Sequence[ContainerDefinition], states: States) -> bool:
    """Say whether nothing that depends on a container is left."""
    return not any(
        states[c.name].phase in LEFT
        for c in containers
        if any(dependency.container_name == name for dependency in c.dependencies)
    )


def _has_volumes_only(container: ContainerDefinition, other: str, state: ContainerState) -> bool:
    """Say whether a container wants nothing of another but its volumes, and it has them: it was made."""
    named = {dependency.container_name for dependency in container.depends_on}
    named.update(link.partition(":")[0] for link in container.links)
    return other not in named and state.failed_to_start and state.runtime_id is not None


def _holds(
    dependency: ContainerDependency, other: ContainerDefinition, state: ContainerState, wall: float
) -> Wait | str | None:
    """Return None where a dependency holds, what it waits for, or why it never will."""
    is_over = has_ended(other, state)
    if is_over and state.failed_to_start:
        return "which could not start"
    match dependency.condition:
        case DependencyCondition.START:
            if state.phase in (Phase.RUNNING, Phase.STOPPED, Phase.REVIVED) or state.attempt:
                return None
        case DependencyCondition.COMPLETE | DependencyCondition.SUCCESS if is_over:
            if state.exit_code is None:
                return UNKNOWN_EXIT
            has_failed = dependency.condition is DependencyCondition.SUCCESS and state.exit_code != 0
            return f"which exited with code {state.exit_code}" if has_failed else None
        case DependencyCondition.HEALTHY:
            if state.phase is Phase.RUNNING and state.health is HealthStatus.HEALTHY:
                return None
            if is_over:
                return (
                    "which has stopped"
                    if state.exit_code is not None
                    else f"which has stopped, and {UNKNOWN_EXIT}"
                )
    if state.phase is not Phase.RUNNING or dependency.condition not in _AWAITED:
        return Wait()
    reason = f"waits for container {other.name}: {_AWAITED[dependency.condition]}"
    if dependency.condition is DependencyCondition.HEALTHY:
        reason += f", and is {state.health or HealthStatus.UNKNOWN}"
    if other.start_timeout is None or state.started_at is None:
        return Wait(reason=reason)
    deadline = state.started_at + other.start_timeout
    if wall >= deadline:
        return f"which was not ready within its startTimeout of {other.start_timeout} s"
    return Wait(deadline, reason)


def states_of(local: LocalTask, known: Mapping[tuple[str, str], ContainerState]) -> dict[str, ContainerState]:
    """Return the state of each container of a task; of one that nothing is known of, CREATED."""
    return {c.name: known.get((local.id, c.name), _CREATED) for c in local.containers}
