"""Deletes an ended job before it expires, by the offers with which a scheduler would delete it then.

After the first offer the job cannot be retried, and a scheduler finishes what an interrupted command leaves.
Agents delete a job's outputs, checkpoints and logs once its records are gone.
"""

from dataclasses import replace

import trio

from cluster.offers.common import delete_if, put_if
from cluster.state import ClusterState, JobView
from cluster.storage import bundles
from cluster.update import change
from journal.offers import Offer
from schedulers.job.collect import collecting, is_open_run
from synod.commands.job_lookup import SEE, TOUCH, may, visible_job
from synod.commands.session import Json, Rejected, Session

RECORDED_S_MAX = 5.0
"""How long a job that has just ended waits for its schedule to record that."""
DEPENDENTS_SHOWN = 3


async def delete_job(session: Session, *, cluster: str, job: str) -> Json:
    """Delete a job that has ended, and its files unless other work needs them."""
    view, feed = await visible_job(session, cluster, job, TOUCH), await session.feed()
    job_id, record = view.id, view.job
    if view.state.has_ended:
        with trio.move_on_after(RECORDED_S_MAX):
            await feed.until(lambda state: not is_open_run(state, view))

    def next_offer(state: ClusterState) -> tuple[Offer | None, bool]:
        if (latest := state.job(cluster, job_id)) is None:
            return None, True
        _check_deletable(session, state, latest)
        return collecting(state, latest, "deleted"), False

    while not await change(session.journal, feed, next_offer):
        pass
    if record.files:
        await _release_files(session, cluster, record.team, record.files.digest)
    return {"cluster": cluster, "removed": job_id}


def _check_deletable(session: Session, state: ClusterState, view: JobView) -> None:
    if not view.state.has_ended:
        hint = f"`synod job cancel {view.id} --wait` ends it."
        raise Rejected(f"job {view.id} has not ended: it is {view.state}", hint)
    if is_open_run(state, view):
        hint = "Try again when a scheduler is running."
        raise Rejected(f"{view.job.source} has not yet recorded the outcome of job {view.id}", hint)
    if dependents := _dependents(state, view):
        shown = [other.id for other in dependents if may(session, SEE, other)][:DEPENDENTS_SHOWN]
        shown += [f"{len(dependents) - len(shown)} that are not shown"] * (len(dependents) > len(shown))
        hint = "Wait for them to end, or cancel them."
        raise Rejected(f"unfinished jobs depend on job {view.id}: {', '.join(shown)}", hint)


def _dependents(state: ClusterState, view: JobView) -> list[JobView]:
    others = filter(None, (state.job(view.cluster, job_id) for job_id in state.jobs(view.cluster)))
    return [
        other
        for other in others
        if not other.state.has_ended
        if any(dependency.job == view.id for step in other.job.steps for dependency in step.after)
    ]


async def _release_files(session: Session, cluster: str, team: str, digest: str) -> None:
    """Delete the record of files that nothing needs: until then they count against the team's quota.

    It takes two offers. A submission that finds ``used_at`` fresh does not write the record, so it could
    commit unnoticed just before a deletion. Once the record has expired, every submission has to renew it.
    """
    key = bundles.files_key(cluster, team, digest)

    def next_offer(state: ClusterState) -> tuple[Offer | None, None]:
        at = bundles.files_of(state, cluster, team, digest)
        if at is None or state.has_invalid(*bundles.REFERRING) or key in bundles.in_use(state, cluster):
            return None, None
        if at.record.used_at:
            return put_if(key, at.revision, replace(at.record, used_at=0.0), "expire files"), None
        return delete_if(key, at.revision, "forget files"), None

    for _ in range(2):
        await change(session.journal, await session.feed(), next_offer)
