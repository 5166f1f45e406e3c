"""Marathon's deployments as a controller. Its keys are (cluster, kind, name). PURE."""

from collections.abc import Iterable
from dataclasses import replace

from cluster import offers
from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.offers.common import delete_if, put_if
from cluster.records import ClusterStatus, ServiceStatus
from cluster.records.marathon import AppDeployment, Verb
from cluster.state import ClusterState
from schedulers.marathon.steps import app_of, applying, deleting, deployments_of, ready_at, service_of

_OWN = (Kind.APP_DEPLOYMENT, Kind.APP, Kind.APP_GROUP)


class MarathonController(Controller):
    name = "marathon"
    kinds = (*_OWN, Kind.CLUSTER, Kind.SERVICE, Kind.ROLLOUT, Kind.TASK, Kind.STATUS, Kind.SEEN_TARGETS)
    resync_s = 60.0

    def keys(self, context: Context) -> Iterable[Key]:
        return [key for cluster in context.state.cluster_names() for key in _keys(context.state, cluster)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        state, cluster = context.state, changed.cluster
        if changed.kind in (Kind.CLUSTER, Kind.APP_DEPLOYMENT):
            return _keys(state, cluster)
        if not state.records(Kind.APP, cluster):
            return []
        task = state.task(cluster, changed.task) if changed.task else None
        name = task.task.service if task else changed.service
        if app_of(state, cluster, name) is None:
            return []
        deployments = deployments_of(state, cluster).items()
        waiting = [id for id, at in deployments if any(it.service == name for it in at.record.current)]
        return [(cluster, Kind.APP, name), *((cluster, Kind.APP_DEPLOYMENT, id) for id in waiting)]

    def reconcile(self, context: Context, key: Key) -> Result:
        cluster, kind, name = key[0], next(kind for kind in _OWN if kind == key[1]), key[2]
        at = context.state.records(kind, cluster).get(name)
        if at is None:
            return Result()
        if kind is Kind.APP_DEPLOYMENT:
            return _advance(context, cluster, name, at.record, at.revision)
        if kind is Kind.APP:
            return _collect_app(context.state, cluster, name, at.revision)
        home = context.state.cluster(cluster)
        if home is not None and home.record.status is ClusterStatus.ACTIVE:
            return Result()
        return Result([delete_if(kind.key(cluster, name), at.revision, f"marathon: forget group {name}")])


def _keys(state: ClusterState, cluster: str) -> list[Key]:
    return [(cluster, kind, name) for kind in _OWN for name in state.records(kind, cluster)]


def _advance(context: Context, cluster: str, name: str, deployment: AppDeployment, revision: int) -> Result:
    """Readers of the commits see a success as the step past the end, and a failure as an earlier deletion."""
    state, now, key = context.state, context.now, Kind.APP_DEPLOYMENT.key(cluster, name)
    end = Result([delete_if(key, revision, f"marathon: end deployment {name}")])
    if deployment.has_succeeded:
        return end
    waits = []
    for action in deployment.current:
        view = service_of(state, cluster, action.service)
        if view is None and action.verb is not Verb.STOP:
            return end  # its service was deleted through another API
        if view is not None and (at := ready_at(state, view, now)) != now:
            waits.append(at)
    if waits:
        return Result(wake_at=min(filter(None, waits), default=None))
    advanced = replace(deployment, step=deployment.step + 1)
    parts = [put_if(key, revision, advanced, f"marathon: deployment {name}, step {advanced.step + 1}")]
    for action in advanced.current:
        if (offer := applying(state, cluster, action, now, context.rng)) is None:
            return end
        parts.append(offer)
    for action in advanced.actions if advanced.has_succeeded else ():
        if action.verb is Verb.STOP:  # in this offer, so that the id is free when the deployment is gone
            parts += deleting(state, cluster, action.service)
    return Result([offers.together(*parts)])


def _collect_app(state: ClusterState, cluster: str, name: str, revision: int) -> Result:
    app, key = app_of(state, cluster, name), Kind.APP.key(cluster, name)
    if state.has_invalid(Kind.SERVICE) or (app and not app.removed and service_of(state, cluster, name)):
        return Result()
    view = state.service(cluster, name)
    if view is not None and view.service.status is ServiceStatus.DRAINING:
        return Result()  # the ends of its tasks are still announced as the app's
    if any(it.service == name for at in deployments_of(state, cluster).values() for it in at.record.actions):
        return Result()
    versions = state.records(Kind.APP_VERSION, cluster, name).items()
    parts = [
        delete_if(key, revision, f"marathon: forget app {name}"),
        *(delete_if(Kind.APP_VERSION.key(cluster, name, number), at.revision) for number, at in versions),
        *deleting(state, cluster, name),
    ]
    return Result([offers.together(*parts)])
