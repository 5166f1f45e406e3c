"""Capacity provider strategies: choose the pool for the next task of a service, run or job step. PURE.

A strategy fills the one ``base`` first, and divides the rest by ``weight``. Every task has a *turn*: the
n-th beyond a pool's base has n / weight, and the earliest goes next. So the proportions hold at every count,
and follow from the tasks that are there: nothing is remembered. A pool of weight 0 comes after all others.

``placed`` is always how many tasks of that service, run or step each pool has.

ECS never uses a pool of weight 0, which leaves no way to say "spot, else on demand". It also copies the
default strategy into a service; here it is read at each placement, since a copy shows in Terraform's plans.
"""

import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from enum import StrEnum
from math import inf

from cluster.kinds import NAME, Kind
from cluster.records import CapacityProviderStrategyItem, Task
from cluster.records.pools import POOL_ATTRIBUTE
from cluster.state import ClusterState
from journal.util.lazy import dataclass

FARGATE = "FARGATE"
ANY_MACHINE = frozenset((FARGATE, "FARGATE_SPOT"))
"""The capacity providers that stand for every machine of the cluster."""
POOLS_MAX = 20
WEIGHT_MAX = 1_000
BASE_MAX = 100_000

KINDS = (Kind.CLUSTER, Kind.POOL, Kind.POOL_STATUS, Kind.MACHINE, Kind.PROVIDER)
"""The records on which it depends whether a task waits for a pool."""

Item = CapacityProviderStrategyItem
Placed = Mapping[str, int]


class Origin(StrEnum):
    OWN = "own"
    """Its tasks run in these pools only."""
    DEFAULT = "default"
    """The cluster's. Its tasks prefer these pools and grow them, and run on any machine rather than wait."""
    LAUNCH_TYPE = "launch type"
    """FARGATE, which ECS does not show as a capacity provider."""


