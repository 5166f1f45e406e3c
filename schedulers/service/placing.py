"""Places the tasks of a service. PURE: adapts ``schedulers.placement`` to services."""

import random
from collections.abc import Collection, Mapping, Sequence
from dataclasses import field, replace

from cluster.fit.feasible import Judge, Need, need_of_service, over_quota
from cluster.fit.strategies import NONE, Placed, Strategy, strategy_in
from cluster.offers.shares import release_hold
from cluster.query import QueryInvalid
from cluster.records import InstanceStatus, PlacementStrategy, Service, StrategyType, TaskDefinition
from cluster.records.shares import SERVICE
from cluster.state import ClusterState, InstanceView, ServiceView
from cluster.state.planned import PlannedState
from cluster.storage.volumes import SHOWN
from journal.offers import Offer
from journal.util.lazy import dataclass
from schedulers.placement import ZONE_SPREAD, Request, StrategyInvalid
from schedulers.placement.offered import place_over_offers, rescinds

SPREAD = (*ZONE_SPREAD, PlacementStrategy(type=StrategyType.SPREAD, field="instanceId"))


@dataclass(frozen=True, slots=True)
class Chosen:
    """An instance for each task that has a place; ``why`` the others have none."""

    instances: tuple[str, ...]
    why: str
    alone: bool = False
    """Whether a constraint looks at the instance's other tasks."""
    volumes: tuple[Offer, ...] = ()
    rescinds: Mapping[str, tuple[Offer, ...]] = field(default_factory=dict)


def choose(
    state: ClusterState,
    cluster: str,
    service: Service,
    definition: TaskDefinition,
    count: int,
    rng: random.Random,
    leaving: Mapping[str, int],
    now: float,
    lost: frozenset[str] = frozenset(),
    placed: Placed | None = None,
    waiting: int = 0,
    prepared: Collection[str] = (),
) -> Chosen:
    """Choose instances for ``count`` more tasks of a service, as far as there is room.

    A service that names no strategy is spread over zones, as ECS does, and within a zone over instances.
    ``leaving`` counts its tasks that are about to go, by instance: what stays is to be even.
    ``lost``: see ``Need``; ``placed`` and ``waiting``: see ``Request``.
    ``prepared``: instances that go first, if they have room.
    """
    request = Request(
        cluster=cluster,
        need=replace(need_of_service(service, definition), lost=lost),
        count=count,
        strategy=service.placement_strategy or SPREAD,
        leaving=leaving,
        placed=placed or {},
        waiting=waiting,
    )
    prepared = with_unsent_files(state, cluster, service) or prepared
    try:
        plan = None
        if prepared:
            others = frozenset(view.id for view in state.instances(cluster)).difference(prepared)
            first = replace(request, need=replace(request.need, avoid=others))
            plan = place_over_offers(state, first, rng, now, to_spread=True)
        if plan is None or plan.unplaced:
            plan = place_over_offers(state, request, rng, now, to_spread=True)
    except (QueryInvalid, StrategyInvalid) as error:
        return Chosen((), str(error))
    return Chosen(plan.placements, plan.why if plan.unplaced else "", plan.alone, plan.volumes, plan.rescinds)


def with_unsent_files(state: ClusterState, cluster: str, service: Service) -> list[str]:
    """Return the instances of the machine where a service was applied, if it mounts what is only there."""
    files = service.primary.project_files if service.primary else None
    if files is None or not (files.expected and files.host):
        return []
    return [
        view.id
        for view in state.instances(cluster)
        if view.registration and view.registration.record.host == files.host
    ]


def pools_of(state: ClusterState, cluster: str, service: Service) -> Strategy:
    """Return a service's capacity provider strategy. The cluster's default is not for daemons."""
    own = service.capacity_provider_strategy
    return strategy_in(state, cluster, own, service.launch_type) if own or service.is_replica else NONE


def held_room(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition
) -> tuple[ClusterState, dict[str, list[str]]]:
    """Return the state without the service's holds whose room is free, and their names by instance."""
    planned, claim, names = PlannedState(state, cluster), definition.claim(None), dict[str, list[str]]()
    for instance, holds in state.room_held(cluster).items():
        view = state.instance(cluster, instance)
        if view is None or view.capacity is None or view.capacity.record.is_overdrawn:
            continue
        for name, at in sorted(holds.items()):
            if at.record.claimant == SERVICE + service.service_name and (
                at.record.is_for_successor or at.record.is_for(claim)
            ):
                planned.take(instance, at.record.each, -at.record.tasks)
                names.setdefault(instance, []).append(name)
    return planned if names else state, names


