"""Deletes expired records, a batch at a time. Any number of processes may do it.

* Client tokens older than ``token_keep_s`` are deleted.
* So are STOPPED tasks older than ``stopped_keep_s`` on instances that no agent of Synod's answers for: an
  agent deletes its own. They stay describable until then, at least for the hour that ECS promises.
* Tasks that were to stop on a deregistered instance count as STOPPED once its agent is gone, too: perhaps
  for good, with its machine. That harms nothing if it is not: the instance cannot connect again, so nothing
  is placed there, and its agent stops what was reported STOPPED.
* Deleted task definitions, services, instances and clusters are erased (``api.ecs.deleted``).
* So are secrets whose recovery window is over.

Tokens and tasks that a wrong clock dated in the future are kept as long, counted from when they were seen.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, islice

import trio

from api.aws.errors import ApiError
from api.core.calls import Api
from api.core.settings import ApiSettings
from api.ecs import deleted
from api.ecs.instances import give_up
from cluster import keys, offers
from cluster.records import InstanceStatus, LastStatus
from cluster.secrets.store import erase_expired
from cluster.state import ClusterState, Phase, TaskView
from journal.client.reach import delayed
from journal.clocks import is_future
from journal.errors import JournalError
from journal.offers import Offer

SWEPT_MAX = 500
"""Records in one batch."""
GIVEN_UP_S = 120.0
"""So long after a task was asked to stop, an agent that can still stop it has done so."""


async def sweep(api: Api, came_round: Callable[[], None] = lambda: None) -> None:
    """Sweep now and then until cancelled. What fails is tried again the next time."""
    grace = deleted.GracePeriod(api.settings.deleted_keep_s)
    while True:
        await trio.sleep(api.settings.sweep_interval_s * api.rng.uniform(0.8, 1.2))
        try:
            records = await sweep_once(api, grace)
        except (JournalError, ApiError) as error:
            delayed(api.log, api.journal, "api.sweep_failed", error)
            continue
        came_round()
        if records:
            api.log.info("api.swept", records=records)


async def sweep_once(api: Api, grace: deleted.GracePeriod) -> int:
    """Delete all that is due, in batches; return how many records. Raises ``JournalError``, ``ApiError``."""
    records = await erase_expired(api.journal, api.wall())
    while due := _next_batch(api, await api.live.latest(), grace):
        accepted = sum(isinstance(verdict, int) for verdict in await api.journal.offer_many(due))
        records += accepted
        if accepted < SWEPT_MAX:  # that was all, or another process is sweeping too
            break
    return records


def _next_batch(api: Api, state: ClusterState, grace: deleted.GracePeriod) -> list[Offer]:
    settings, now = api.settings, api.wall()
    unused = chain(deleted.unused(state), _dated_in_the_future(state, now, settings))
    due = chain(
        outlived(state, now, token_keep_s=settings.token_keep_s, stopped_keep_s=settings.stopped_keep_s),
        (record.erase() for record in grace.expired(unused, trio.current_time())),
        deleted.definitions(state, now - settings.sweep_interval_s, now),
    )
    return list(islice(due, SWEPT_MAX))


def outlived(state: ClusterState, now: float, *, token_keep_s: float, stopped_keep_s: float) -> list[Offer]:
    """Return an offer for each record that is to end, at most ``SWEPT_MAX``. ``now``: wall clock, seconds."""
    found: list[Offer] = []
    for cluster in state.cluster_names():
        for due in (
            _tokens(state, cluster, now - token_keep_s),
            _tasks(state, cluster, now - stopped_keep_s),
            _lost(state, cluster, now),
        ):
            for offer in due:
                if len(found) == SWEPT_MAX:
                    return found
                found.append(offer)
    return found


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


def _dated_in_the_future(state: ClusterState, now: float, settings: ApiSettings) -> Iterator[deleted.Unused]:
    for cluster in state.cluster_names():
        for key, at in state.tokens(cluster).items():
            if is_future(at.record.created_at, now):
                erase = partial(offers.forget_token, key, at.revision)
                yield deleted.Unused(key, at.revision, erase, settings.token_keep_s)
        for view, stopped_at in _stopped(state, cluster):
            if view.observed is not None and is_future(stopped_at, now):
                key = keys.status(cluster, view.instance, view.id)
                yield deleted.Unused(
                    key, view.observed.revision, partial(_forget, view), settings.stopped_keep_s
                )


def _lost(state: ClusterState, cluster: str, now: float) -> Iterator[Offer]:
    for instance in state.instances(cluster):
        if instance.connected or instance.status is not InstanceStatus.INACTIVE:
            continue
        for view in state.tasks(cluster, instance=instance.id):
            if view.phase is Phase.STOPPING and (view.task.stopping_at or 0.0) < now - GIVEN_UP_S:
                yield give_up(view, now)
