"""Helpers shared by all job interfaces: job ids, lookup by id or name, and past attempts."""

import random
from collections.abc import AsyncGenerator, Callable, Iterable
from dataclasses import replace

from cluster import keys
from cluster.batch.submission import SLURM_ID_FIRST, SLURM_IDS
from cluster.codec import RecordInvalid
from cluster.excerpt import Excerpt
from cluster.feed import Feed
from cluster.ops import ClusterError, near
from cluster.records.jobs import Attempt, Awaited, Dependency, Job
from cluster.state import ClusterState, JobView
from journal.client import Journal
from journal.offers import prefix_range

PAGE_TASKS = 500


class JobNotFound(ClusterError):
    """No job has that id or name."""


def new_job_id(name: str, rng: random.Random) -> str:
    """Return ``<name>-<6 hex digits>``. It may be taken: then ``submit_job`` is rejected, so draw again."""
    return keys.job_id(name, f"{rng.getrandbits(24):06x}")


def slurm_id(job_id: str) -> int | None:
    """Return the number that a job's script has as ``SLURM_JOB_ID``, or as ``SLURM_ARRAY_JOB_ID``."""
    try:
        return SLURM_ID_FIRST + int(job_id.rpartition("-")[2], 16) % SLURM_IDS
    except ValueError:
        return None


def after_jobs(job: Job, others: Iterable[Dependency]) -> Job:
    """Return a job whose first steps also wait for other jobs."""
    awaited = tuple(others)
    steps = (
        replace(step, after=tuple(dict.fromkeys((*step.after, *awaited))))
        if all(other.job for other in step.after)
        else step
        for step in job.steps
    )
    return replace(job, steps=tuple(steps))


def namesakes(state: ClusterState, cluster: str, job: Job) -> list[Dependency]:
    """Return a dependency on the end of each unfinished job that has the same name and submitter."""
    return [
        Dependency(step="", job=view.id, awaits=Awaited.END)
        for view in all_jobs(state, cluster)
        if (view.job.name, view.job.team, view.job.owner) == (job.name, job.team, job.owner)
        and not view.state.has_ended
    ]


def find_job(
    state: ClusterState, cluster: str, text: str, is_visible: Callable[[JobView], bool] = lambda _view: True
) -> JobView:
    """Return the job with this id, or else the newest one with this name. Raises ``JobNotFound``.

    A job that is not visible is neither found nor suggested.
    """
    if (view := state.job(cluster, text)) and is_visible(view):
        return view
    views = [view for view in all_jobs(state, cluster) if is_visible(view)]
    if named := [view for view in views if view.job.name == text]:
        return named[-1]
    # Each job once: by its id only if the text looks like one.
    known = {it.id if text.startswith(f"{it.job.name}-") else it.job.name: None for it in reversed(views)}
    raise JobNotFound(f"cluster {cluster} has no job {text[:300]}{near(text, known)}")


def all_jobs(state: ClusterState, cluster: str) -> list[JobView]:
    """Return the jobs of a cluster, oldest first."""
    views = filter(None, (state.job(cluster, job_id) for job_id in state.jobs(cluster)))
    return sorted(views, key=lambda view: (view.job.submitted_at, view.id))


async def ended_attempts(
    journal: Journal,
    cluster: str,
    job_id: str,
    step: str,
    indexes: range | None = None,
    *,
    limit: int | None = None,
) -> list[Attempt]:
    """Return the ended attempts of a step, or of some consecutive tasks of it, by index and number.

    Those that have not ended are ``JobView.open``. A record that cannot be decoded is left out.
    """
    start, end = prefix_range(keys.attempts_of(cluster, job_id, step))
    if indexes is not None:
        if not indexes:
            return []
        start, end = (keys.attempts_of_task(cluster, job_id, step, n) for n in (indexes.start, indexes.stop))
    reply = await journal.scan(start, end, limit=limit)
    return list(decoded_attempts(record.value for _key, record in reply.items))


async def attempt_pages(
    journal: Journal, feed: Feed | Excerpt, cluster: str, job_id: str, step: str, indexes: range
) -> AsyncGenerator[list[Attempt]]:
    """Yield the attempts of some tasks that were placed, ended or not, by index and number."""
    for start in range(indexes.start, indexes.stop, PAGE_TASKS):
        page = range(start, min(start + PAGE_TASKS, indexes.stop))
        # First: an attempt that ends meanwhile is found twice, not lost.
        view = feed.state.job(cluster, job_id)
        still_open = [at.record for at in view.open.values() if at.record.step == step] if view else []
        ended = await ended_attempts(journal, cluster, job_id, step, page)
        found = {
            (it.index, it.number): it for it in (*still_open, *ended) if it.index in page and it.is_placed
        }
        if found:
            yield [found[key] for key in sorted(found)]


def decoded_attempts(values: Iterable[bytes]) -> Iterable[Attempt]:
    for value in values:
        try:
            yield Attempt.unpack(value)
        except RecordInvalid:
            continue
