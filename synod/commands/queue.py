"""The operations of ``synod queue`` and ``unqueue``. Policies treat queued work as its future tasks."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace

from cluster import keys, offers
from cluster.ops import near
from cluster.pools.provisioning import any_task, ending, is_waiting
from cluster.records import StopCode
from cluster.records.jobs import Cancellation
from cluster.state import ClusterState, JobView
from cluster.syntax.index_sets import below, members
from cluster.update import change
from journal.offers import Offer
from schedulers.job.why import ITS_TURN, Waiting, waiting
from synod.commands.job_lookup import SEE, TOUCH
from synod.commands.session import Json, Session


async def list_queue(session: Session, *, cluster: str) -> Json:
    """Return all that is ``waiting`` in the order of turns, the ``runs`` among it, and the ``holds``."""
    await session.permissions.require_own_work(SEE, cluster)
    await session.warn_unknown_cluster(cluster)
    state, may = (await session.feed()).state, session.permissions.may_work
    rows = [it for it in waiting(state, cluster, session.wall()) if may(SEE, cluster, it.team, it.job or "*")]
    return {
        "revision": state.revision,
        "waiting": list(_described(state, cluster, _merged(rows))),
        "runs": list(_runs(state, cluster, rows)),
        "holds": [
            {"instance": instance, **at.record.to_map()}
            for instance, holds in state.room_held(cluster).items()
            for at in holds.values()
            if may(SEE, cluster, at.record.team)
        ],
    }


def _merged(rows: Sequence[Waiting]) -> list[Waiting]:
    """Return one row of each step, run or service, at the turn of its next tasks, with every reason."""
    parts: dict[str, list[Waiting]] = {}
    for row in rows:
        parts.setdefault(row.claimant, []).append(row)
    return [
        replace(
            same[0],
            count=sum(it.count for it in same),
            reason="; others: ".join(dict.fromkeys(it.reason for it in same)),
        )
        for same in parts.values()
    ]


def _described(state: ClusterState, cluster: str, rows: Sequence[Waiting]) -> Iterator[Json]:
    """Add to each row its definition, how many of its ``total`` tasks have ``begun``, and its age."""
    tallies = {}
    for row in rows:
        definition, total, begun, since, name = "", row.count, 0, None, row.claimant
        if at := state.queue(cluster).get(row.run):
            run, name = at.record, _short(row.run)
            definition, begun, since = run.task_definition, len(run.placed), run.submitted_at
            total = begun + run.count
        elif (view := state.job(cluster, row.job)) and (step := view.job.step(row.step)):
            if row.job not in tallies:
                tallies[row.job] = view.tallies()
            definition, total, since = step.run.task_definition, step.count, view.job.submitted_at
            begun = total - tallies[row.job][row.step].waiting.bit_count()
            name = row.job if len(view.job.steps) == 1 else f"{row.job}/{row.step}"
        elif row.service and (service := state.service(cluster, row.service)):
            definition, total = service.service.task_definition, max(service.service.desired_count, total)
            begun = total - row.count
        more = {"definition": definition, "total": total, "begun": begun, "submitted_at": since}
        yield {"name": name, **asdict(row), **more}


def _runs(state: ClusterState, cluster: str, rows: Sequence[Waiting]) -> Iterator[Json]:
    """Yield each queued run once, in the form of a stored one."""
    seen = set()
    for row in rows:
        if (row.job, row.run) in seen:
            continue
        seen.add((row.job, row.run))
        reason = "" if row.reason == ITS_TURN else row.reason
        if at := state.queue(cluster).get(row.run):
            yield {"run": row.run, **replace(at.record, reason=reason).to_map()}
        elif (view := state.job(cluster, row.job)) and view.job.is_run:
            step, placed = view.job.steps[0], _placed(view)
            left = replace(step.run, count=step.count - len(placed), placed=placed, reason=reason)
            yield {"run": row.job, **replace(left, submitted_at=view.job.submitted_at).to_map()}


def _placed(view: JobView) -> tuple[str, ...]:
    """Return the id of each task of a run that does not wait; of one that has ended, its first attempt's."""
    step, running = view.job.steps[0], {at.record.index: task for task, at in view.open.items()}
    indexes = members(below(step.count) & ~view.tallies()[step.name].waiting)
    return tuple(running.get(n) or keys.attempt_task(view.id, step.name, n, 1) for n in indexes)


async def dequeue_runs(session: Session, *, cluster: str, runs: tuple[str, ...]) -> Json:
    """Return the runs and jobs that were ``taken`` out of the queue, and why each other is ``missing``."""
    await session.permissions.require_own_work(TOUCH, cluster)
    await session.warn_unknown_cluster(cluster)
    state, may = (await session.feed()).state, session.permissions.may_work
    shown = {it: _short(it) for it, at in state.queue(cluster).items() if may(TOUCH, cluster, at.record.team)}
    for view in filter(None, (state.job(cluster, job_id) for job_id in state.jobs(cluster))):
        if view.is_queued and may(TOUCH, cluster, view.job.team, view.id):
            shown[view.id] = view.id
    taken, missing = {}, {}
    for text in dict.fromkeys(runs):
        names = [text] if text in shown else [name for name in shown if text and name.endswith(text)]
        if len(names) == 1 and await _take_out(session, cluster, names[0]):
            taken[names[0]] = shown[names[0]]
        elif len(names) > 1:
            missing[text] = f"{text} matches {len(names)} runs of cluster {cluster}"
        else:
            others = near(text, (name for name in shown.values() if name != text))
            missing[text] = f"no run {text} is queued in cluster {cluster}{others}"
    return {"taken": taken, "missing": missing}


async def _take_out(session: Session, cluster: str, name: str) -> bool:
    """Let no more tasks of a run or a job start; those that were placed go on. False: none was waiting."""
    feed, by = await session.feed(), f" by {who}" if (who := session.permissions.who.name) else ""
    why = Cancellation(reason=f"removed from the queue{by}", requested_at=session.wall(), stops_tasks=False)

    def decide(state: ClusterState) -> tuple[Offer | None, bool]:
        if (task := any_task(state, cluster, name)) and is_waiting(task):
            return ending(task, StopCode.USER_INITIATED, f"Task {why.reason}", why.requested_at), True
        if at := state.queue(cluster).get(name):
            return offers.dequeue(cluster, name, at.revision), True
        view = state.job(cluster, name)
        return (offers.cancel_job(view, why), True) if view and view.is_queued else (None, False)

    was_queued = await change(session.journal, feed, decide)
    if was_queued and (view := feed.state.job(cluster, name)):  # its last task may have been placed first
        return any(tally.waiting or tally.cancelled for tally in view.tallies().values())
    return was_queued


def _short(stored_run: str) -> str:
    return stored_run.rpartition("-")[2]
