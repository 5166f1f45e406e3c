"""Finds the job, steps and tasks that a command names, among those that its caller may see."""

from collections.abc import Iterable, Iterator

from cluster.batch import jobs
from cluster.offers.jobs import Tasks
from cluster.ops import ClusterError, near
from cluster.records.jobs import Step
from cluster.records.logs import group_of
from cluster.state import ClusterState, JobView
from cluster.syntax.index_sets import below
from synod.api.auth.policy.charging import on_work
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError
from synod.commands.session import Misused, Session

SEE, TOUCH = "ecs:DescribeTasks", "ecs:StopTask"


async def visible_job(session: Session, cluster: str, text: str, action: str = SEE) -> JobView:
    """Return the job with this id or name, among those on which the caller may take an action."""
    state = (await session.shown()).state
    try:
        await session.permissions.require_own_work(action, cluster)
        await session.require_cluster(cluster)
        return jobs.find_job(state, cluster, text, lambda view: may(session, action, view))
    except (ApiError, jobs.JobNotFound) as error:
        if not (other := _other_cluster(session, state, cluster, text)):
            raise
        where = f"job {text} is in cluster {other}: use --cluster-name {other}"
        if isinstance(error, ApiError):
            raise ApiError(error.code, f"{error.message.rstrip('.')}; {where}", status=error.status) from None
        raise jobs.JobNotFound(f"cluster {cluster} has no job {text}; {where}") from None


async def job_by_slurm_id(session: Session, cluster: str, number: str) -> JobView:
    """Return the visible job whose script has this ``SLURM_JOB_ID``."""
    state = (await session.shown()).state
    await session.permissions.require_own_work(SEE, cluster)
    views = (
        state.job(cluster, job_id) for job_id in state.jobs(cluster) if str(jobs.slurm_id(job_id)) == number
    )
    match [view for view in views if view and may(session, SEE, view)]:
        case [view]:
            return view
        case []:
            raise jobs.JobNotFound(f"#SBATCH --dependency: cluster {cluster} has no job {number[:60]}")
        case several:
            ids = " or ".join(view.id for view in several)
            raise Misused(f"#SBATCH --dependency: {number} is ambiguous: write {ids}")


async def shown_job(session: Session, cluster: str, text: str) -> JobView:
    """Return the ``visible_job`` for an operation that neither changes nor follows it."""
    await session.narrow(cluster, lambda excerpt: excerpt.add_job(text))
    return await visible_job(session, cluster, text)


def _other_cluster(session: Session, state: ClusterState, cluster: str, text: str) -> str:
    """Return the other cluster that has the newest visible job with this id or name; "" if none has."""
    matches = (
        (at.record.submitted_at, other)
        for other in state.cluster_names()
        if other != cluster
        for job_id, at in state.jobs(other).items()
        if text in (job_id, at.record.name)
        and session.permissions.may_work(SEE, other, at.record.team, job_id)
    )
    return max(matches, default=(0, ""))[1]


def may(session: Session, action: str, view: JobView) -> bool:
    return session.permissions.may_work(action, view.cluster, view.job.team, view.id)


def to_read(session: Session, state: ClusterState, view: JobView, step: Step) -> Iterator[Need]:
    """Yield what ``synod logs`` needs for a step's tasks. Without a log group, the cluster counts."""
    arns, at = session.permissions.arns, state.definition(step.run.task_definition)
    for group in [group_of(each) for each in at.record.container_definitions] if at else [""]:
        resource = arns.arn("logs", f"log-group:{group or view.cluster}:log-stream:")
        yield Need("logs:GetLogEvents", resource, on_work(arns, "", view.cluster, view.job.team).context)


async def require_reading(
    session: Session, state: ClusterState, view: JobView, steps: Iterable[Step]
) -> None:
    """Require the permission to read what these steps' tasks write: their logs and their outputs."""
    needs = {repr(need): need for step in steps for need in to_read(session, state, view, step)}
    await session.permissions.require_all(needs.values())


def current(state: ClusterState, cluster: str, job_id: str) -> JobView:
    if (view := state.job(cluster, job_id)) is None:
        raise jobs.JobNotFound(f"job {job_id} has expired or was deleted, and its outcome is no longer known")
    return view


def chosen_tasks(view: JobView, step: str, index: int | None, *more: int) -> Tasks | None:
    """Return the tasks that a command names; None if it means the whole job."""
    if not step and index is None:
        return None
    tasks: dict[str, int] = {}
    for each, indexes in selected(view, step, index, *more):
        tasks[each.name] = tasks.get(each.name, 0) | below(len(indexes)) << indexes.start
    return tasks


def selected(view: JobView, step: str, index: int | None, *more: int) -> list[tuple[Step, range]]:
    """Return the steps that a command means, in the order of the graph, each with its tasks."""
    steps = view.job.ordered_steps()
    if step:
        if (only := view.job.step(step)) is None:
            raise ClusterError(
                f"job {view.id} has no step {step[:300]}{near(step, (it.name for it in steps))}"
            )
        steps = [only]
    if index is None:
        return [(each, range(each.count)) for each in steps]
    indexes, count = sorted({index, *more}), max(each.count for each in steps)
    if outside := [n for n in indexes if n not in range(count)]:
        raise Misused(f"--index: expected 0 to {count - 1}, got {outside[0]}")
    return [(each, range(n, n + 1)) for each in steps for n in indexes if n < each.count]