@dataclass(frozen=True, slots=True)
class Strategy:
    """Without items: any machine, and no pool grows."""

    items: tuple[Item, ...] = ()
    origin: Origin = Origin.DEFAULT

    @property
    def pools(self) -> list[str]:
        return [item.capacity_provider for item in self.items]

    def in_order(self, placed: Placed) -> list[str]:
        """Return the pools in the order in which the next task tries them."""
        ordered = sorted(self.items, key=lambda it: _turn(it, placed.get(it.capacity_provider, 0) + 1))
        return [item.capacity_provider for item in ordered]

    def shares(self, placed: Placed, count: int, full: Collection[str] = ()) -> Counter[str]:
        """Return how many of the next ``count`` tasks each pool gets, if those that are ``full`` get none."""
        items = [item for item in self.items if item.capacity_provider not in full]
        if not items:
            return Counter()

        steps = max(1, *(it.weight for it in items))  # of one turn: in each, a pool gets at most one task

        def up_to(step: int) -> Counter[str]:
            whole = Counter({it.capacity_provider: it.base + step * it.weight // steps for it in items})
            return whole - Counter(placed)

        every = range(count + max(placed.values(), default=0) + 1)
        whole = bisect_right(every, count, key=lambda step: up_to(step).total())
        given = up_to(whole - 1) if whole else Counter[str]()
        while left := count - given.total():
            had = {it: placed.get(it.capacity_provider, 0) + given[it.capacity_provider] for it in items}
            item = min(items, key=lambda it: _turn(it, had[it] + 1))
            below_base = item.base - had[item]
            given[item.capacity_provider] += (
                min(left, below_base) if below_base > 0 else 1 if item.weight else left
            )
        return given

    def pool_of(self, attributes: Mapping[str, str], placed: Placed) -> str:
        """Return the capacity provider of a task whose instance is chosen already; "" for none."""
        pools = () if self.origin is Origin.LAUNCH_TYPE else self.in_order(placed)
        return next((it for it in pools if it in ANY_MACHINE or it == attributes.get(POOL_ATTRIBUTE)), "")

    def last_turn(self, pool: str, placed: Placed) -> float:
        """Return the turn of a pool's last task. To scale in, stop one where that is the latest."""
        item = next((item for item in self.items if item.capacity_provider == pool), None)
        return _turn(item, placed.get(pool, 0)) if item else inf


NONE = Strategy()
_OF_FARGATE = Strategy((Item(capacity_provider=FARGATE, weight=1),), Origin.LAUNCH_TYPE)


def _turn(item: Item, number: int) -> float:
    if number <= item.base:
        return 0.0
    return (number - item.base) / item.weight if item.weight > 0 else inf


def strategy_in(state: ClusterState, cluster: str, own: Sequence[Item], launch_type: str = "") -> Strategy:
    """Return the strategy of work that has these items, or none: of a ``Need``, its ``pools``."""
    if own:
        return Strategy(_sane(own), Origin.OWN)
    if launch_type == FARGATE:
        return _OF_FARGATE
    at = state.cluster(cluster)
    if at is None or not at.record.default_capacity_provider_strategy or launch_type == "EXTERNAL":
        return NONE
    default = _sane(at.record.default_capacity_provider_strategy)  # it may name pools that never existed
    return Strategy(tuple(item for item in default if exists(state, item.capacity_provider)))


def exists(state: ClusterState, pool: str) -> bool:
    return pool in ANY_MACHINE or pool in state.records(Kind.POOL)


def _sane(items: Sequence[Item]) -> tuple[Item, ...]:
    """Data of 0.2.0: strategies are unchecked. Of a pool that is named twice, the first entry counts."""
    first: dict[str, Item] = {}
    for item in items[:POOLS_MAX]:
        weight, base = min(max(item.weight, 0), WEIGHT_MAX), min(max(item.base, 0), BASE_MAX)
        first.setdefault(item.capacity_provider, replace(item, weight=weight, base=base))
    return tuple(first.values())


def allowed_pools(own: Iterable[Item]) -> frozenset[str]:
    """Return the pools outside of which work with these items must not run; empty: it may run anywhere."""
    names = frozenset(item.capacity_provider for item in own)
    return names if names.isdisjoint(ANY_MACHINE) else frozenset()


def placed_of(tasks: Iterable[Task]) -> Counter[str]:
    return Counter(task.capacity_provider_name for task in tasks)


def read_items(texts: Iterable[str]) -> tuple[Item, ...]:
    """Return the strategy of ``NAME[:WEIGHT[:BASE]]`` for each pool. Raises ``ValueError``."""
    items = []
    for text in texts:
        found = re.fullmatch(rf"({NAME.pattern})(?::([0-9]{{1,9}})(?::([0-9]{{1,9}}))?)?", text.strip())
        if not found:
            raise ValueError(f"expected a pool as NAME, NAME:WEIGHT or NAME:WEIGHT:BASE, got {text[:100]!r}")
        items.append(Item(capacity_provider=found[1], weight=int(found[2] or 1), base=int(found[3] or 0)))
    if why := problem(items):
        raise ValueError(why)
    return tuple(items)


def problem_in(state: ClusterState, cluster: str, items: Sequence[Item]) -> str | None:
    """Return why work in a cluster cannot have a strategy. FARGATE need not be listed."""
    listed = at.record.capacity_providers if (at := state.cluster(cluster)) else ()
    usable = [name for name in listed if name in state.records(Kind.POOL)]
    for name in (item.capacity_provider for item in items):
        if name not in ANY_MACHINE and name not in usable:
            has = ", ".join(dict.fromkeys((*usable, *sorted(ANY_MACHINE))))
            return f"{name[:255]} is not a capacity provider of cluster {cluster}, which has {has}"
    return problem(items)


def problem(items: Sequence[Item]) -> str | None:
    """Return why ECS would refuse a strategy, whatever pools there are."""
    names = [item.capacity_provider for item in items]
    if len(items) > POOLS_MAX:
        return f"expected at most {POOLS_MAX} capacity providers, got {len(items)}"
    for item in items:
        for what, value, most in (("weight", item.weight, WEIGHT_MAX), ("base", item.base, BASE_MAX)):
            if not 0 <= value <= most:
                return f"the {what} of {item.capacity_provider[:255]}: expected 0 to {most}, got {value}"
        if names.count(item.capacity_provider) > 1:
            return f"{item.capacity_provider[:255]} is named twice"
    if sum(item.base > 0 for item in items) > 1:
        return "only one capacity provider can have a base"
    if len(items) > 1 and not any(item.weight for item in items):
        return "at least one capacity provider needs a weight above 0"
    if len({name in ANY_MACHINE for name in names}) > 1:
        return "FARGATE and FARGATE_SPOT cannot be combined with other capacity providers"
    return None
