"""What a container's ``post_start`` commands mean for its state. PURE.

Until they have succeeded it counts as starting, so its task is not reported as running and nothing that
depends on it starts. If one fails, or the container exits with 0 before they have run, it failed to start.
"""

from collections.abc import Mapping
from dataclasses import replace

from agent.decide.lifecycle import End, States
from agent.decide.model import ContainerState, LocalTask, Phase
from cluster.records import StopCode
from journal.util.lazy import dataclass

FAILED = "CannotStartContainerError: post_start"
WAITS = "waits for its post_start commands"


@dataclass(frozen=True, slots=True)
class Progress:
    """How far the commands are, in one attempt of a container."""

    attempt: int = 0
    succeeded: int = 0
    failure: str = ""


Known = Mapping[tuple[str, str], Progress]
"""By (task, container)."""


def progress_in(known: Known, where: tuple[str, str], attempt: int) -> Progress:
    progress = known.get(where)
    return progress if progress and progress.attempt == attempt else Progress(attempt)


def unfinished(local: LocalTask, states: States, known: Known) -> dict[str, Progress]:
    """Return, by container, the progress of those whose commands have not all succeeded."""
    return {
        container.name: progress
        for container in local.containers
        if container.options.post_start
        for progress in [progress_in(known, (local.id, container.name), states[container.name].attempt)]
        if progress.succeeded < len(container.options.post_start)
    }


def with_post_start(states: States, pending: Mapping[str, Progress]) -> dict[str, ContainerState]:
    """Return the states as they count for their task. ``pending``: from ``unfinished``."""
    return {
        name: _state(state, pending[name]) if name in pending else state for name, state in states.items()
    }


def failure_of(pending: Mapping[str, Progress]) -> End | None:
    """Return why a task ends, if a command has failed."""
    reason = next((progress.failure for progress in pending.values() if progress.failure), "")
    return End(StopCode.TASK_FAILED_TO_START, reason) if reason else None


def _state(state: ContainerState, progress: Progress) -> ContainerState:
    if state.phase is Phase.RUNNING:
        return replace(state, phase=Phase.STARTING)
    if state.phase in (Phase.STOPPED, Phase.REVIVED) and state.exit_code == 0:
        reason = state.reason or progress.failure or f"{FAILED} had not finished when the container exited"
        return replace(state, failed_to_start=True, reason=reason)
    return state