def used_holds(
    state: ClusterState, cluster: str, instance: str, names: list[str], definition: TaskDefinition
) -> list[Offer]:
    """Take one task's holds out of ``names``, and return their releases. Those that are too small all go."""
    holds, claim = state.holds_on(cluster, instance), definition.claim(None)
    fitting = [name for name in names if holds[name].record.covers(claim)]
    used = [name for name in names if name not in fitting[:-1]]
    names[:] = fitting[:-1]
    return [release_hold(state, cluster, instance, name) for name in used]


@dataclass(frozen=True, slots=True)
class Eligibility:
    """Where a DAEMON service wants a task, whatever room there is."""

    eligible: Sequence[str]
    unchecked: Mapping[str, str]
    """Instances that could not be checked against its constraints, and why."""


def eligibility(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition
) -> Eligibility:
    views = state.instances(cluster)
    try:
        judge = Judge(state, need_of_service(service, definition))
    except QueryInvalid as error:
        why = f"was not checked against the constraints: {error}"
        return Eligibility((), {view.id: why for view in views if view.status is InstanceStatus.ACTIVE})
    refusals = {view.id: judge.belongs(view) for view in views}
    return Eligibility(
        [name for name, refused in refusals.items() if refused is None],
        {name: refused.reason for name, refused in refusals.items() if refused and not refused.is_certain},
    )


def eligible(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition
) -> Sequence[str]:
    """Return the instances that a DAEMON service is known to want a task on."""
    return eligibility(state, cluster, service, definition).eligible


def desired_count(state: ClusterState, view: ServiceView) -> int:
    """Return how many tasks a service should have; a DAEMON one has one on each eligible instance."""
    service = view.service
    if service.is_replica or service.status != "ACTIVE":
        return service.desired_count
    at = state.definition(service.task_definition)
    return len(eligible(state, view.cluster, service, at.record)) if at else 0


def refusal(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition, instance: str
) -> str:
    """Return why an instance does not take one more task of a DAEMON service, "" if it does."""
    view = state.instance(cluster, instance)
    if view is None:
        return "is not registered"
    refused = Judge(state, need_of_service(service, definition)).refusal(view)
    return refused.reason if refused else ""


def offers_in_the_way(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition, instance: str, now: float
) -> tuple[Offer, ...]:
    """Return what rescinds resource offers, if only they keep a DAEMON service's task off an instance."""
    if not state.holds_on(cluster, instance):
        return ()
    return rescinds(state, cluster, instance, need_of_service(service, definition), now)


def over_maximum(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition, taken: int
) -> str:
    """Return why the service's team may have no more than ``taken`` more of its tasks; "" if it may."""
    return over_quota(state, cluster, need_of_service(service, definition), taken) if service.team else ""


def volume_conditions(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition, instance: str
) -> tuple[Offer, ...]:
    """Return what to offer together with a task for an instance, for the sake of its pinned volumes."""
    return Judge(state, need_of_service(service, definition)).volume_conditions(cluster, instance)


def blocked_by_volumes(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition
) -> str:
    """Return why a task cannot be where its pinned volumes are, even if others make room; "" if it can."""
    need = need_of_service(service, definition)
    if not need.volumes:
        return ""
    try:
        judge = Judge(state, need)
    except QueryInvalid as error:
        return str(error)
    whereabouts = judge.whereabouts(cluster)
    if why := whereabouts.blocked():
        return why
    for one in whereabouts.locations:
        home = state.instance(cluster, one.instance) if one.instance else None
        if home is None:
            continue
        refused = None if judge.looks_at_tasks else judge.belongs(home)
        why = refused.reason if refused else _too_small(need, home) or judge.trouble(home)
        if why:
            return f"volume {one.volume.name} is on instance {home.id[:SHOWN]}, which {why}"
    return ""


def _too_small(need: Need, view: InstanceView) -> str:
    claim, whole = need.claim, view.record
    for wanted, total, unit in ((claim.cpu, whole.cpu, "CPU units"), (claim.memory, whole.memory, "MiB")):
        if wanted > total:
            return f"has {total} {unit} in all, and a task needs {wanted} {unit}"
    return ""
