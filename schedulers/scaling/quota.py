"""Limits a service's scale-out to its team's quota. PURE.

A deployment that bakes has given its old tasks' quota back, and needs it again if an alarm rolls it back. So
policies leave that much. It is no hold: jobs, and counts that are set by hand, may still take it.
"""

from collections import Counter
from typing import NamedTuple

from cluster.deployments.fallback import worth_keeping
from cluster.records import RolloutState, Service
from cluster.records.services import UNABLE
from cluster.records.shares import charge_of
from cluster.state import ClusterState, ServiceView
from cluster.status.lifecycle import progress_of
from schedulers.service.bounds import minimum_healthy


class Affordable(NamedTuple):
    tasks: int | None = None
    """None: any number."""
    rollbacks: tuple[str, ...] = ()
    """The services whose rollbacks that leaves room for."""


class _Rollback(NamedTuple):
    """At its peak it is charged ``each`` for every desired task, and ``surge``; now, ``held``."""

    each: Counter[str]
    surge: Counter[str]
    held: Counter[str]


def affordable(state: ClusterState, view: ServiceView) -> Affordable:
    cluster, service = view.cluster, view.service
    if not service.team or not (each := _charge(state, service.task_definition)):
        return Affordable()
    count = state.counts(cluster, group=service.group).live
    quota, share = state.quota(cluster, service.team), state.shares(cluster).get(service.team)
    if quota is None or share is None:
        return Affordable(count)
    kept, names = Counter[str](), []
    for other in state.services(cluster) if share.record.maximum else ():
        if other.service.team == service.team and (rollback := _rollback(state, other)):
            desired = other.service.desired_count
            peak = Counter({name: it * desired for name, it in rollback.each.items()}) + rollback.surge
            kept += peak - rollback.held
            names.append(other.name)
            if other.name == view.name:
                count, each = desired, each | rollback.each
    more = min((quota.record.left(name) - kept[name]) // amount for name, amount in each.items())
    return Affordable(count + max(0, more), tuple(names))


def blocks_deployment(state: ClusterState, view: ServiceView) -> bool:
    """Say whether a service may neither start a task, for quota or room, nor stop one, for its minimum."""
    service = view.service
    quota, each = state.quota(view.cluster, service.team), _charge(state, service.task_definition)
    if (quota is None or not each or quota.record.allows(each)) and not _has_lacked_room(view):
        return False
    return state.counts(view.cluster, group=service.group).live <= _minimum(service)


def _has_lacked_room(view: ServiceView) -> bool:
    """The scheduler seldom repeats that event, so it need not be the latest."""
    if (primary := view.service.primary) is None:
        return False
    since = primary.updated_at if primary.rolls_back else primary.created_at
    return any(UNABLE in event.message for event in view.rollout.events if event.created_at >= since)


def _rollback(state: ClusterState, view: ServiceView) -> _Rollback | None:
    """Return what the rollback needs that an alarm has begun, or may begin."""
    service, alarms = view.service, view.service.deployment_configuration.alarms
    if not (alarms and alarms.enable and alarms.rollback and service.primary):
        return None
    progress = progress_of(view)
    if progress.rollout_state is not RolloutState.IN_PROGRESS:
        return None
    older = ((it, view.rollout.deployment(it.id)) for it in service.deployments[1:])
    targets = set() if progress.ignores_alarms else worth_keeping(older, service.desired_count)
    if service.primary.rolls_back:
        targets = {service.primary.id}
    old, new, held = Counter[str](), Counter[str](), Counter[str]()
    for deployment in (it for it in service.deployments if it.id in targets):
        old |= _charge(state, deployment.task_definition)
    for task in (it.task for it in state.service_tasks(view.cluster, view.name) if not it.stopped):
        charge = Counter(charge_of(task.claim))
        new, held = new | charge, held + charge
    surge = old & new if _minimum(service) >= service.desired_count else Counter[str]()
    return _Rollback(old | new, surge, held) if old else None


def _minimum(service: Service) -> int:
    return minimum_healthy(service.desired_count, service.minimum_healthy_percent)


def _charge(state: ClusterState, definition: str) -> Counter[str]:
    at = state.definition(definition)
    return Counter(charge_of(at.record.claim()) if at else {})
