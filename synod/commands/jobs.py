"""The operations of ``synod job``. Policies see a job as the tasks that it runs."""

import random
import re
import shlex
import time
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Annotated

import trio

from cluster import keys, offers
from cluster.batch import jobs
from cluster.batch.submission import Submission
from cluster.offers import jobs as job_offers
from cluster.records import TaskDefinition
from cluster.records.jobs import Attempt, Dependency, Job, Outcome, Step
from cluster.state import ClusterState, JobView
from cluster.syntax import index_sets
from journal.offers import Offer, prefix_range
from schedulers.job.pending import need_of_run
from synod.api.auth.policy.charging import check_backlog
from synod.api.auth.policy.needs import Need
from synod.api.console import job_rows
from synod.commands import REPEATS_MAX
from synod.commands.job_lookup import (
    SEE,
    chosen_tasks,
    current,
    job_by_slurm_id,
    may,
    selected,
    shown_job,
    visible_job,
)
from synod.commands.session import Json, Misused, Session
lazy from synod.commands.job_logs import last_lines
lazy from synod.commands.submission import check_storable, prepare, store

PAGE_ROWS = 200
SINGLETONS_MAX = 200
"""Unfinished singletons of one name. Each depends on all earlier ones, any of which may be cancelled."""
PROGRESS_INTERVAL_S = 0.5
PROGRESS_CPU_SHARE = 0.02
"""Of a process, for one waiting command: in a large cluster, finding out why tasks wait takes a while."""
FAILURES_OF_STEP, FAILURES_MAX = 3, 12
"""Failed tasks that a description has in detail."""
COMMAND_CHARACTERS_MAX = 2_000
_DESCRIBE = "ecs:DescribeTaskDefinition"
_ENTERING = re.compile(r"""\A.*?"synod: \$why \$1[^"]*" >&2\)(; exit 1; \})?; """)
"""What ``synod.jobs.launch.enter`` puts before a command."""


async def submit_job(
    session: Session,
    *,
    cluster: str,
    submission: Submission,
    owner: str = "",
    wait: bool = False,
    hold: bool = False,
    after: tuple[str, ...] = (),
    level: int = 0,
    dry_run: bool = False,
) -> Json:
    """Submit a job, and send its row as ``submitted``. With ``wait``, go on as ``wait_job``.

    ``after``: jobs that must succeed before it starts. ``level``: the least that the API must have
    (see ``journal.model.heartbeats``).
    With ``dry_run``, check it likewise, write nothing, and return its ``steps``.
    """
    if wait:
        await session.permissions.require_own_work(SEE, cluster)
    if submission.singleton or any(other.awaits for other in submission.after_jobs):
        await session.require_new_schedulers("#SBATCH --dependency")  # Upgrade from 1.1.0
    alone = replace(submission, after_jobs=(), singleton=None)
    prepared, rng = await prepare(session, cluster, alone, owner, level), random.SystemRandom()
    awaited = await _awaited(session, cluster, after, submission.after_jobs)
    whole = replace(jobs.after_jobs(prepared.job, awaited), held_at=session.wall() if hold else None)
    if problem := awaited and whole.problem():
        raise Misused(f"--after: {problem}")
    prepared = replace(prepared, job=whole)
    if dry_run:
        check_backlog((await session.feed()).state, cluster, whole)
        await check_storable(session, prepared)
        await session.warn_no_scheduler()
        steps = [
            _planned_row(session, step, prepared.definitions[step.name]) for step in whole.ordered_steps()
        ]
        return {"cluster": cluster, "name": whole.name, "team": whole.team, "steps": steps}

    def decide(state: ClusterState, job: Job) -> tuple[Offer, str]:
        check_backlog(state, cluster, job)
        job_id, job = jobs.new_job_id(job.name, rng), replace(job, submitted_at=session.wall())
        submit = partial(_submit_singleton, state) if submission.singleton else job_offers.submit_job
        return submit(cluster, job_id, job), job_id

    return await report_change(session, cluster, await store(session, prepared, decide), wait=wait)


async def _awaited(
    session: Session, cluster: str, after: Sequence[str], of_script: Sequence[Dependency]
) -> list[Dependency]:
    """Return the dependencies of ``--after`` and of ``#SBATCH --dependency``, with the jobs' ids."""
    if (count := len(after) + len(of_script)) > REPEATS_MAX:
        raise Misused(f"--after: expected at most {REPEATS_MAX} jobs, got {count}")
    awaited = [Dependency(step="", job=(await visible_job(session, cluster, other)).id) for other in after]
    for other in of_script:
        find = job_by_slurm_id if other.job.isdecimal() else visible_job
        awaited.append(
            Dependency(step="", job=(await find(session, cluster, other.job)).id, awaits=other.awaits)
        )
    return awaited


