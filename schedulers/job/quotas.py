"""Keeps quotas right where an agent's report did not. PURE.

An agent of an earlier release reports that a task has stopped without refunding its team, and later deletes
the task. The charge is a record of its own, so it is found here, and refunded once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from cluster import keys
from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.offers.common import label_of
from cluster.offers.shares import refund
from cluster.records.shares import quota_of
from cluster.state import ClusterState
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

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        state, cluster, where = context.state, changed.cluster, (changed.instance, changed.task)
        if changed.task:
            return [(cluster, *where)] if _is_left_behind(state, cluster, *where) else []
        return [(cluster,)] if changed.kind is Kind.SHARE or not state.quota(cluster, changed.name) else []

    def reconcile(self, context: Context, key: Key) -> Result:
        state, cluster = context.state, key[0]
        if len(key) == 1:
            return Result(list(_repairs(state, cluster)))
        _, instance, task = key
        if not _is_left_behind(state, cluster, instance, task):
            return Result()
        at = state.charges(cluster)[instance, task]
        return Result([refund(cluster, instance, task, at.record, at.revision)])


def _is_left_behind(state: ClusterState, cluster: str, instance: str, task: str) -> bool:
    if (instance, task) not in state.charges(cluster) or state.is_set_aside(cluster, task):
        return False
    view = state.task(cluster, task)
    return view is None or view.instance != instance or view.stopped or not view.task.is_charged


def _repairs(state: ClusterState, cluster: str) -> Iterable[Offer]:
    """Yield what writes a quota again that somebody has deleted or edited: no report could refund to it."""
    if state.has_invalid(Kind.CHARGE, Kind.SHARE, Kind.QUOTA):
        return
    shares = state.shares(cluster)
    charged: dict[str, Counter[str]] = {team: Counter() for team in shares}
    for at in state.charges(cluster).values():
        charged.setdefault(at.record.team, Counter()).update(at.record.amounts)
    for team, amounts in charged.items():
        key, share, stored = keys.quota(cluster, team), shares.get(team), state.quota(cluster, team)
        right = quota_of(share.record.maximum if share else {}, amounts)
        if stored is None or {name: it for name, it in stored.record.extra.items() if it} != right.extra:
            reads = (key, Kind.SHARE.key(cluster, team))
            label = label_of(f"repair the quota of {team}")
            yield Offer((Put(key, right.pack()),), reads=reads, at=state.revision, label=label)
