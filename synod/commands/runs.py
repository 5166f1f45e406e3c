"""``synod run --wait-for-capacity``: a command as a job of one step, reported in terms of its tasks."""

import random
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace

import trio

from cluster import keys, offers, ops
from cluster.batch import jobs
from cluster.records import ConstraintType, LastStatus, PlacementConstraint, QueuedRun, task_of
from cluster.records.jobs import Attempt, Job
from cluster.state import ClusterState, JobView
from cluster.status.progress import tasks_progress
from cluster.update import change
from journal.offers import Offer
from schedulers.job.runs import ID_DIGITS, job_of_run
from schedulers.job.why import why_job_waits
from synod.api.auth.policy.charging import check_backlog
from synod.commands.job_lookup import current, visible_job
from synod.commands.session import Json, Session
from synod.commands.waiting import wait_showing

KEEP_S = 3_600.0
"""Long enough for a command that waits for it to reconnect."""
EXPLAIN_AGAIN_S, EXPLAIN_SOON_S = 10.0, 0.5
"""How often it is worked out why a run waits: once there is a reason, and before."""
PAGE_ROWS = 200


async def queue_run(session: Session, cluster: str, run: QueuedRun, *, gang: bool, wait: bool) -> None:
    """Submit a run that the caller may start, and go on as ``wait_run``."""
    job = job_of_run(run, run.task_definition.partition(":")[0], keep_s=KEEP_S, gang=gang)

    def decide(state: ClusterState) -> tuple[Offer, str]:
        check_backlog(state, cluster, job)
        job_id = keys.job_id(job.name, random.SystemRandom().randbytes(ID_DIGITS // 2).hex())
        return offers.submit_job(cluster, job_id, replace(job, submitted_at=session.wall())), job_id

    job_id = await change(session.journal, await session.feed(), decide)
    await _follow(session, cluster, job_id, wait=wait, placed=False)


async def wait_run(
    session: Session, *, cluster: str, job: str, wait: bool = False, placed: bool = False
) -> Json:
    """Send a run's placements once no task of it waits, unless the caller has them (``placed``).

    With ``wait``, then send its tasks in pages, once it has ended.
    """
    await _follow(session, cluster, (await visible_job(session, cluster, job)).id, wait=wait, placed=placed)
    return {}


def attribute_constraints(attributes: Mapping[str, str]) -> list[PlacementConstraint]:
    """Return the constraints that attributes have these values. Raises ``ValueError``."""
    constraints = []
    for name, value in sorted(attributes.items()):
        quote = next((quote for quote in "'\"" if quote not in value), None)
        if quote is None:
            raise ValueError(f"the value of attribute {name} holds both kinds of quotes")
        expression = f"attribute:{name} == {quote}{value}{quote}"
        constraints.append(PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=expression))
    return constraints


async def _follow(session: Session, cluster: str, job_id: str, *, wait: bool, placed: bool) -> None:
    same = {"cluster": cluster, "job": job_id, "wait": wait}
    await session.send({"resume": ("WaitRun", {**same, "placed": placed})})
    feed = await session.feed()  # after that: reading the state takes a leader
    if not placed:
        view = await _until_placed(session, cluster, job_id)
        part = _placements(feed.state, view, await _last_attempts(session, view))
        wait = wait and bool(part["placed"])
        await session.send({**part, "resume": ("WaitRun", {**same, "placed": True}) if wait else None})
    if wait:
        tasks = [it.task for it in await _last_attempts(session, current(feed.state, cluster, job_id))]
        state = await wait_showing(
            session,
            lambda state: current(state, cluster, job_id).state.has_ended,
            lambda state: [tasks_progress(state, [*filter(None, (state.task(cluster, it) for it in tasks))])],
        )
        view = current(state, cluster, job_id)
        attempts = await _last_attempts(session, view)
        for start in range(0, len(attempts), PAGE_ROWS):
            rows = _rows(feed.state, view, attempts[start : start + PAGE_ROWS])
            await session.send({"tasks": rows, "resume": None})


async def _until_placed(session: Session, cluster: str, job_id: str) -> JobView:
    """Wait until no task of a job waits, and say why they do meanwhile."""
    feed, noted = await session.feed(), ""

    def has_left(state: ClusterState) -> bool:
        view = current(state, cluster, job_id)
        return not view.is_queued and not any(at.record.is_ahead for at in view.open.values())

    while not has_left(feed.state):
        why = why_job_waits(feed.state, current(feed.state, cluster, job_id), session.wall())
        if why and why != noted:
            session.note(f"synod: queued: {(noted := why)}")
        with trio.move_on_after(EXPLAIN_AGAIN_S if why else EXPLAIN_SOON_S):
            await feed.until(has_left)
    return current(feed.state, cluster, job_id)


async def _last_attempts(session: Session, view: JobView) -> list[Attempt]:
    """Return the latest attempt of each task that was placed."""
    step, feed = view.job.steps[0], await session.feed()
    pages = jobs.attempt_pages(session.journal, feed, view.cluster, view.id, step.name, range(step.count))
    return list({attempt.index: attempt async for page in pages for attempt in page}.values())


def _placements(state: ClusterState, view: JobView, attempts: Sequence[Attempt]) -> Json:
    def revision(attempt: Attempt) -> int:
        task = state.task(view.cluster, attempt.task)
        return task.desired.revision if task and task.desired else state.revision

    failure = {"code": "DEQUEUED", "reason": f"run {view.id} was taken out of the queue"}
    missing = view.job.steps[0].count - len(attempts)
    return {
        "job": view.id,
        "placed": [{"task": it.task, "instance": it.instance, "revision": revision(it)} for it in attempts],
        "failures": [{**failure, "count": missing}] if missing else [],
        "conflicts": 0,
        "revision": state.revision,
    }


def _rows(state: ClusterState, view: JobView, attempts: Sequence[Attempt]) -> list[Json]:
    """Return the rows of ``synod ps`` with each ``outcome``. An agent may have deleted a task's records."""
    stopped = [task for it in attempts if (task := state.task(view.cluster, it.task)) and task.stopped]
    known = {row.task: row for row in ops.task_rows(state, stopped)}
    rows = ((known.get(it.task) or _row_of_attempt(state, view.job, it), it.outcome) for it in attempts)
    return [{**asdict(row), "outcome": str(outcome)} for row, outcome in rows]


def _row_of_attempt(state: ClusterState, job: Job, attempt: Attempt) -> ops.TaskRow:
    run = job.steps[0].run
    definition = state.definition(run.task_definition)
    task = task_of(definition.record, created_at=0.0) if definition else None
    return ops.TaskRow(
        task=attempt.task,
        instance=attempt.instance,
        definition=run.task_definition,
        group=task.group if task else "",
        started_by=run.started_by,
        cpu=task.cpu if task else 0,
        memory=task.memory if task else 0,
        ports=task.ports if task else (),
        desired_status=str(LastStatus.STOPPED),
        last_status=str(LastStatus.STOPPED),
        exit_code=attempt.exit_code,
        stop_code="",
        reason=attempt.stopped_reason or attempt.reason,
        created_at=attempt.placed_at or job.submitted_at,
        started_at=attempt.started_at,
        stopped_at=attempt.ended_at,
    )
