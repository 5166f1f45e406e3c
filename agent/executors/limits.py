"""An executor's deadlines and resource limits, and the effect of its exit on its tasks. PURE."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from agent.decide.model import ContainerState, LocalTask
from agent.executors import wire
from agent.executors.ledger import Ending
from cluster.records import Task, TaskOverride
from journal.util.lazy import dataclass

SUBSCRIBE_S = 60.0
"""From an executor's start, from the agent's, and from the loss of its stream."""
KILL_S = 30.0
"""To end a task after KILL, on top of the grace period of its ``kill_policy``."""
OWN_MEMORY_MIB, TENANT_MEMORY_MIB = 256, 32
"""What an executor that claims no memory may use beside its tasks'."""
CPU_MIN = 100
HEADROOM_MIB = 32
TERMINATED = "REASON_EXECUTOR_TERMINATED"


@dataclass(frozen=True, slots=True)
class Deadline:
    """When an executor is stopped (monotonic), and what then becomes of its tasks."""

    at: float
    ending: Ending


def next_deadline(
    away_since: float | None, has_subscribed: bool, kills: Mapping[str, tuple[float, float]]
) -> Deadline | None:
    """``away_since``: None while it is subscribed. ``kills``: by task, when KILL was sent, and its limit."""
    if away_since is not None:
        code, again = ("REREGISTRATION", " again") if has_subscribed else ("REGISTRATION", "")
        why = f"ExecutorTimeoutError: the executor did not subscribe{again} within {SUBSCRIBE_S:g} s"
        return Deadline(away_since + SUBSCRIBE_S, Ending(wire.FAILED, f"REASON_EXECUTOR_{code}_TIMEOUT", why))
    if not kills:
        return None
    task_id, (sent_at, limit_s) = min(kills.items(), key=lambda item: sum(item[1]))
    why = f"ExecutorTimeoutError: the executor did not end task {task_id} within {limit_s:g} s of KILL"
    return Deadline(sent_at + limit_s, Ending(wire.FAILED, TERMINATED, why))


def kill_limit_s(task_info: Mapping[str, Any]) -> float:
    policy = task_info.get("kill_policy")
    return KILL_S + wire.grace_s(policy.get("grace_period") if isinstance(policy, dict) else None, 0.0)


def ending_of(state: ContainerState, *, was_stopped: bool, lost_its_agent: bool) -> Ending:
    """Return what becomes of the tasks of an executor that has ended.

    ``lost_its_agent``: the agent has restarted, and the executor's framework does not checkpoint.
    """
    if state.failed_to_start:
        why = state.reason or "CannotStartContainerError: the executor did not start"
        return Ending(wire.FAILED, "REASON_CONTAINER_LAUNCH_FAILED", why)
    if was_stopped:
        return Ending(wire.FAILED, TERMINATED, "ExecutorEndedError: the executor was shut down")
    if (state.reason or "").startswith("OutOfMemoryError"):
        return Ending(wire.FAILED, "REASON_CONTAINER_LIMITATION_MEMORY", str(state.reason))
    if lost_its_agent:
        why = "the executor exited when its agent restarted, because its framework does not set checkpoint"
        return Ending(wire.LOST, "REASON_AGENT_RESTARTED", f"ExecutorEndedError: {why}")
    how = "has ended" if state.exit_code is None else f"exited with code {state.exit_code}"
    because = f" ({state.reason})" if state.reason else ""
    return Ending(wire.FAILED, TERMINATED, f"ExecutorEndedError: the executor {how}{because}")


@dataclass(frozen=True, slots=True)
class Size:
    cpu: int
    memory: int


def size_of(executor: Task, tasks: Iterable[Task]) -> Size:
    """Return the size of an executor with these live tasks."""
    cpu = executor.cpu
    memory = executor.memory or (TENANT_MEMORY_MIB if executor.confined else OWN_MEMORY_MIB)
    for task in tasks:
        cpu, memory = cpu + task.cpu, memory + task.memory
    return Size(max(cpu, CPU_MIN), memory)


def next_size(wanted: Size, current: Size | None, used_mib: int | None) -> Size:
    """Return the limits to set. Memory does not shrink below what is in use: that would kill other tasks.

    None: not known.
    """
    if used_mib is None:
        return replace(wanted, memory=max(wanted.memory, current.memory if current else 0))
    kept = used_mib + HEADROOM_MIB
    return replace(wanted, memory=max(wanted.memory, min(kept, current.memory) if current else kept))


def sized(local: LocalTask, size: Size) -> LocalTask:
    """Return an executor's task with other limits. Its cpu is a quota only if it was one before."""
    overrides = local.task.overrides or TaskOverride()
    has_quota = overrides.cpu is not None or local.definition.cpu is not None
    container = replace(local.containers[0], cpu=size.cpu, memory=size.memory, memory_reservation=None)
    overrides = replace(
        overrides,
        cpu=size.cpu if has_quota else None,
        memory=size.memory,
        container_overrides=(),
    )
    definition = replace(local.definition, container_definitions=(container, *local.containers[1:]))
    return replace(local, task=replace(local.task, overrides=overrides), definition=definition)