def _submit_singleton(state: ClusterState, cluster: str, job_id: str, job: Job) -> Offer:
    """Return an offer that is rejected if a job of the same name was submitted or retried meanwhile."""
    if len(earlier := jobs.namesakes(state, cluster, job)) >= SINGLETONS_MAX:
        raise Misused(f"#SBATCH --dependency=singleton: {len(earlier)} jobs of this name have not ended yet")
    namesakes = prefix_range(keys.job(cluster, keys.job_id(job.name, "")))
    submit = job_offers.submit_job(cluster, job_id, jobs.after_jobs(job, earlier))
    return offers.together(submit, Offer((), ranges=(namesakes,), at=state.revision))


def _planned_row(session: Session, step: Step, definition: TaskDefinition) -> Json:
    """A definition of revision 0 is the caller's own. An existing one may be closed to it."""
    is_readable = not definition.revision or _may_describe(session, definition)
    claim = need_of_run(step.run, definition, "").claim
    return {
        "step": step.name,
        "after": ["/".join(filter(None, (other.job, other.step))) for other in step.after],
        "when": str(step.when),
        "count": step.count,
        "cpu": claim.cpu,
        "memory": claim.memory,
        "image": definition.containers(step.run.overrides)[0].image if is_readable else None,
        "command": _as_written(definition, step) if is_readable else None,
    }


async def wait_job(
    session: Session,
    *,
    cluster: str,
    job: str,
    step: str = "",
    index: Annotated[int | None, range(index_sets.COUNT_MAX)] = None,
    more_index: tuple[int, ...] = (),
) -> Json:
    """Send a job's ``progress`` when it changes; once it has ended, return what ``describe_job`` does.

    With ``step`` or ``index``, wait only for those tasks, and for the rest of their gangs.
    """
    view, feed = await visible_job(session, cluster, job), await session.feed()
    job_id, tasks = view.id, chosen_tasks(view, step, index, *more_index)
    only = {"step": step, "index": index, "more_index": more_index} if tasks else {}
    await session.send({"resume": ("WaitJob", {"cluster": cluster, "job": job_id, **only})})
    awaited = job_offers.with_gangs(view, tasks) if tasks else None
    sent: dict[str, Json] = {}

    def has_ended(state: ClusterState) -> bool:
        view = current(state, cluster, job_id)
        return not job_offers.unfinished(view, awaited) if awaited else view.state.has_ended

    revision = None
    while not has_ended(state := feed.state):
        pause_s = PROGRESS_INTERVAL_S
        if revision != state.revision:
            revision, began = state.revision, time.monotonic()
            view = current(state, cluster, job_id)
            summary = job_rows.job_row(view)
            steps = _step_rows(session, state, view)
            pause_s = max(pause_s, (time.monotonic() - began) / PROGRESS_CPU_SHARE)
            if changed := [row for row in steps if sent.get(row["step"]) != row]:
                sent |= {row["step"]: row for row in changed}
                await session.send({"progress": {**summary, "steps": changed}})
        with trio.move_on_after(pause_s):
            await feed.until(has_ended)
    return await _description(session, current(state, cluster, job_id))


async def list_jobs(
    session: Session, *, cluster: str, team: str = "", more_team: tuple[str, ...] = (), active: bool = False
) -> Json:
    """Send the jobs in pages, oldest first; at least one page."""
    await session.permissions.require_own_work(SEE, cluster)
    await session.narrow(cluster, lambda excerpt: excerpt.add_jobs(active=active))
    state = await session.require_cluster(cluster)
    ids = [view.id for view in jobs.all_jobs(state, cluster) if {team, *more_team} & {"", view.job.team}]
    for start in range(0, len(ids) or 1, PAGE_ROWS):
        views = filter(None, (state.job(cluster, job_id) for job_id in ids[start : start + PAGE_ROWS]))
        shown = (view for view in views if may(session, SEE, view) and not (active and view.state.has_ended))
        await session.send({"revision": state.revision, "jobs": [job_rows.job_row(view) for view in shown]})
    return {}


async def describe_job(session: Session, *, cluster: str, job: str) -> Json:
    """Return a job with its steps, some running attempts, and some failures with their last lines."""
    return await _description(session, await shown_job(session, cluster, job))


async def list_attempts(
    session: Session,
    *,
    cluster: str,
    job: str,
    step: str = "",
    index: Annotated[int | None, range(index_sets.COUNT_MAX)] = None,
    more_index: tuple[int, ...] = (),
) -> Json:
    """Send the ``steps``' names; then pages of the placed attempts, by step, index and number."""
    view, feed = await shown_job(session, cluster, job), await session.shown()
    steps, rows = selected(view, step, index, *more_index), list[Json]()
    await session.send({"job": view.id, "attempts": [], "steps": [each.name for each, _ in steps]})
    for each, indexes in steps:
        pages = jobs.attempt_pages(session.journal, feed, cluster, view.id, each.name, indexes)
        async with aclosing(pages):
            async for page in pages:
                rows += [job_rows.attempt_row(feed.state, cluster, it, each) for it in page]
                if len(rows) >= PAGE_ROWS:  # a table takes its widths from the first page
                    await session.send({"attempts": rows})
                    rows = []
    await session.send({"attempts": rows})
    return {}


