"""Deletes expired records, a batch at a time. Any number of processes may do it.

* Client tokens older than ``token_keep_s`` are deleted.
* So are STOPPED tasks older than ``stopped_keep_s`` on instances that no agent of Synod's answers for: an
  agent deletes its own. They stay describable until then, at least for the hour that ECS promises.
* Tasks that were to stop on a deregistered instance count as STOPPED once its agent is gone, too: perhaps
  for good, with its machine. That harms nothing if it is not: the instance cannot connect again, so nothing
  is placed there, and its agent stops what was reported STOPPED.
* Tasks that have been PROVISIONING for too long are STOPPED.
* Deleted task definitions, services, instances and clusters are erased, and the definitions that jobs no
  longer need are deleted (``synod.api.ecs.deleted``).

Tokens and tasks that a wrong clock dated in the future are kept as long, counted from when they were seen.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, islice

from cluster import keys, offers
from cluster.controller import Context, Controller, Key, Result
from cluster.records import InstanceStatus, LastStatus
from cluster.state import ClusterState, Phase
from journal.model.clocks import is_future
from journal.offers import Offer
from synod.api.core.settings import ApiSettings
from synod.api.ecs import deleted, waiting
from synod.api.ecs.tasks import give_up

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
            erased = deleted.definitions(state, now - settings.sweep_interval_s, now)
            due: Iterator[Offer] = chain(erased, deleted.job_definitions(state, now))
        else:
            grace = self._grace.setdefault(cluster := key[1], deleted.GracePeriod(settings.deleted_keep_s))
            keep_s = {"token_keep_s": settings.token_keep_s, "stopped_keep_s": settings.stopped_keep_s}
            future = (record for date, record in _dated(state, cluster, **keep_s) if is_future(date, now))
            expired = grace.expired(chain(deleted.unused(state, cluster), future), context.monotonic)
            due = chain(outlived(state, cluster, now, **keep_s), (record.erase() for record in expired))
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
    for date, record in _dated(state, cluster, token_keep_s, stopped_keep_s):
        if date < now - (record.keep_s or 0.0):
            yield record.erase()
    yield from _lost(state, cluster, now)
    yield from waiting.overdue(state, cluster, now)


def _dated(
    state: ClusterState, cluster: str, token_keep_s: float, stopped_keep_s: float
) -> Iterator[tuple[float, deleted.Unused]]:
    """Yield the tokens, and the STOPPED tasks that no agent will delete, each with its date."""
    for key, at in state.tokens(cluster).items():
        erase = partial(offers.forget_token, key, at.revision)
        yield at.record.created_at, deleted.Unused(key, at.revision, erase, token_keep_s)
    for view in state.tasks(cluster, last=LastStatus.STOPPED):
        instance = state.instance(cluster, view.instance)
        if instance is not None and instance.record.host and instance.status is not InstanceStatus.INACTIVE:
            continue
        if view.desired is not None and view.observed is not None:
            where = cluster, view.instance, view.id
            status, revision = view.observed.record, view.observed.revision
            erase = partial(offers.forget, *where, view.desired.revision, status, revision)
            yield (
                status.stopped_at or 0.0,
                deleted.Unused(keys.status(*where), revision, erase, stopped_keep_s),
            )


def _lost(state: ClusterState, cluster: str, now: float) -> Iterator[Offer]:
    for instance in state.instances(cluster):
        if instance.connected or instance.status is not InstanceStatus.INACTIVE:
            continue
        for view in state.tasks(cluster, instance=instance.id):
            if view.phase is Phase.STOPPING and (view.stopping_at or 0.0) < now - GIVEN_UP_S:
                yield give_up(view, now)
