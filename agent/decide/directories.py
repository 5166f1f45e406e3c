"""Adds the result of saving a job's directories to a stopped task's status report. PURE."""

from collections.abc import Mapping
from dataclasses import replace

from agent.decide.model import LocalTask
from cluster.codec import Record, empty_map
from cluster.records import ContainerStatus, StopCode, TaskStatus
from cluster.records.tasks import VANISHED
from journal.util.lazy import dataclass

RESTARTED = f"{VANISHED}: the machine was restarted before SYNOD_OUTPUT was saved"


@dataclass(frozen=True, slots=True, kw_only=True)
class Saved(Record):
    """What became of a task's directories."""

    output_bytes: int = 0
    output_copy: str = ""
    checkpoint_bytes: int = 0
    failure: str = ""
    """Why the task has not succeeded, whatever its exit code: ``Name: message``."""
    not_kept: str = ""
    left_out: str = ""
    lost_inputs: Mapping[str, str] = empty_map()


NOTHING_SAVED = Saved()


def may_have_succeeded(local: LocalTask, status: TaskStatus) -> bool:
    """Say whether a stopped task's output is worth saving."""
    essential = {each.name for each in local.containers if each.essential}
    return any(each.exit_code == 0 for each in status.containers if each.name in essential)


def has_run(status: TaskStatus) -> bool:
    """Say whether a stopped task may have written anything."""
    return any(each.runtime_id is not None or each.exit_code is not None for each in status.containers)


def has_left_work(status: TaskStatus) -> bool:
    """Say whether to save the files of a task that has not succeeded. One that makes way runs again."""
    return has_run(status) and status.stop_code is not StopCode.TERMINATION_NOTICE


def with_saved(local: LocalTask, status: TaskStatus, saved: Saved) -> TaskStatus:
    """Return the status to report."""
    if saved is NOTHING_SAVED:
        return status
    status = replace(
        status,
        output_bytes=saved.output_bytes or None,
        output_copy=saved.output_copy,
        checkpoint_bytes=saved.checkpoint_bytes or None,
        not_kept=saved.not_kept,
        left_out=saved.left_out,
        lost_inputs=saved.lost_inputs if status.stop_code is StopCode.TASK_FAILED_TO_START else {},
    )
    if not saved.failure:
        return status
    essential = {each.name for each in local.containers if each.essential}

    def failed(container: ContainerStatus) -> ContainerStatus:
        is_affected = container.name in essential and not container.reason
        if is_affected and saved.failure.startswith(VANISHED):
            return replace(container, reason=saved.failure, exit_code=None)
        return replace(container, reason=saved.failure) if is_affected else container

    is_cause = status.stop_code is StopCode.ESSENTIAL_CONTAINER_EXITED and may_have_succeeded(local, status)
    reason = saved.failure if is_cause else status.stopped_reason
    return replace(status, containers=tuple(map(failed, status.containers)), stopped_reason=reason)