async def report_change(
    session: Session,
    cluster: str,
    job_id: str,
    *,
    wait: bool,
    only: Json | None = None,
    about: Json | None = None,
) -> Json:
    """Report a change that a scheduler has to act on.

    ``only``: the parameters of ``wait_job`` that choose tasks. ``about``: sent along with the job's row.
    """
    awaited = {"cluster": cluster, "job": job_id, **(only or {})}
    if wait:  # first: reading the state takes a leader
        await session.send({"resume": ("WaitJob", awaited)})
    view = current((await session.feed()).state, cluster, job_id)
    row = {"cluster": cluster, **job_rows.job_row(view)}
    await session.send({"submitted": row, **(about or {})})
    if not view.state.has_ended:
        await session.warn_no_scheduler()
    return await wait_job(session, **awaited) if wait else row


async def _description(session: Session, view: JobView) -> Json:
    if _has_waiting_tasks(view):
        await session.narrow(view.cluster, lambda excerpt: excerpt.add_backlog(view))
    state, cluster = (await session.shown()).state, view.cluster
    view = state.job(cluster, view.id) or view
    document = {"cluster": cluster, "revision": state.revision, **job_rows.job_row(view)}
    document["steps"] = _step_rows(session, state, view)
    document["has_outputs"] = any(view.progress(step.name).outputs for step in view.job.steps)
    document["running"] = job_rows.running_rows(state, view)
    failed = await _failures(session, view)
    document["failures"] = [job_rows.attempt_row(state, cluster, it, view.job.step(it.step)) for it in failed]
    document["has_outputs"] |= any(attempt.output_bytes for attempt in failed)
    if failed:
        names = [step.run.task_definition for attempt in failed if (step := view.job.step(attempt.step))]
        await session.narrow(cluster, lambda excerpt: excerpt.add_definitions(names))
        await session.narrow(cluster, lambda excerpt: excerpt.add_tasks(failed))
        state = (await session.shown()).state
        for row, more in zip(document["failures"], await last_lines(session, view, failed), strict=True):
            row.update(more, command=_command_of(session, state, view.job.step(row["step"])))
            if (task := state.task(cluster, row["task"])) and task.status and task.status.not_kept:
                row["not_kept"] = task.status.not_kept
    return document


def _has_waiting_tasks(view: JobView) -> bool:
    return not view.state.has_ended and any(tally.waiting for tally in view.tallies().values())


def _step_rows(session: Session, state: ClusterState, view: JobView) -> list[Json]:
    waiting = job_rows.waiting_of(state, view, session.wall()) if _has_waiting_tasks(view) else []
    return job_rows.step_rows(state, view, waiting)


def _command_of(session: Session, state: ClusterState, step: Step | None) -> str | None:
    """Return what a step runs, as it was written; None if the caller may not read its definition."""
    at = step and state.definition(step.run.task_definition)
    return _as_written(at.record, step) if step and at and _may_describe(session, at.record) else None


def _may_describe(session: Session, definition: TaskDefinition) -> bool:
    permissions = session.permissions
    return permissions.allows(
        Need(_DESCRIBE, permissions.arns.arn("ecs", f"task-definition/{definition.name}"))
    )


def _as_written(definition: TaskDefinition, step: Step) -> str:
    words = definition.containers(step.run.overrides)[0].command
    text = _ENTERING.sub("", words[0]) if len(words) == 1 or "\n" in "".join(words[:1]) else shlex.join(words)
    return text[:COMMAND_CHARACTERS_MAX]


async def _failures(session: Session, view: JobView) -> list[Attempt]:
    """Return the latest failed attempt of some tasks that have failed, or wait for a retry."""
    tasks = {name: tally.failed for name, tally in view.tallies().items()}
    for attempt in (at.record for at in view.open.values() if at.record.failures):
        tasks[attempt.step] = tasks.get(attempt.step, 0) | 1 << attempt.index
    failures: list[Attempt] = []
    for step in view.job.ordered_steps():
        # Of a gang, any task may be the one that failed.
        looked_at, found = step.count if step.gang else FAILURES_OF_STEP, 0
        for index in islice(index_sets.members(tasks[step.name]), looked_at):
            if found == FAILURES_OF_STEP or len(failures) == FAILURES_MAX:
                break
            task = view.cluster, view.id, step.name, range(index, index + 1)
            ended = await jobs.ended_attempts(session.journal, *task)
            if ended and ended[-1].outcome not in (Outcome.SUCCEEDED, Outcome.ABORTED):
                failures.append(ended[-1])
                found += 1
    return failures
