"""The controller of frameworks. PURE.

Its keys are (cluster, framework, what), so that a change of one offer costs no look at 5,000 filters, and
(cluster,) for the tasks on lost instances.
"""

from collections.abc import Iterable
from math import inf

from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.state import ClusterState
from schedulers.losses import GRACE_S_DEFAULT, Losses
from schedulers.mesos import unreachable, upkeep

LIFE, OFFERS, FILTERS, HEALTH = "life", "offers", "filters", "health"
_DECIDE = {LIFE: upkeep.life, OFFERS: upkeep.resource_offers, FILTERS: upkeep.filters, HEALTH: upkeep.health}


class FrameworkController(Controller):
    name = "frameworks"
    kinds = (
        *(Kind.CLUSTER, Kind.FRAMEWORK, Kind.SUBSCRIPTION, Kind.OFFER_FILTER, Kind.HOLD),
        *(Kind.INSTANCE, Kind.ALIVE, Kind.TASK, Kind.STATUS),
    )
    resync_s = 300.0

    def __init__(self, *, grace_s: float = GRACE_S_DEFAULT) -> None:
        self._grace_s = grace_s
        self._losses: dict[str, Losses] = {}

    def keys(self, context: Context) -> Iterable[Key]:
        return [key for cluster in context.state.cluster_names() for key in _keys(context.state, cluster)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        state, kind, cluster = context.state, changed.kind, changed.cluster
        if kind is Kind.TASK or kind is Kind.STATUS:
            view = state.task(cluster, changed.task)
            link = view.task.framework if view else None
            if view is None or link is None:
                return []
            if view.is_unseen:
                return [(cluster,), (cluster, link.id, LIFE)]
            if _is_removed(state, cluster, link.id):
                return [(cluster, link.id, LIFE)]
            return [(cluster, link.id, HEALTH)] if upkeep.is_unhealthy(state, view) else []
        if kind is Kind.CLUSTER:
            return _keys(state, cluster)
        if kind is Kind.OFFER_FILTER:
            return [(cluster, changed.framework, FILTERS)]
        if kind is Kind.FRAMEWORK or kind is Kind.SUBSCRIPTION:
            own: list[Key] = [(cluster, changed.framework, what) for what in (LIFE, OFFERS)]
            # Every SUPPRESS and REVIVE changes the subscription: that must not cost a look at all instances.
            return [(cluster,), *own] if kind is Kind.FRAMEWORK else own
        holds = state.holds_on(cluster, changed.instance)
        offered = [(cluster, at.record.offered_to, OFFERS) for at in holds.values() if at.record.offered_to]
        if kind is Kind.HOLD:
            return offered
        return [(cluster,), *offered] if state.records(Kind.FRAMEWORK, cluster) else offered

    def reconcile(self, context: Context, key: Key) -> Result:
        if len(key) == 1:
            return self._give_up(context, key[0])
        cluster, framework, what = key
        return _DECIDE[what](context.state, cluster, framework, context.now)

    def _give_up(self, context: Context, cluster: str) -> Result:
        state, monotonic = context.state, context.grace_clock
        if not state.records(Kind.FRAMEWORK, cluster) and not state.framework_tasks(cluster):
            self._losses.pop(cluster, None)
            return Result()
        losses = self._losses.setdefault(cluster, Losses(self._grace_s))
        losses.look(state, [cluster], monotonic)
        lost_s = {
            instance: (losses.away_s(state, cluster, instance, monotonic) or 0.0) - self._grace_s
            for instance in state.instance_ids(cluster)
            if losses.lost(state, cluster, instance, monotonic)
        }
        wake_at = context.now + losses.wake_at(monotonic) - monotonic
        stranded = (view for instance in lost_s for view in unreachable.tasks_on(state, cluster, instance))
        if not all(view.task.abandoned for view in stranded):
            wake_at = min(wake_at, context.now + unreachable.LOOK_AGAIN_S)
        tasks = unreachable.to_give_up(state, cluster, lost_s, context.now)
        return Result(upkeep.abandonments(tasks, context.now), wake_at if wake_at < inf else None)


def _keys(state: ClusterState, cluster: str) -> list[Key]:
    records = (state.records(kind, cluster) for kind in (Kind.FRAMEWORK, Kind.SUBSCRIPTION))
    names = set[str]().union(*records, state.resource_offers(cluster), state.framework_tasks(cluster))
    return (
        [(cluster,), *((cluster, name, what) for name in sorted(names) for what in _DECIDE)] if names else []
    )


def _is_removed(state: ClusterState, cluster: str, framework: str) -> bool:
    at = state.records(Kind.FRAMEWORK, cluster).get(framework)
    return at is None or at.record.removed_at is not None
