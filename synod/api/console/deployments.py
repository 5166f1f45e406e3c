"""A service's deployments: those in its record, and earlier ones from the journal's history."""

from contextlib import aclosing

from cluster.deployments.rollback import versions_of
from cluster.records import Deployment, DeploymentRollout, RolloutState
from cluster.state import ClusterState, ServiceView
from cluster.status.progress import tasks_progress
from journal.errors import RevisionCompacted
from synod.api.console import wire
from synod.api.console.past import Past
from synod.api.console.rows import Json
from synod.api.core.routes import Visit

EARLIER_MAX = 20


def current(state: ClusterState, view: ServiceView) -> list[Json]:
    listed = []
    for each in view.service.deployments:
        row = _row(each, view.rollout.deployment(each.id))
        row["running"] = state.counts(view.cluster, started_by=each.id).running
        if row["state"] == "in progress":
            tasks = state.service_tasks(view.cluster, view.name)
            row["progress"] = tasks_progress(state, [it for it in tasks if it.task.started_by == each.id])
        listed.append(row)
    return listed


async def earlier(past: Past, visit: Visit) -> Json:
    """List those that have left the record, each as it was last seen, the newest first."""
    viewer, name = wire.viewer_of(visit), wire.name(visit, "id")
    visit.require(viewer.to_look_for("services", name))
    async with past.at(wire.number(visit, "at")) as state:
        visit.require(viewer.in_state(state, "services", name))
        view = state.service(viewer.cluster, name)
    if view is None:
        raise wire.not_found(f"service {name} in cluster {viewer.cluster}")
    present = {each.id for each in view.service.deployments}
    ended: dict[str, Json] = {}

    def add(deployment: Deployment, progress: DeploymentRollout | None) -> None:
        if deployment.id not in present:
            has_failed = progress is not None and progress.rollout_state is RolloutState.FAILED
            outcome = {"state": "failed" if has_failed else "replaced", "running": 0}
            ended.setdefault(deployment.id, _row(deployment, progress) | outcome)

    is_compacted = False
    try:
        async with aclosing(versions_of(visit.api.journal, view)) as versions:
            async for record, rollout in versions:
                for each in record.deployments:
                    add(each, rollout.deployment(each.id))
                if len(ended) >= EARLIER_MAX:
                    break
    except RevisionCompacted:
        is_compacted = True
        for each in view.rollout.retired:
            add(each, None)
    newest_first = sorted(ended.values(), key=lambda row: -row["created"])
    return {"deployments": newest_first[:EARLIER_MAX], "compacted": is_compacted}


def _row(deployment: Deployment, progress: DeploymentRollout | None) -> Json:
    return {
        "id": deployment.id,
        "definition": deployment.task_definition,
        "created": deployment.created_at,
        "failed": progress.failed_tasks if progress else 0,
        "state": progress.rollout_state.lower().replace("_", " ") if progress else "in progress",
    }
