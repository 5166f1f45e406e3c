"""Chooses instances for a request's tasks. PURE: ``place(state, request, rng) -> Plan``.

``cluster.fit.feasible`` says of each instance how many of the tasks it takes, or why none. Then the
strategies choose, in the order given: an earlier one decides, a later one among what the earlier
ones find equal, and ``rng`` among what is equal after all (so that schedulers that compete do
not all pick the same). What earlier tasks of the same plan claim is counted, so that a plan is
feasible as a whole; whether the world still looks like ``plan.at`` is for the journal to check,
offer by offer. Under a capacity provider strategy, a task's pool is chosen first (``pools``).

* ``random``: any. What comes after it has nothing to say.
* ``spread`` by ``instanceId`` (or ``host``) or ``attribute:<name>``: where fewest tasks of the
  group are, on that instance or on all instances with that value.
* ``binpack`` by ``cpu`` or ``memory``: where least is left.
"""

import random
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field, replace
from functools import partial

from cluster.fit.feasible import MEMBER_OF, NETWORK, POOL, QUOTA, Judge, Need, Refusal, allowance, over_quota
from cluster.fit.strategies import ANY_MACHINE, Placed, Strategy, strategy_in
from cluster.records import InstanceStatus, PlacementStrategy, StrategyType, Task
from cluster.records.pools import POOL_ATTRIBUTE
from cluster.state import ClusterState, InstanceView
from cluster.storage.volumes import named
from journal.offers import Offer
from journal.types import Revision
from journal.util.lazy import dataclass
from schedulers.placement.draw import Draw
from schedulers.placement.order import Candidate, Level, LevelKind, Order
from schedulers.placement.pools import OTHERS, Dealer, TakeIn
from schedulers.placement.shortlist import has_shortlist, shortlist

ZONE_ATTRIBUTE = "ecs.availability-zone"
ATTRIBUTE_FIELD = "attribute:"

ZONE_SPREAD = (PlacementStrategy(type=StrategyType.SPREAD, field=ATTRIBUTE_FIELD + ZONE_ATTRIBUTE),)
"""What ECS does with a service that says nothing."""


class StrategyInvalid(ValueError):
    """A placement strategy that there is none of; the text says which."""


_UNFIT = ("ATTRIBUTE", MEMBER_OF, NETWORK, POOL)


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
    placed: Placed = field(default_factory=dict)
    """By capacity provider: the tasks that their service, run or step has already."""
    waiting: int = 0
    """How many of its tasks wait in all, if more than ``count``."""
    unit: int = 1
    """How many of them must start together: no pool grows for a gang that is too large for it."""
    may_wait: bool = True
    """False: nobody will ask again, so a pool that has no room is passed over even if it can grow."""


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
    pools: tuple[str, ...] = ()
    """The capacity provider of each placement; empty without a strategy. See ``named``."""
    awaited: Mapping[str, int] = field(default_factory=dict)
    """With ``refused``: how many of the tasks without a place wait for each pool to grow."""
    why_pools: str = ""

    def named(self, task: Task, number: int) -> Task:
        """Return the task of the ``number``-th placement, with the name of its capacity provider."""
        return replace(task, capacity_provider_name=self.pools[number]) if self.pools else task

    @property
    def why(self) -> str:
        """Return one sentence for a person: why a task is without a place.

        Instances that it could never go to come last: they are seldom the cause.
        """
        if not self.refused:
            return self.why_pools or "the cluster has no container instances"
        if (first := next(iter(self.refused.values()))).code == QUOTA:
            return first.reason
        by_reason: dict[str, list[str]] = {}
        for instance, refusal in sorted(self.refused.items(), key=lambda it: (it[1].code in _UNFIT, it[0])):
            if refusal.code != POOL:
                by_reason.setdefault(refusal.reason, []).append(instance)
        told = (_told(instances, reason) for reason, instances in by_reason.items())
        return "; ".join(filter(None, (self.why_pools, *told)))


def place(state: ClusterState, request: Request, rng: random.Random) -> Plan:
    """Choose an instance for each task of the request, as far as there is room.

    The same state, request and ``rng`` give the same plan. At random, a task takes a draw or two while
    most instances have room; where a strategy orders them, a plan takes time in proportion to the
    instances once (but see ``shortlist``), and to the logarithm of them for each task.

    Raises ``StrategyInvalid``, and ``cluster.query.QueryInvalid`` for a constraint.
    """
    claim = request.need.claim
    problem = claim.problem()
    if request.count < 0 or problem:
        raise ValueError(problem or f"count {request.count} must not be negative")
    levels = levels_of(request.strategy)
    judge = Judge(state, request.need)
    strategy = strategy_in(state, request.cluster, request.need.pools, request.need.launch_type)
    take, dealer = _taking(state, request, levels, strategy, judge, rng)
    if request.need.networks and not request.need.volumes and judge.reach(request.cluster).is_open:
        judge = Judge(state, request.need, first=take() or "")  # all go where they reach the first one
        take, dealer = _taking(state, request, levels, strategy, judge, rng)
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
    awaited: Mapping[str, int] = {}
    why_pools = ""
    if not unplaced or not request.explains:
        pass
    elif why := over_quota(state, request.cluster, request.need, len(placements)):
        refusal = Refusal(QUOTA, why, "a higher maximum")
        refused = {view.id: refusal for view in registered(state, request.cluster)}
    else:
        if dealer and not (placements and request.need.volumes):
            awaited, why_pools = dealer.awaited(unplaced), dealer.why(unplaced)
        refused = _refused(judge, registered(state, request.cluster), placements, awaited)
    pools = dealer.pools if dealer else []
    return Plan(
        at=state.revision,
        placements=tuple(placements),
        unplaced=unplaced,
        refused=refused,
        alone=judge.alone,
        volumes=judge.volume_conditions(request.cluster, placements[0]) if placements else (),
        pools=tuple(pools * len(placements) if request.need.volumes else pools),
        awaited=awaited,
        why_pools=why_pools,
    )


