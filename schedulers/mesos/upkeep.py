"""Framework maintenance: disconnection, removal, and the expiry of resource offers and filters. PURE."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import islice
from math import inf

from cluster import offers
from cluster.controller import Result
from cluster.keys import Kind
from cluster.offers.common import delete_if, put_if
from cluster.offers.resource_offers import LIFETIME_S, rescind
from cluster.offers.size import fitting
from cluster.offers.tasks import abandoning, stopping
from cluster.records import ClusterStatus, HealthStatus, InstanceStatus, StopCode
from cluster.records.frameworks import UNHEALTHY, Framework
from cluster.state import At, ClusterState, TaskView
from journal.offers import Delete, Offer
from schedulers.mesos.unreachable import LOST

MASTER_LOST_S = 120.0
"""How long a framework has at least to subscribe again when it was the master's process that went away."""
FILTERS_SWEPT_S = 10.0
"""How often expired filters are deleted. They stop counting on time."""
BATCH_MAX = 100
"""Tasks or records in one offer."""
REMOVED = "Its framework was removed"

_OWN = (Kind.LAUNCHED_TASK, Kind.LAUNCHED_EXECUTOR, Kind.OFFER_FILTER)


def life(state: ClusterState, cluster: str, name: str, now: float) -> Result:
    key, subscription_key = Kind.FRAMEWORK.key(cluster, name), Kind.SUBSCRIPTION.key(cluster, name)
    if key in state.invalid or subscription_key in state.invalid:
        return Result()
    at: At[Framework] | None = state.records(Kind.FRAMEWORK, cluster).get(name)
    if at is None or at.record.removed_at is not None:
        return _clear_away(state, cluster, name, now)
    framework, subscription = at.record, state.records(Kind.SUBSCRIPTION, cluster).get(name)
    seen = subscription_key, subscription.revision if subscription else 0

    def write(record: Framework, what: str) -> Result:
        return Result([put_if(key, at.revision, record, f"framework {name} {what}", seen)])

    if (record := state.cluster(cluster)) and record.record.status is ClusterStatus.INACTIVE:
        return write(replace(framework, removed_at=now), "is removed with its cluster")
    if subscription is not None:
        is_noted = framework.disconnected_at is None
        return Result() if is_noted else write(replace(framework, disconnected_at=None), "is back")
    if framework.disconnected_at is None:
        return write(replace(framework, disconnected_at=now, spared_until=now + MASTER_LOST_S), "is away")
    due = max(framework.disconnected_at + framework.failover_timeout_s, framework.spared_until or -inf)
    if now < due:
        return Result(wake_at=due)
    return write(replace(framework, removed_at=now), "is removed: its failover timeout has passed")


def _clear_away(state: ClusterState, cluster: str, name: str, now: float) -> Result:
    """Stop a removed framework's tasks; when they have ended, delete its records, its own last."""
    key, at = Kind.FRAMEWORK.key(cluster, name), state.records(Kind.FRAMEWORK, cluster).get(name)
    revision, tasks = at.revision if at else 0, state.framework_tasks(cluster).get(name, {})
    parts = list(_deletions(Kind.SUBSCRIPTION, state, cluster, only=name))
    stops = (stopping(it, StopCode.USER_INITIATED, REMOVED, now) for it in tasks.values())
    parts += islice(filter(None, stops), BATCH_MAX)
    held = islice(state.resource_offers(cluster).get(name, ()), BATCH_MAX)
    parts += [offers.release_hold(state, cluster, *where) for where in held]
    if not tasks:
        parts += islice(_records(state, cluster, name), BATCH_MAX)
    if parts:
        is_removed = Offer((), expect=((key, revision),))
        return Result([offers.together(*fitting(parts), is_removed, label=f"clear away framework {name}")])
    if at is None or tasks:
        return Result()
    return Result([delete_if(key, revision, f"delete framework {name}")])


