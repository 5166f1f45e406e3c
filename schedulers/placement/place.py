"""Which instances take a request's tasks. PURE: ``place(state, request, rng) -> Plan``.

``cluster.feasible`` says of each instance how many of the tasks it takes, or why none. Then the
strategies choose, in the order given: an earlier one decides, a later one among what the earlier
ones find equal, and ``rng`` among what is equal after all (so that schedulers that compete do
not all pick the same). What earlier tasks of the same plan claim is counted, so that a plan is
feasible as a whole; whether the world still looks like ``plan.at`` is for the journal to check,
offer by offer.

* ``random``: any. What comes after it has nothing to say.
* ``spread`` by ``instanceId`` (or ``host``) or ``attribute:<name>``: where fewest tasks of the
  group are, on that instance or on all instances with that value.
* ``binpack`` by ``cpu`` or ``memory``: where least is left.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from cluster.feasible import MEMBER_OF, NETWORK, QUOTA, Judge, Need, Refusal, allowance, over_quota
from cluster.records import InstanceStatus, PlacementStrategy, StrategyType
from cluster.state import ClusterState, InstanceView
from cluster.volumes import named
from journal.offers import Offer
from journal.types import Revision
from schedulers.placement.draw import Draw
from schedulers.placement.order import Candidate, Level, LevelKind, Order

ZONE_ATTRIBUTE = "ecs.availability-zone"
ATTRIBUTE_FIELD = "attribute:"

ZONE_SPREAD = (PlacementStrategy(type=StrategyType.SPREAD, field=ATTRIBUTE_FIELD + ZONE_ATTRIBUTE),)
"""What ECS does with a service that says nothing."""


class StrategyInvalid(ValueError):
    """A placement strategy that there is none of; the text says which."""


_UNFIT = ("ATTRIBUTE", MEMBER_OF, NETWORK)


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """``count`` tasks that each need the same. Without a strategy: random."""

    cluster: str
    need: Need
    count: int = 1
    strategy: tuple[PlacementStrategy, ...] = ()
    leaving: Mapping[str, int] = field(default_factory=dict)
    """By instance: tasks of the group that are about to go. Spread does not count them."""
    explains: bool = True
    """False: ``Plan.refused`` stays empty, which spares a look at every instance."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What a scheduler would do. Nothing has been claimed yet."""

    at: Revision
    """The revision of the state that it was made from."""
    placements: tuple[str, ...]
    """An instance for each task that has a place, in the order in which they were chosen."""
    unplaced: int
    """Tasks without a place."""
    refused: Mapping[str, Refusal] = field(default_factory=dict)
    """Where tasks are without a place: why each instance that is registered does not take one more."""
    alone: bool = False
    """Whether a constraint looks at the instance's tasks: ``offers.place`` must stand on them."""
    volumes: tuple[Offer, ...] = ()
    """For pinned volumes and networks: what every offer of these placements includes (``together``)."""
    rescinds: Mapping[str, tuple[Offer, ...]] = field(default_factory=dict)
    """Only from ``place_over_offers``: by instance, what its first task needs (``with_rescinds``)."""

    @property
    def why(self) -> str:
        """Return one sentence for a person: why a task is without a place.

        Instances that it could never go to come last: they are seldom the cause.
        """
        if not self.refused:
            return "the cluster has no container instances"
        if (first := next(iter(self.refused.values()))).code == QUOTA:
            return first.reason
        by_reason: dict[str, list[str]] = {}
        for instance, refusal in sorted(self.refused.items(), key=lambda it: (it[1].code in _UNFIT, it[0])):
            by_reason.setdefault(refusal.reason, []).append(instance)
        return "; ".join(_told(instances, reason) for reason, instances in by_reason.items())


def place(state: ClusterState, request: Request, rng: random.Random) -> Plan:
    """Choose an instance for each task of the request, as far as there is room.

    The same state, request and ``rng`` give the same plan. At random, a task takes a draw or two while
    most instances have room; where a strategy orders them, a plan takes time in proportion to the
    instances once, and to the logarithm of them for each task.

    Raises ``StrategyInvalid``, and ``cluster.query.QueryInvalid`` for a constraint.
    """
    claim = request.need.claim
    problem = claim.problem()
    if request.count < 0 or problem:
        raise ValueError(problem or f"count {request.count} must not be negative")
    levels = levels_of(request.strategy)
    judge = Judge(state, request.need)
    take = _taking(state, request, levels, judge, rng)
    if request.need.networks and not request.need.volumes and judge.reach(request.cluster).is_open:
        judge = Judge(state, request.need, first=take() or "")  # all go where they reach the first one
        take = _taking(state, request, levels, judge, rng)
    placements: list[str] = []
    count = min(request.count, allowance(state, request.cluster, request.need))
    while len(placements) < count:
        chosen = take()
        if chosen is None:
            break
        placements.append(chosen)
        if request.need.volumes:  # all tasks go where the first one puts the volumes
            view = state.instance(request.cluster, chosen)
            assert view is not None
            placements *= min(count, judge.room(view))
            judge = Judge(state, request.need, first=chosen)
            break
    unplaced = request.count - len(placements)
    refused: dict[str, Refusal] = {}
    if not unplaced or not request.explains:
        pass
    elif why := over_quota(state, request.cluster, request.need, len(placements)):
        refusal = Refusal(QUOTA, why, "a higher maximum")
        refused = {view.id: refusal for view in registered(state, request.cluster)}
    else:
        refused = _refused(judge, registered(state, request.cluster), placements)
    return Plan(
        at=state.revision,
        placements=tuple(placements),
        unplaced=unplaced,
        refused=refused,
        alone=judge.alone,
        volumes=judge.volume_conditions(request.cluster, placements[0]) if placements else (),
    )