Take = Callable[[], str | None]
"""Gives one task to an instance and returns it; None where none has room."""


def _taking(
    state: ClusterState,
    request: Request,
    levels: Sequence[Level],
    strategy: Strategy,
    judge: Judge,
    rng: random.Random,
) -> tuple[Take, Dealer | None]:
    if not levels and not strategy.items:  # the commonest plan, which takes microseconds
        return Draw(
            state.instance_ids(request.cluster), partial(_room, judge, request.cluster), rng
        ).take, None
    pools = [pool for pool in strategy.pools if pool not in ANY_MACHINE]
    if levels:
        take_in = _ordered(state, request, levels, pools, judge, rng)
    else:
        take_in = _at_random(state, request, pools, judge, rng)
    if not strategy.items:
        return partial(take_in, OTHERS), None
    waiting = max(request.count, request.waiting)
    where = state, request.cluster, judge.need
    dealer = Dealer(
        *where, strategy, request.placed, waiting=waiting, may_wait=request.may_wait, unit=request.unit
    )
    return partial(dealer.take, take_in), dealer


def _room(judge: Judge, cluster: str, instance: str) -> int:
    view = judge.state.instance(cluster, instance)
    return judge.room(view) if view is not None else 0


def _at_random(
    state: ClusterState, request: Request, pools: Sequence[str], judge: Judge, rng: random.Random
) -> TakeIn:
    room = partial(_room, judge, request.cluster)

    def room_elsewhere(instance: str) -> int:
        view = state.instance(request.cluster, instance)
        return 0 if view is None or view.attributes.get(POOL_ATTRIBUTE) in pools else judge.room(view)

    draws = {
        it: Draw(state.instance_ids_with(request.cluster, POOL_ATTRIBUTE, it), room, rng) for it in pools
    }
    draws[OTHERS] = Draw(state.instance_ids(request.cluster), room_elsewhere, rng)
    return lambda pool: draws[pool].take()


def _ordered(
    state: ClusterState,
    request: Request,
    levels: Sequence[Level],
    pools: Sequence[str],
    judge: Judge,
    rng: random.Random,
) -> TakeIn:
    others = Order(levels, request.need.claim, rng)
    orders = {pool: others.sibling() for pool in pools}
    wanted, group = state.wanted(request.cluster), request.need.group
    staying = {
        instance: tasks
        for instance, groups in wanted.items()
        if group in groups and (tasks := groups[group] - request.leaving.get(instance, 0)) > 0
    }
    if not pools and has_shortlist(state, request.cluster, levels):
        views = list(shortlist(state, request.cluster, levels, staying, request.count, judge.room, rng))
    else:
        views = state.instances(request.cluster)
    for view in views:
        tasks = staying.get(view.id, 0)
        if tasks:
            others.count(view.attributes, tasks)
        room = judge.room(view) if request.count else 0
        if room:
            assert view.capacity is not None
            left = view.capacity.record
            order = orders.get(view.attributes.get(POOL_ATTRIBUTE, ""), others) if orders else others
            order.add(Candidate(view.id, view.attributes, tasks, left.cpu, left.memory, room))

    def take_in(pool: str) -> str | None:
        chosen = orders.get(pool, others).take()
        return chosen.id if chosen is not None else None

    return take_in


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


def _refused(
    judge: Judge, views: Sequence[InstanceView], placements: Sequence[str], awaited: Mapping[str, int]
) -> dict[str, Refusal]:
    taken = Counter(placements)
    refused: dict[str, Refusal] = {}
    for view in views:
        refusal = judge.refusal(view, taken.get(view.id, 0))
        if refusal is None and awaited:
            pools = " or ".join(awaited)
            refusal = Refusal(POOL, f"is not in pool {pools}, whose turn it is", f"room in pool {pools}")
        assert refusal is not None, f"instance {view.id} takes one more task, and was given none"
        refused[view.id] = refusal
    return refused


def _told(instances: list[str], reason: str) -> str:
    if len(instances) == 1:
        return f"instance {named(instances)} {reason}"
    return f"{len(instances)} instances ({named(instances)}): {reason}"
