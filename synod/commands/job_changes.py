"""The operations that change a job after its submission."""

from collections.abc import Callable
from dataclasses import replace
from typing import Annotated

from cluster.batch.submission import DURATION_S_MAX
from cluster.keys import PRIORITY_MAX
from cluster.offers import jobs as job_offers
from cluster.records.jobs import Cancellation, Step
from cluster.records.transitions import IllegalTransition
from cluster.state import ClusterState, JobView
from cluster.syntax.index_sets import COUNT_MAX
from cluster.update import change
from journal.offers import Offer
from synod.api.auth.policy.charging import check_backlog, check_restart
from synod.commands.job_lookup import TOUCH, chosen_tasks, current, selected, visible_job
from synod.commands.jobs import report_change
from synod.commands.session import Json, Misused, Rejected, Session

REASON_CHARACTERS_MAX = 255


async def cancel_job(
    session: Session,
    *,
    cluster: str,
    job: str,
    reason: str = "",
    wait: bool = False,
    step: str = "",
    index: Annotated[int | None, range(COUNT_MAX)] = None,
    more_index: tuple[int, ...] = (),
) -> Json:
    """Stop a job's tasks, or the chosen ones, and start no others of them. What has ended stays as it is.

    The part with ``submitted`` says whether anything was ``left`` to cancel. ``wait`` is for those only.
    """
    view = await visible_job(session, cluster, job, TOUCH)
    by = f" by {name}" if (name := session.permissions.who.name) else ""
    why = Cancellation(reason=reason[:REASON_CHARACTERS_MAX] or f"cancelled{by}", requested_at=session.wall())
    tasks = chosen_tasks(view, step, index, *more_index)
    if tasks and reason:
        raise Misused("--reason is recorded only for a whole job")

    def next_offer(state: ClusterState) -> tuple[Offer | None, bool]:
        latest = current(state, cluster, view.id)
        if not tasks:
            return job_offers.cancel_job(latest, why), not latest.state.has_ended
        offer = job_offers.cancel_tasks(latest, tasks)
        return offer, offer is not None

    is_left = await change(session.journal, await session.feed(), next_offer)
    if tasks and not is_left:
        session.note("synod: those tasks had already ended")
    only = {"step": step, "index": index, "more_index": more_index} if tasks else {}
    return await report_change(session, cluster, view.id, wait=wait, only=only, about={"left": is_left})


async def retry_job(
    session: Session,
    *,
    cluster: str,
    job: str,
    wait: bool = False,
    step: str = "",
    index: Annotated[int | None, range(COUNT_MAX)] = None,
    more_index: tuple[int, ...] = (),
) -> Json:
    """Run again what has not succeeded. The caller needs what it would to run those tasks itself."""
    view = await visible_job(session, cluster, job, TOUCH)
    await _require_running(session, view)
    tasks = chosen_tasks(view, step, index, *more_index)

    def decide(state: ClusterState, view: JobView) -> Offer:
        offer = job_offers.retry_job(view, tasks)
        if session.permissions.who.tenant_of(cluster) and view.state.has_ended:
            check_backlog(state, cluster, view.job)
        return offer

    return await _change(session, view, decide, wait=wait)


async def update_job(
    session: Session,
    *,
    cluster: str,
    job: str,
    step: str = "",
    hold: bool | None = None,
    priority: Annotated[int | None, range(PRIORITY_MAX + 1)] = None,
    timeout_s: float | None = None,
    parallel: Annotated[int | None, range(COUNT_MAX + 1)] = None,
) -> Json:
    """Hold or release a job, or change it or one ``step``. One that has ended is changed for a retry."""
    view = await visible_job(session, cluster, job, TOUCH)
    if not hold or (priority, timeout_s, parallel) != (None, None, None):
        await _require_running(session, view)
    if timeout_s is not None and not 0 < timeout_s <= DURATION_S_MAX:
        raise Misused(f"--task-timeout: expected more than 0 and at most {DURATION_S_MAX // 86_400} days")
    names = {each.name for each, _ in selected(view, step, None)}

    def changed(state: ClusterState, old: Step) -> Step:
        new = replace(old, parallel=old.parallel if parallel is None else parallel)
        if timeout_s is not None:
            _check_sandbox(state, old, timeout_s)
            new = replace(new, timeout_s=timeout_s)
        if priority is not None and step:
            new = replace(new, run=replace(new.run, priority=priority))
        if problem := new.problem():
            raise Misused(f"step {old.name}: {problem}")
        return new

    def decide(state: ClusterState, view: JobView) -> Offer | None:
        new = replace(
            view.job, steps=tuple(changed(state, it) if it.name in names else it for it in view.job.steps)
        )
        if priority is not None and not step:
            new = replace(new, priority=priority)
        if hold and view.state.has_ended:
            raise Rejected(f"job {view.id} has already ended: {view.state}")
        if hold is not None:
            new = replace(new, held_at=(new.held_at or session.wall()) if hold else None)
        return job_offers.change_job(view, new) if new != view.job else None

    return await _change(session, view, decide, wait=False)


def _check_sandbox(state: ClusterState, step: Step, timeout_s: float) -> None:
    at = state.definition(step.run.task_definition)
    if at and at.record.sandbox and timeout_s > at.record.sandbox.timeout:
        raise Misused(f"step {step.name}: its sandbox ends a task after {at.record.sandbox.timeout} s")


async def _require_running(session: Session, view: JobView) -> None:
    runs = [step.run for step in view.job.steps]
    check_restart(session.permissions.who, view.cluster, runs, f"Job {view.id}")
    for run in runs:  # one that has succeeded may run again too, after one that has not
        overrides = run.overrides.to_map() if run.overrides else None
        await session.permissions.require_run(view.cluster, run.task_definition, overrides)


async def _change(
    session: Session, view: JobView, decide: Callable[[ClusterState, JobView], Offer | None], *, wait: bool
) -> Json:
    def next_offer(state: ClusterState) -> tuple[Offer | None, None]:
        try:
            return decide(state, current(state, view.cluster, view.id)), None
        except IllegalTransition as error:
            raise Rejected(str(error)) from None

    await change(session.journal, await session.feed(), next_offer)
    return await report_change(session, view.cluster, view.id, wait=wait)