def _records(state: ClusterState, cluster: str, name: str) -> Iterator[Offer]:
    """Yield the deletions of what a framework has left; a task's events go before what leads to them."""
    for kind in _OWN:
        for last, at in state.records(kind, cluster, name).items():
            deletion = delete_if(kind.key(cluster, name) + last.encode(), at.revision)
            if kind is not Kind.OFFER_FILTER:
                where = cluster, at.record.instance, at.record.task
                yield from _deletions(Kind.EXECUTOR_EVENT, state, *where)
                yield from _deletions(Kind.FRAMEWORK_MESSAGE, state, *where)
                deletion = deletion._replace(mutations=(*deletion.mutations, Delete(Kind.LAUNCH.key(*where))))
            yield deletion


def _deletions(kind: Kind, state: ClusterState, *outer: str, only: str = "") -> Iterator[Offer]:
    records = state.records(kind, *outer)
    for name in records.keys() & {only} if only else records:
        yield delete_if(kind.key(*outer, name), records[name].revision)


def resource_offers(state: ClusterState, cluster: str, name: str, now: float) -> Result:
    """Take back the offers that have expired, or that can no longer be accepted."""
    at, subscription = (
        state.records(kind, cluster).get(name) for kind in (Kind.FRAMEWORK, Kind.SUBSCRIPTION)
    )
    if at is not None and at.record.removed_at is not None:
        return Result()  # they go with its other records
    parts, wake_at = [], inf
    for (instance, hold_name), held in state.resource_offers(cluster).get(name, {}).items():
        hold, view = held.record, state.instance(cluster, instance)
        is_usable = view is not None and view.connected and view.status is InstanceStatus.ACTIVE
        if at is None or subscription is None or not is_usable or at.record.team != hold.team:
            parts.append(offers.release_hold(state, cluster, instance, hold_name))
        elif not hold.taken_at - LIFETIME_S <= now < hold.held_until:  # a clock may have been ahead
            parts.append(rescind(state, cluster, instance, hold_name, now))
        else:
            wake_at = min(wake_at, hold.held_until)
    return Result(_batch(parts), wake_at if wake_at < inf else None)


def filters(state: ClusterState, cluster: str, name: str, now: float) -> Result:
    """Delete the filters that have expired, or whose instance has gone. This looks at all of them."""
    parts, wake_at = [], inf
    for instance, at in state.records(Kind.OFFER_FILTER, cluster, name).items():
        if at.record.refused_until <= now or state.instance(cluster, instance) is None:
            parts.append(delete_if(Kind.OFFER_FILTER.key(cluster, name, instance), at.revision))
        else:
            wake_at = min(wake_at, max(at.record.refused_until, now + FILTERS_SWEPT_S))
    batches = (parts[first : first + BATCH_MAX] for first in range(0, len(parts), BATCH_MAX))
    deletions = [offers.together(*it, label=f"delete expired filters of framework {name}") for it in batches]
    is_large = len(state.records(Kind.OFFER_FILTER, cluster, name)) > BATCH_MAX
    return Result(deletions, wake_at if wake_at < inf else None, pause_s=FILTERS_SWEPT_S if is_large else 0.0)


def is_unhealthy(state: ClusterState, view: TaskView) -> bool:
    """Say whether a task has failed Mesos's health check. That of an ECS definition only reports."""
    if view.stopped or view.status is None or view.status.health_status is not HealthStatus.UNHEALTHY:
        return False
    at = state.definition(view.task.task_definition)
    return at is not None and at.record.mesos_sandbox is not None


def health(state: ClusterState, cluster: str, name: str, now: float) -> Result:
    """Kill unhealthy tasks, as Mesos's command executor does."""
    sick = (it for it in state.framework_tasks(cluster).get(name, {}).values() if is_unhealthy(state, it))
    stops = (stopping(it, StopCode.SERVICE_SCHEDULER_INITIATED, UNHEALTHY, now) for it in sick)
    return Result(_batch(filter(None, stops)))


def abandonments(tasks: Iterable[TaskView], now: float) -> list[Offer]:
    """Give up tasks on lost instances."""
    return _batch(abandoning(view, StopCode.TERMINATION_NOTICE, LOST, now) for view in tasks)


def _batch(parts: Iterable[Offer]) -> list[Offer]:
    first = fitting(islice(parts, BATCH_MAX))
    return [offers.together(*first)] if first else []
