"""Assigns each task of a plan to the next pool of its strategy (``cluster.fit.strategies``). PURE.

If that pool has no room and can grow, the task waits for it, and the other pools get their own shares only.
If it is full, the next pool takes the task. Work under the cluster's default strategy never waits beside free
room: it tries every pool, and then all other machines.
"""

from collections import Counter
from collections.abc import Callable

from cluster.fit.feasible import Need
from cluster.fit.strategies import ANY_MACHINE, FARGATE, Origin, Placed, Strategy
from cluster.pools.fargate import fargate_pool, pool_to_grow, way_to_machines
from cluster.pools.growth import why_full
from cluster.state import ClusterState

OTHERS = ""
"""Stands for the machines that are in none of a strategy's pools."""

TakeIn = Callable[[str], str | None]
"""Gives one task to an instance of a pool, or of ``OTHERS``, and returns it; None where none has room."""


class Dealer:
    """``waiting``: how many tasks wait in all. ``may_wait`` False: no pool counts as able to grow."""

    def __init__(
        self,
        state: ClusterState,
        cluster: str,
        need: Need,
        strategy: Strategy,
        placed: Placed,
        *,
        waiting: int,
        may_wait: bool,
        unit: int,
    ) -> None:
        self._state, self._cluster, self._need, self._strategy = state, cluster, need, strategy
        self._placed, self._waiting, self._unit = Counter(placed), waiting, unit
        self._may_wait = may_wait and strategy.origin is Origin.OWN
        self._without_room: set[str] = set()
        self._why_full: dict[str, str] = {}
        self.pools: list[str] = []
        """The capacity provider of each task so far; "" for none."""

    def take(self, take_in: TakeIn) -> str | None:
        """Give the next task to an instance, and return it; None if it has to wait."""
        while pool := self._next_pool():
            if instance := take_in(OTHERS if pool in ANY_MACHINE else pool):
                return self._give(pool, instance)
            self._without_room.add(pool)
        instance = None if self._strategy.origin is Origin.OWN else take_in(OTHERS)
        return instance and self._give("", instance)

    def _give(self, pool: str, instance: str) -> str:
        self._placed[pool] += 1
        self._waiting -= 1
        self.pools.append("" if self._strategy.origin is Origin.LAUNCH_TYPE else pool)
        return instance

    def _next_pool(self) -> str:
        pools = [pool for pool in self._strategy.in_order(self._placed) if pool not in self._without_room]
        if pools and self._may_wait and (full := self._all_full()) != self._without_room:
            shares = self._strategy.shares(self._placed, self._waiting, full)
            pools = [pool for pool in pools if shares[pool]]
        return pools[0] if pools else ""

    def _all_full(self) -> set[str]:
        return {pool for pool in self._without_room if self._full(pool)}

    def _full(self, pool: str) -> str:
        if pool not in self._why_full:
            self._why_full[pool] = why_full(self._state, self._cluster, pool, self._need, self._unit)
        return self._why_full[pool]

    def awaited(self, unplaced: int) -> Counter[str]:
        """Return how many of the tasks without a place wait for each pool to grow."""
        return self._strategy.shares(self._placed, unplaced, self._all_full())

    def why(self, unplaced: int) -> str:
        """Return what the tasks without a place wait for, or why their pools are full."""
        where = self._state, self._cluster
        grown = {pool: pool_to_grow(*where, pool) for pool in self._strategy.pools}
        if awaited := dict.fromkeys(grown[pool] for pool in self.awaited(unplaced)):
            return "; ".join(f"pool {pool} has no room and can grow" for pool in awaited)
        if FARGATE in grown.values() and (way := way_to_machines(*where)):
            return f"the cluster has no container instances; {way}"
        named = (pool for pool in dict.fromkeys(grown.values()) if pool != FARGATE or fargate_pool(*where))
        return "; ".join(f"pool {pool} has no room and {self._full(pool)}" for pool in named)
