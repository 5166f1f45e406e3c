"""What people do with jobs. The scheduler's offers are made in ``schedulers.job``. PURE."""

from __future__ import annotations

from dataclasses import replace

from cluster import keys
from cluster.offers.common import put_if
from cluster.records.jobs import ATTEMPT_NUMBERS, Cancellation, Job, JobState
from cluster.records.transitions import IllegalTransition
from cluster.state import JobView
from journal.offers import Offer

RETRIES_MAX = 100


def submit_job(cluster: str, job_id: str, job: Job) -> Offer:
    """Rejected if the id is taken. The job's team must have a share, or its tasks wait until it has."""
    return put_if(keys.job(cluster, job_id), 0, job, f"submit job {job_id}")


def cancel_job(view: JobView, cancellation: Cancellation) -> Offer | None:
    """None: it has ended, or is being cancelled as thoroughly already."""
    before = view.job.cancellation
    if view.state.has_ended or (before and before.stops_tasks >= cancellation.stops_tasks):
        return None
    job = replace(view.job, cancellation=cancellation)
    return put_if(keys.job(view.cluster, view.id), view.desired.revision, job, f"cancel job {view.id}")


def retry_job(view: JobView) -> Offer:
    """Run again what has not succeeded. Raises ``IllegalTransition`` with the reason why that cannot be."""
    if view.observed is None or not view.state.has_ended:
        raise IllegalTransition(f"job {view.id} has not ended")
    if view.state is JobState.SUCCEEDED:
        raise IllegalTransition(f"job {view.id} has succeeded: there is nothing to retry")
    if view.status.collected:
        raise IllegalTransition(f"job {view.id} has expired, and its records are being deleted")
    highest = max((at.record.highest_attempt for at in view.steps.values()), default=0)
    if view.job.retries >= RETRIES_MAX or highest > ATTEMPT_NUMBERS // 2:
        raise IllegalTransition(f"job {view.id} has been retried too often: submit it again")
    job = replace(view.job, retries=view.job.retries + 1, cancellation=None)
    ended = keys.job_status(view.cluster, view.id), view.observed.revision
    return put_if(keys.job(view.cluster, view.id), view.desired.revision, job, f"retry job {view.id}", ended)
