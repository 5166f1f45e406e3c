"""Places tasks on capacity that is held only by a resource offer to a Mesos framework. PURE.

A scheduler that does not wait in the job scheduler's order would have taken that room had it been free. So
where nothing else fits, the offer that places its task rescinds the resource offer; or, if that would be too
large for the journal, offers just before it do.
"""

import random
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from cluster.fit.feasible import Judge, Need
from cluster.offers import together
from cluster.offers.resource_offers import is_stale, rescind
from cluster.offers.size import fitting, size_of
from cluster.records.shares import Hold
from cluster.state import ClusterState
from cluster.state.planned import PlannedState
from journal.limits import Limits
from journal.offers import Offer
from schedulers.placement.order import LevelKind
from schedulers.placement.place import Plan, Request, levels_of, place


def place_over_offers(
    state: ClusterState, request: Request, rng: random.Random, now: float, *, to_spread: bool = False
) -> Plan:
    """Return ``place``; or, if more tasks fit that way, a plan with ``rescinds``.

    ``to_spread``: also if their group then is in more zones or on more instances, as its strategy asks.
    """
    plan, cluster = place(state, request, rng), request.cluster
    if not (plan.unplaced or to_spread) or not state.resource_offers(cluster):
        return plan
    bare = _planned(state, cluster)
    for instance in state.room_held(cluster):
        for _, hold in _yielding(state, cluster, instance, now):
            bare.take(instance, hold.each, -1)
    other = place(bare, request, rng)
    is_wider = to_spread and _breadth(state, request, other) > _breadth(state, request, plan)
    if other.unplaced > plan.unplaced or (other.unplaced == plan.unplaced and not is_wider):
        return plan
    counts = Counter(other.placements).items()
    return replace(
        other, rescinds={it: rescinds(state, cluster, it, request.need, now, n) for it, n in counts}
    )


def _breadth(state: ClusterState, request: Request, plan: Plan) -> list[int]:
    """Return, for each spread that a strategy begins with, over how many values the plan leaves the group."""
    wanted, group = state.wanted(request.cluster), request.need.group
    staying = {name for name, groups in wanted.items() if groups.get(group, 0) > request.leaving.get(name, 0)}
    views = [
        view for name in staying.union(plan.placements) if (view := state.instance(request.cluster, name))
    ]
    breadth = []
    for level in levels_of(request.strategy):
        if level.kind is LevelKind.INSTANCE:
            breadth.append(len(views))
        elif level.kind is LevelKind.ATTRIBUTE:
            breadth.append(len({view.attributes.get(level.name) for view in views}))
        else:
            break
    return breadth


def rescinds(
    state: ClusterState, cluster: str, instance: str, need: Need, now: float, tasks: int = 1
) -> tuple[Offer, ...]:
    """Return what to offer together with tasks so that they fit; nothing if they do, or never would."""
    if not state.resource_offers(cluster):
        return ()
    planned, names = _planned(state, cluster), list[str]()
    judge, yielding = Judge(planned, need), _yielding(state, cluster, instance, now)
    while (view := planned.instance(cluster, instance)) and judge.room(view) < tasks:
        if (largest := next(yielding, None)) is None:
            return ()
        names.append(largest[0])
        planned.take(instance, largest[1].each, -1)
    return tuple(rescind(state, cluster, instance, name, now) for name in names)


def with_rescinds(freeing: Sequence[Offer], placing: Offer) -> list[Offer]:
    """Return the offers to make, in order. The last one places; it is the only one unless that is too large.

    If it overtakes the others, or somebody takes the room in between, it is rejected like any conflict.
    """
    if not freeing or size_of(placing)[0] > Limits().offer_operations_max:  # no room would help that one
        return [placing]
    if len(fitting([placing, *freeing])) > len(freeing):
        return [together(*freeing, placing, label=placing.label)]
    ahead = []
    while some := fitting(freeing):
        ahead.append(together(*some, label=f"rescind {len(some)} offers for {placing.label}"))
        freeing = freeing[len(some) :]
    return [*ahead, placing]


def _yielding(state: ClusterState, cluster: str, instance: str, now: float) -> Iterator[tuple[str, Hold]]:
    """Yield an instance's offers, the largest first, but for fresh ones that tasks were preempted for."""
    holds = ((name, at.record) for name, at in state.holds_on(cluster, instance).items())
    for name, hold in sorted(holds, key=lambda it: (-it[1].cpu, it[0])):
        if hold.offered_to and (not hold.preempts or is_stale(hold, now)):
            yield name, hold


def _planned(state: ClusterState, cluster: str) -> PlannedState:
    return state.copy() if isinstance(state, PlannedState) else PlannedState(state, cluster)
