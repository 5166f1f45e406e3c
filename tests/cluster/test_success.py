"""Every reader of a task's end agrees on whether it succeeded."""

from dataclasses import asdict

import pytest

from agent.docker.restarts import STOPPED
from cluster.ops import task_row
from cluster.records import ContainerStatus, LastStatus, StopCode, Task, TaskStatus
from cluster.records.jobs import Attempt, Outcome
from cluster.records.tasks import UNKNOWN_EXIT
from cluster.state import At, TaskView
from journal.types import Revision
from schedulers.job.outcomes import ended
from synod.api.marathon.present import task_state
from synod.api.mesos.updates import end_of
from synod.cli.tasks import _has_succeeded

EXITED, NOT_STARTED = StopCode.ESSENTIAL_CONTAINER_EXITED, StopCode.TASK_FAILED_TO_START


def stopped(code: StopCode, reason: str, *exit_codes: int | None) -> TaskView:
    containers = tuple(
        ContainerStatus(
            name=f"c{index}",
            last_status=LastStatus.STOPPED,
            exit_code=exit_code,
            reason=STOPPED if exit_code is None else None,
        )
        for index, exit_code in enumerate(exit_codes)
    )
    status = TaskStatus(
        last_status=LastStatus.STOPPED, containers=containers, stop_code=code, stopped_reason=reason
    )
    task = Task(task_definition="f:1", cpu=0, memory=1)
    return TaskView(
        cluster="c", instance="i", id="t", desired=At(task, Revision(1)), observed=At(status, Revision(2))
    )


@pytest.mark.parametrize(
    ("view", "outcome", "in_mesos"),
    [
        pytest.param(stopped(EXITED, "exited", 0, 0), Outcome.SUCCEEDED, "TASK_FINISHED", id="own"),
        pytest.param(stopped(EXITED, "exited", 1, 0), Outcome.FAILED, "TASK_FAILED", id="failed"),
        pytest.param(stopped(EXITED, STOPPED, None, 0), Outcome.LOST, "TASK_LOST", id="main-vanished"),
        pytest.param(stopped(EXITED, STOPPED, 0, None), Outcome.LOST, "TASK_LOST", id="sidecar-vanished"),
        pytest.param(stopped(NOT_STARTED, UNKNOWN_EXIT, 0, None), Outcome.LOST, "TASK_LOST", id="awaited"),
        pytest.param(stopped(NOT_STARTED, "no image", 0), Outcome.FAILED, "TASK_FAILED", id="only-its-init"),
        pytest.param(
            stopped(StopCode.TERMINATION_NOTICE, "deregistered", 0), Outcome.LOST, "TASK_LOST", id="stopped"
        ),
    ],
)
def test_only_a_task_that_exits_by_itself_succeeds(view: TaskView, outcome: Outcome, in_mesos: str) -> None:
    attempt = Attempt(step="s", index=0, number=1, task=view.id)
    assert ended(attempt, view.status, None, 0.0, has_other=False).outcome is outcome
    assert end_of(view)["state"] == in_mesos
    has_succeeded = outcome is Outcome.SUCCEEDED
    assert view.status.has_succeeded == has_succeeded
    assert _has_succeeded(asdict(task_row(view))) == has_succeeded, "synod run --wait"
    assert (task_state(None, view) == "TASK_FINISHED") == has_succeeded, "Marathon"