Take = Callable[[], str | None]
"""Gives one task to an instance and returns it; None where none has room."""


def _taking(
    state: ClusterState, request: Request, levels: Sequence[Level], judge: Judge, rng: random.Random
) -> Take:
    return _ordered(state, request, levels, judge, rng) if levels else _at_random(state, request, judge, rng)


def _at_random(state: ClusterState, request: Request, judge: Judge, rng: random.Random) -> Take:
    def room(instance: str) -> int:
        view = state.instance(request.cluster, instance)
        return judge.room(view) if view is not None else 0

    return Draw(state.instance_ids(request.cluster), room, rng).take


def _ordered(
    state: ClusterState, request: Request, levels: Sequence[Level], judge: Judge, rng: random.Random
) -> Take:
    order = Order(levels, request.need.claim, rng)
    wanted, group = state.wanted(request.cluster), request.need.group
    for view in state.instances(request.cluster):
        there = wanted.get(view.id)
        tasks = max(0, there.get(group, 0) - request.leaving.get(view.id, 0)) if there else 0
        if tasks:
            order.count(view.attributes, tasks)
        room = judge.room(view) if request.count else 0
        if room:
            assert view.capacity is not None
            left = view.capacity.record
            order.add(Candidate(view.id, view.attributes, tasks, left.cpu, left.memory, room))

    def take() -> str | None:
        chosen = order.take()
        return chosen.id if chosen is not None else None

    return take


def levels_of(strategy: Sequence[PlacementStrategy]) -> tuple[Level, ...]:
    """Return what the strategies order by. Raises ``StrategyInvalid``."""
    levels: list[Level] = []
    for one in strategy:
        wanted = one.field.lower()
        match one.type:
            case StrategyType.RANDOM:
                if one.field:
                    raise StrategyInvalid(f"random takes no field, and was given {one.field!r}")
                levels.append(Level(LevelKind.RANDOM))
            case StrategyType.SPREAD if wanted in ("instanceid", "host"):
                levels.append(Level(LevelKind.INSTANCE))
            case StrategyType.SPREAD if one.field.removeprefix(ATTRIBUTE_FIELD) not in ("", one.field):
                levels.append(Level(LevelKind.ATTRIBUTE, one.field.removeprefix(ATTRIBUTE_FIELD)))
            case StrategyType.BINPACK if wanted in ("cpu", "memory"):
                levels.append(Level(LevelKind(wanted)))
            case StrategyType.SPREAD:
                raise StrategyInvalid(
                    f"spread expects instanceId, host or attribute:<name>, got {one.field!r}"
                )
            case _:
                raise StrategyInvalid(f"binpack expects cpu or memory, got {one.field!r}")
    kinds = [level.kind for level in levels]
    if LevelKind.RANDOM in kinds:  # it decides, so nothing is left for what follows
        levels = levels[: kinds.index(LevelKind.RANDOM)]
    return tuple(levels)


def strategy_of(text: str) -> PlacementStrategy:
    """Return the strategy of ``random``, ``spread:<field>`` or ``binpack:<field>``.

    Raises ``StrategyInvalid``.
    """
    kind, _, by = text.partition(":")
    try:
        strategy = PlacementStrategy(type=StrategyType(kind), field=by)
    except ValueError:
        raise StrategyInvalid(f"{kind!r} is not one of {', '.join(StrategyType)}") from None
    levels_of([strategy])
    return strategy


def registered(state: ClusterState, cluster: str) -> list[InstanceView]:
    """Return the instances that there are: an INACTIVE one was deregistered, and explains nothing."""
    return [view for view in state.instances(cluster) if view.status is not InstanceStatus.INACTIVE]


def _refused(judge: Judge, views: Sequence[InstanceView], placements: Sequence[str]) -> dict[str, Refusal]:
    taken = Counter(placements)
    refused: dict[str, Refusal] = {}
    for view in views:
        refusal = judge.refusal(view, taken.get(view.id, 0))
        assert refusal is not None, f"instance {view.id} takes one more task, and was given none"
        refused[view.id] = refusal
    return refused


def _told(instances: list[str], reason: str) -> str:
    if len(instances) == 1:
        return f"instance {named(instances)} {reason}"
    return f"{len(instances)} instances ({named(instances)}): {reason}"
