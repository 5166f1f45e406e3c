"""Finds the Batch jobs whose status a commit changes, and builds the details of their events. PURE.

Only jobs whose own records a commit writes are looked at, and of an array only the children that are placed
or were until then. So an array that waits, or is cancelled, makes one event whatever its size.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from cluster.keys import Kind, Parsed
from cluster.records.jobs import Attempt
from cluster.state import ClusterState
from cluster.syntax.index_sets import members
from schedulers.job import outcomes
from synod.api.batch import find, present
from synod.api.batch.arns import BatchArns
from synod.api.batch.statuses import Status, Statuses, status_of, statuses_of

SOURCE = "aws.batch"
_KINDS = (Kind.JOB, Kind.JOB_STATUS, Kind.STEP, Kind.OPEN_ATTEMPT)


class Before(NamedTuple):
    """A job before a commit."""

    cluster: str
    job: str
    status: Status | None
    """None: there was no such Batch job."""
    statuses: Statuses
    placed: Mapping[int, Attempt]
    """By index."""


def before(state: ClusterState, changed: Sequence[Parsed]) -> list[Before]:
    """Return the jobs that a commit may change, from the state to which it has not been applied."""
    names = {(key.cluster, key.job) for key in changed if key.kind in _KINDS}
    tasks = (state.task(key.cluster, key.task) for key in changed if key.kind is Kind.STATUS)
    names |= {(view.cluster, view.task.job.job) for view in tasks if view and view.task.job}
    return [_before(state, *name) for name in sorted(names)]


def _before(state: ClusterState, cluster: str, job_id: str) -> Before:
    if (job := find.job_in(state, cluster, job_id)) is None:
        return Before(cluster, job_id, None, {}, {})
    statuses = statuses_of(state, job.view)
    placed = {at.record.index: at.record for at in job.view.open.values() if at.record.instance}
    return Before(cluster, job_id, status_of(job, statuses), statuses, placed)


def changes(
    state: ClusterState, job: find.BatchJob, was: Before, arns: BatchArns
) -> Iterator[dict[str, Any]]:
    """Yield the details of a job's events: those of its children, then its own."""
    statuses, moved = statuses_of(state, job.view), list[find.BatchJob]()
    if job.is_parent and was.statuses:
        placed = (
            statuses[Status.STARTING] | statuses[Status.RUNNING] | sum(1 << index for index in was.placed)
        )
        changed = sum(statuses[status] & ~was.statuses[status] for status in Status)
        moved += (job._replace(child=index) for index in members(changed & placed))
    if status_of(job, statuses) is not was.status:
        moved.append(job)
    for each in moved:
        snapshot = present.snapshot(state, each, statuses)
        attempt = None if each.is_parent or snapshot.current else was.placed.get(each.child or 0)
        yield present.detail(arns, snapshot, [_ended(state, was.cluster, attempt)] if attempt else [])


def _ended(state: ClusterState, cluster: str, attempt: Attempt) -> Attempt:
    """The records of ended attempts are not in the state, but the task of the latest one still is."""
    task = state.task(cluster, attempt.task)
    if task is None or task.status is None or not task.stopped:
        return attempt
    return outcomes.ended(attempt, task.status, None, 0.0, has_other=False)
