"""Batch's status of a job, and of each child of an array, from the job's records. PURE.

No job is ever SUBMITTED: the call that submits it returns when it is already waiting for its turn.
"""

from collections.abc import Mapping
from enum import StrEnum

from cluster.records.jobs import JobState, Step
from cluster.state import ClusterState, JobView
from cluster.syntax.index_sets import below, unpacked
from synod.api.batch.find import BatchJob


class Status(StrEnum):
    SUBMITTED = "SUBMITTED"
    PENDING = "PENDING"
    RUNNABLE = "RUNNABLE"
    STARTING = "STARTING"
    RUNNING = "RUNNING"
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"

    @property
    def has_ended(self) -> bool:
        return self in (Status.SUCCEEDED, Status.FAILED)


Statuses = Mapping[Status, int]
"""The tasks of a job by status, as ``cluster.syntax.index_sets``. Each task is in exactly one."""


def statuses_of(state: ClusterState, view: JobView) -> Statuses:
    step = view.job.steps[0]
    tally, starting = view.tallies()[step.name], 0
    for attempt in (at.record for at in view.open.values() if at.record.is_placed):
        task = state.task(view.cluster, attempt.task)
        if task is not None and (task.status is None or task.status.started_at is None):
            starting |= 1 << attempt.index
    ready = _ready(state, view, step, tally.succeeded) | unpacked(view.progress(step.name).begun)
    return {
        Status.SUBMITTED: 0,
        Status.PENDING: tally.waiting & ~ready,
        Status.RUNNABLE: tally.waiting & ready,
        Status.STARTING: tally.running & starting,
        Status.RUNNING: tally.running & ~starting,
        Status.SUCCEEDED: tally.succeeded,
        Status.FAILED: tally.failed | tally.skipped | tally.cancelled,
    }


def status_of(job: BatchJob, statuses: Statuses) -> Status:
    """An array is PENDING until all its children have ended."""
    if not job.is_parent:
        return next(status for status, indexes in statuses.items() if indexes >> (job.child or 0) & 1)
    if statuses[Status.SUCCEEDED] == below(job.step.count):
        return Status.SUCCEEDED
    return Status.PENDING if job.view.state in (JobState.WAITING, JobState.RUNNING) else Status.FAILED


def _ready(state: ClusterState, view: JobView, step: Step, succeeded: int) -> int:
    """Return the tasks whose dependencies have all succeeded."""
    ready = succeeded << 1 | 1 if step.sequential else below(step.count)
    for dependency in step.after:
        other = state.job(view.cluster, dependency.job or view.id)
        of_other = other.job.step(dependency.step) if other else None
        if other and of_other:
            done = unpacked(other.progress(of_other.name).succeeded)
            ready &= done if dependency.each else -(done == below(of_other.count))
    return ready
