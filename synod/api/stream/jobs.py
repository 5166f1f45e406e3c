"""Finds the jobs and steps whose state a commit changes, and builds the details of their events. PURE.

A task that waits has no record, and so no event: a job makes a few events for each step, whatever its count.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from cluster.keys import Kind, Parsed
from cluster.records.jobs import JobState, StepProgress
from cluster.state import ClusterState, JobView
from cluster.state.jobs import Tally
from synod.api.aws.arns import Arns
from synod.api.stream.event import Type, iso

SOURCE = "synod.jobs"
_KINDS = (Kind.JOB, Kind.JOB_STATUS, Kind.STEP)


class Before(NamedTuple):
    """A job before a commit."""

    cluster: str
    job: str
    state: JobState | None
    """None: there was no such job."""
    steps: Mapping[str, str]
    """The states of the steps that the commit writes."""


def job_arn(arns: Arns, cluster: str, job_id: str) -> str:
    return arns.arn("synod", f"job/{cluster}/{job_id}")


def before(state: ClusterState, changed: Sequence[Parsed]) -> list[Before]:
    """Return the jobs that a commit changes, from the state to which it has not been applied."""
    written: dict[tuple[str, str], list[str]] = {}
    for key in (it for it in changed if it.kind in _KINDS):
        written.setdefault((key.cluster, key.job), []).extend([key.name] * (key.kind is Kind.STEP))
    jobs = []
    for (cluster, job_id), steps in sorted(written.items()):
        view = state.job(cluster, job_id)
        states = {name: _step_state(view.progress(name)) for name in steps} if view else {}
        jobs.append(Before(cluster, job_id, view.state if view else None, states))
    return jobs


def changes(view: JobView, was: Before, arns: Arns) -> Iterator[tuple[Type, dict[str, Any]]]:
    """Yield the details of a job's events. A job starts before its steps, and ends after them."""
    job, status = view.job, view.status
    moved = {name for name, state in was.steps.items() if state != _step_state(view.progress(name))}
    if len(job.steps) == 1:  # the job's event says it all
        moved = set()
    if status.collected or (not moved and status.state is was.state):  # deleted steps seem to wait
        return
    tallies = view.tallies(filter(None, map(job.step, moved)) if status.state is was.state else None)
    whose = {
        "clusterArn": arns.arn("ecs", f"cluster/{view.cluster}"),
        "jobId": view.id,
        "jobName": job.name,
        "team": job.team,
        "owner": job.owner,
        "submittedBy": job.source,
        "priority": job.priority,
        "retries": job.retries,
    }
    own = []
    if status.state is not was.state:
        times = _times(submittedAt=job.submitted_at, startedAt=status.started_at, endedAt=status.ended_at)
        detail = {"state": str(status.state), "reason": status.reason, "tasks": _counts(tallies.values())}
        own.append((Type.JOB, {**whose, **detail, **times}))
    if not status.state.has_ended:
        yield from own
    for step in job.ordered_steps() if moved else ():
        if step.name in moved:
            progress = view.progress(step.name)
            times = _times(startedAt=progress.started_at, endedAt=progress.ended_at)
            detail = {"step": step.name, "state": _step_state(progress), "reason": progress.reason}
            yield Type.STEP, {**whose, **detail, "tasks": _counts([tallies[step.name]]), **times}
    if status.state.has_ended:
        yield from own


def _step_state(progress: StepProgress) -> str:
    """Like a job, a step runs from its first placed task to its end, also while its other tasks wait."""
    if progress.ended_at is None:
        return "RUNNING" if progress.begun else "WAITING"
    ends = (name for name in ("failed", "cancelled", "skipped") if getattr(progress, name))
    return next(ends, "succeeded").upper()


def _counts(tallies: Iterable[Tally]) -> dict[str, int]:
    counts = Counter[str]()
    for tally in tallies:
        counts.update({name: indexes.bit_count() for name, indexes in tally._asdict().items()})
    return dict(counts)


def _times(**times: float | None) -> dict[str, str]:
    return {name: iso(seconds) for name, seconds in times.items() if seconds is not None}
