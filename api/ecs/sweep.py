"""Deletes expired records, a batch at a time. Any number of processes may do it.

* Client tokens older than ``token_keep_s`` are deleted.
* So are STOPPED tasks older than ``stopped_keep_s`` on instances that no agent of Synod's answers for: an
  agent deletes its own. They stay describable until then, at least for the hour that ECS promises.
* Tasks that were to stop on a deregistered instance count as STOPPED once its agent is gone, too: perhaps
  for good, with its machine. That harms nothing if it is not: the instance cannot connect again, so nothing
  is placed there, and its agent stops what was reported STOPPED.
* Deleted task definitions, services, instances and clusters are erased (``api.ecs.deleted``).

Tokens and tasks that a wrong clock dated in the future are kept as long, counted from when they were seen.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, islice

from api.core.settings import ApiSettings
from api.ecs import deleted
from api.ecs.instances import give_up
from cluster import keys, offers
from cluster.controller import Context, Controller, Key, Result
from cluster.records import InstanceStatus, LastStatus
from cluster.state import ClusterState, Phase, TaskView
from journal.clocks import is_future
from journal.offers import Offer

SWEPT_MAX = 500
"""Records in one batch."""
GIVEN_UP_S = 120.0
"""So long after a task was asked to stop, an agent that can still stop it has done so."""


class Sweep(Controller):
    """Its keys are ("cluster", name) and ("definitions",); each record is a part."""

    name = "sweep"

    def __init__(self, settings: ApiSettings) -> None:
        self.resync_s = settings.sweep_interval_s
        self._settings = settings
        self._grace: dict[str, deleted.GracePeriod] = {}

    def keys(self, context: Context) -> Iterable[Key]:
        clusters = context.state.cluster_names()
        self._grace = {name: self._grace[name] for name in clusters if name in self._grace}
        return [("definitions",), *(("cluster", name) for name in clusters)]

    def reconcile(self, context: Context, key: Key) -> Result:
        state, now, settings = context.state, context.now, self._settings
        if key == ("definitions",):
            due = deleted.definitions(state, now - settings.sweep_interval_s, now)
        else:
            grace = self._grace.setdefault(cluster := key[1], deleted.GracePeriod(settings.deleted_keep_s))
            unused = chain(
                deleted.unused(state, cluster), _dated_in_the_future(state, cluster, now, settings)
            )
            due = chain(
                outlived(
                    state,
                    cluster,
                    now,
                    token_keep_s=settings.token_keep_s,
                    stopped_keep_s=settings.stopped_keep_s,
                ),
                (record.erase() for record in grace.expired(unused, context.monotonic)),
            )
        named = ((_record_of(offer), offer) for offer in due)
        return Result(parts=dict(islice((it for it in named if it[0] not in context.held), SWEPT_MAX)))


def _record_of(offer: Offer) -> str:
    """Return the key, without its cluster, of the record that an offer is first conditional on."""
    key = offer.expect[0][0].decode()
    return key.split("/", 2)[-1] if key.startswith("cluster/") else key


def outlived(
    state: ClusterState, cluster: str, now: float, *, token_keep_s: float, stopped_keep_s: float
) -> Iterator[Offer]:
    """Yield an offer for each token and task that is to end. ``now``: seconds since the epoch."""
    yield from _tokens(state, cluster, now - token_keep_s)
    yield from _tasks(state, cluster, now - stopped_keep_s)
    yield from _lost(state, cluster, now)


def _tokens(state: ClusterState, cluster: str, before: float) -> Iterator[Offer]:
    for key, at in state.tokens(cluster).items():
        if at.record.created_at < before:
            yield offers.forget_token(key, at.revision)


def _tasks(state: ClusterState, cluster: str, before: float) -> Iterator[Offer]:
    return (_forget(view) for view, stopped_at in _stopped(state, cluster) if stopped_at < before)


def _stopped(state: ClusterState, cluster: str) -> Iterator[tuple[TaskView, float]]:
    """Yield the STOPPED tasks that no agent will delete, and when they stopped."""
    for view in state.tasks(cluster, last=LastStatus.STOPPED):
        instance = state.instance(cluster, view.instance)
        if instance is not None and instance.record.host and instance.status is not InstanceStatus.INACTIVE:
            continue
        if view.status is not None and view.desired is not None and view.observed is not None:
            yield view, view.status.stopped_at or 0.0


def _forget(view: TaskView) -> Offer:
    assert view.status is not None and view.desired is not None and view.observed is not None
    return offers.forget(
        view.cluster, view.instance, view.id, view.desired.revision, view.status, view.observed.revision
    )


def _dated_in_the_future(
    state: ClusterState, cluster: str, now: float, settings: ApiSettings
) -> Iterator[deleted.Unused]:
    for key, at in state.tokens(cluster).items():
        if is_future(at.record.created_at, now):
            erase = partial(offers.forget_token, key, at.revision)
            yield deleted.Unused(key, at.revision, erase, settings.token_keep_s)
    for view, stopped_at in _stopped(state, cluster):
        if view.observed is not None and is_future(stopped_at, now):
            key = keys.status(cluster, view.instance, view.id)
            yield deleted.Unused(key, view.observed.revision, partial(_forget, view), settings.stopped_keep_s)


def _lost(state: ClusterState, cluster: str, now: float) -> Iterator[Offer]:
    for instance in state.instances(cluster):
        if instance.connected or instance.status is not InstanceStatus.INACTIVE:
            continue
        for view in state.tasks(cluster, instance=instance.id):
            if view.phase is Phase.STOPPING and (view.task.stopping_at or 0.0) < now - GIVEN_UP_S:
                yield give_up(view, now)
