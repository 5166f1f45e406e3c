"""Corrects teams' quotas when an agent's report did not adjust them. PURE.

Data of 0.2.0: its agent reported that a task had stopped without refunding its team, and later deleted
the task. The charge is a record of its own, so it is found here, and refunded once.

An agent may not write charges, so a task that it takes in after a restore is charged here, and refunded here.
"""

from collections import Counter
from collections.abc import Iterable

from cluster import keys
from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.offers.common import label_of
from cluster.offers.shares import charge_late, refund
from cluster.records.shares import quota_of
from cluster.records.tasks import TAKEN_IN
from cluster.state import ClusterState, TaskView
from journal.offers import Offer, Put


class QuotaController(Controller):
    """Its keys are (cluster, instance, task) for a charge, and (cluster,) for the quotas' records."""

    name = "quotas"
    kinds = (Kind.TASK, Kind.STATUS, Kind.SHARE, Kind.QUOTA)
    resync_s = 300.0

    def keys(self, context: Context) -> Iterable[Key]:
        state = context.state
        for cluster in state.cluster_names():
            yield (cluster,)
            yield from (
                (cluster, *it) for it in state.charges(cluster) if _is_left_behind(state, cluster, *it)
            )
            taken_in = state.tasks(cluster, started_by=TAKEN_IN)
            yield from ((cluster, it.instance, it.id) for it in taken_in if _is_uncharged(state, it))

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        state, cluster, where = context.state, changed.cluster, (changed.instance, changed.task)
        if changed.task:
            view = state.task(cluster, changed.task)
            is_due = _is_left_behind(state, cluster, *where) or (view and _is_uncharged(state, view))
            return [(cluster, *where)] if is_due else []
        if changed.kind is Kind.SHARE:
            return [key for key in self.keys(context) if key[0] == cluster]
        return [] if state.quota(cluster, changed.name) else [(cluster,)]

    def reconcile(self, context: Context, key: Key) -> Result:
        state, cluster = context.state, key[0]
        if len(key) == 1:
            return Result(list(_repairs(state, cluster)))
        _, instance, task = key
        view = state.task(cluster, task)
        if view and view.desired and view.instance == instance and _is_uncharged(state, view):
            return Result([charge_late(view)])
        if not _is_left_behind(state, cluster, instance, task):
            return Result()
        at = state.charges(cluster)[instance, task]
        return Result([refund(cluster, instance, task, at.record, at.revision)])


def _is_left_behind(state: ClusterState, cluster: str, instance: str, task: str) -> bool:
    if (instance, task) not in state.charges(cluster) or state.is_set_aside(cluster, task):
        return False
    view = state.task(cluster, task)
    return view is None or view.instance != instance or not _counts(view)


def _counts(view: TaskView) -> bool:
    return bool(view.task.team) and not view.task.abandoned and not view.stopped


def _is_uncharged(state: ClusterState, view: TaskView) -> bool:
    return (
        view.task.started_by == TAKEN_IN
        and _counts(view)
        and (view.instance, view.id) not in state.charges(view.cluster)
        and state.quota(view.cluster, view.task.team) is not None
    )


def _repairs(state: ClusterState, cluster: str) -> Iterable[Offer]:
    """Yield what writes a quota again that somebody has deleted or edited: no report could refund to it."""
    if any(key.startswith(Kind.CHARGE.key(cluster)) for key in state.invalid):  # it could be any team's
        return
    shares = state.shares(cluster)
    charged: dict[str, Counter[str]] = {team: Counter() for team in shares}
    for at in state.charges(cluster).values():
        charged.setdefault(at.record.team, Counter()).update(at.record.amounts)
    for team, amounts in charged.items():
        key, share, stored = keys.quota(cluster, team), shares.get(team), state.quota(cluster, team)
        if Kind.SHARE.key(cluster, team) in state.invalid:
            continue
        right = quota_of(share.record.maximum if share else {}, amounts)
        if stored is None or {name: it for name, it in stored.record.extra.items() if it} != right.extra:
            reads = (key, Kind.SHARE.key(cluster, team))
            label = label_of(f"repair the quota of {team}")
            yield Offer((Put(key, right.pack()),), reads=reads, at=state.revision, label=label)
