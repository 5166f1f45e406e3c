"""Offers for user operations on jobs. The scheduler's offers are built in ``schedulers.job``. PURE."""

from collections.abc import Mapping
from dataclasses import replace
from functools import reduce
from operator import or_

from cluster import keys
from cluster.offers.common import put_if
from cluster.records.jobs import ATTEMPT_NUMBERS, Cancellation, Job, JobState
from cluster.records.transitions import IllegalTransition
from cluster.state import JobView
from cluster.syntax.index_sets import below, packed, unpacked
from journal.offers import Offer

RETRIES_MAX = 100
Tasks = Mapping[str, int]
"""By step, a set of its tasks (``cluster.syntax.index_sets``)."""


def submit_job(cluster: str, job_id: str, job: Job) -> Offer:
    """Rejected if the id is taken. The job's team must have a share, or its tasks wait until it has."""
    return put_if(keys.job(cluster, job_id), 0, job, f"submit job {job_id}")


def cancel_job(view: JobView, cancellation: Cancellation) -> Offer | None:
    """None: it has ended, or is being cancelled as thoroughly already."""
    before = view.job.cancellation
    if view.state.has_ended or (before and before.stops_tasks >= cancellation.stops_tasks):
        return None
    return change_job(view, replace(view.job, cancellation=cancellation), "cancel")


def cancel_tasks(view: JobView, tasks: Tasks) -> Offer | None:
    """Cancel some tasks, and let the rest go on. None: all of them have ended."""
    if not (live := with_gangs(view, unfinished(view, tasks))):
        return None
    return change_job(view, replace(view.job, cancelled=_joined(view.job.cancelled, live)), "cancel tasks of")


def unfinished(view: JobView, tasks: Tasks) -> Tasks:
    """Return those of the tasks that wait or run."""
    steps = () if view.state.has_ended else (step for step in view.job.steps if step.name in tasks)
    live = {
        name: tasks[name] & (tally.waiting | tally.running) for name, tally in view.tallies(steps).items()
    }
    return {name: indexes for name, indexes in live.items() if indexes}


def change_job(view: JobView, job: Job, verb: str = "change") -> Offer:
    return put_if(keys.job(view.cluster, view.id), view.desired.revision, job, f"{verb} job {view.id}")


def retry_job(view: JobView, tasks: Tasks | None = None) -> Offer:
    """Run again what has not succeeded, or only these ``tasks``, for which the job need not have ended.

    Raises ``IllegalTransition`` with the reason why that cannot be.
    """
    if view.observed is None or not (view.state.has_ended or (tasks and not view.job.cancellation)):
        raise IllegalTransition(f"job {view.id} has not ended")
    if view.state is JobState.SUCCEEDED:
        raise IllegalTransition(f"job {view.id} has succeeded: there is nothing to retry")
    if view.status.collected:
        raise IllegalTransition(f"job {view.id} has expired, and its records are being deleted")
    highest = max((at.record.highest_attempt for at in view.steps.values()), default=0)
    if view.job.retries >= RETRIES_MAX or highest > ATTEMPT_NUMBERS // 2:
        raise IllegalTransition(f"job {view.id} has been retried too often: submit it again")
    job = replace(view.job, retries=view.job.retries + 1, cancellation=None, retried={}, cancelled={})
    if tasks is not None:
        job = _only(view, job, tasks)
    if not view.state.has_ended:  # its status changes all the time
        return change_job(view, job, "retry")
    ended = keys.job_status(view.cluster, view.id), view.observed.revision
    return put_if(keys.job(view.cluster, view.id), view.desired.revision, job, f"retry job {view.id}", ended)


def _only(view: JobView, job: Job, tasks: Tasks) -> Job:
    """Return a job whose retry is for those of ``tasks`` that have failed or were cancelled."""
    tallies = view.tallies()
    again = with_gangs(
        view, {name: it & (tallies[name].failed | tallies[name].cancelled) for name, it in tasks.items()}
    )
    if not again:
        raise IllegalTransition(f"none of these tasks of job {view.id} has failed or was cancelled")
    affected: dict[str, int] = {}
    for step in view.job.ordered_steps():
        after = ((it, affected[it.step]) for it in step.after if not it.job and affected[it.step])
        later = reduce(or_, (indexes if it.each else below(step.count) for it, indexes in after), 0)
        if later & tallies[step.name].running:  # its result would be stale
            raise IllegalTransition(f"step {step.name} comes after them, and runs: wait for it, or cancel it")
        affected[step.name] = later | again.get(step.name, 0)
    is_pending = view.observed is not None and view.observed.record.retries != view.job.retries
    cancelled = {name: unpacked(text) & ~again.get(name, 0) for name, text in view.job.cancelled.items()}
    return replace(
        job,
        retried=_joined(view.job.retried if is_pending else {}, again),
        cancelled={name: packed(indexes) for name, indexes in cancelled.items() if indexes},
    )


def with_gangs(view: JobView, tasks: Tasks) -> Tasks:
    """Return the steps that have any of the tasks; a gang with all of its own."""
    steps = (step for step in view.job.steps if tasks.get(step.name))
    return {step.name: below(step.count) if step.gang else tasks[step.name] for step in steps}


def _joined(stored: Mapping[str, str], more: Tasks) -> dict[str, str]:
    return {**stored, **{name: packed(unpacked(stored.get(name, "")) | it) for name, it in more.items()}}
