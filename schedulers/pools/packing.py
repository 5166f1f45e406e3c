"""Computes each pool's machine count by packing pending tasks onto its machines, then onto new ones. PURE.

The work grows with the number of machines and of different requests, never with the length of an array: a
machine takes all the tasks that it has room for at once, and those beyond the maximum are divided out.

It uses placement's own rules. Dividing CPU and memory by a machine's would miscount ports, constraints and
gangs, and a task that fits no machine would grow the pool for ever.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import field, replace

from cluster.fit.feasible import Judge, Need, allowance
from cluster.fit.strategies import ANY_MACHINE, Origin, strategy_in
from cluster.pools.fargate import pool_to_grow
from cluster.pools.growth import room_at_maximum
from cluster.query import QueryInvalid
from cluster.records import InstanceStatus
from cluster.records.pools import POOL_ATTRIBUTE
from cluster.state import InstanceView
from journal.util.lazy import dataclass
from journal.util.text import counted
from schedulers.job.pending import PendingRequest
from schedulers.pools.members import Census, Pool
from schedulers.pools.sketch import Sketch

NOT_COUNTED_MAX = 10
"""Reasons that are kept for one pool."""


@dataclass(slots=True)
class Tally:
    """What the packing has given to one pool."""

    ids: list[str]
    """Of its machines in the sketch, the fullest first."""
    new: int = 0
    """Machines that it would have to add."""
    beyond: int = 0
    """Further ones that tasks wait for, and that it cannot have."""
    waiting: int = 0
    """Tasks that wait for any of these, or for machines on their way."""
    not_counted: list[str] = field(default_factory=list)
    """What waits and makes it no larger, with the reason."""


@dataclass(slots=True)
class _Deal:
    """Where the tasks of one request go, until it is known whether all of a gang have a place."""

    request: PendingRequest
    left: int
    judge: Judge
    placed: Counter[str]
    """By pool."""
    given: Counter[str] = field(default_factory=Counter)
    """By machine."""


class Packing:
    def __init__(self, census: Census, requests: Iterable[PendingRequest]) -> None:
        self._census, self._cluster = census, census.cluster
        self.sketch = Sketch(census.state, census.cluster)
        self.given: Counter[str] = Counter()
        """By machine, how many waiting tasks it gets."""
        self.stranded: set[str] = set()
        """The sources of tasks that get no machine."""
        self._coming: dict[str, Pool] = {}
        """The machines that are not there yet."""
        self._passed: Counter[Hashable] = Counter()
        """By list of machines and shape of request: how many at its head have no room left."""
        members = (member for pool in census.pools.values() for member in pool.members)
        unready = {it.instance.id for it in members if it.instance and not it.is_active}
        views = (
            it
            for it in self.sketch.instances(self._cluster)
            if it.status is InstanceStatus.ACTIVE and it.capacity and it.id not in unready
        )
        self.present = [view.id for view in sorted(views, key=_free)]
        """Instances, the fullest first."""
        self.tallies = {name: Tally([]) for name in census.pools}
        for instance in self.present:
            if tally := self.tallies.get(self.sketch.view(instance).attributes.get(POOL_ATTRIBUTE, "")):
                tally.ids.append(instance)
        for pool in census.pools.values():
            for member in pool.requested if pool.new else ():
                self._add(pool, member.name)
        for request in requests:
            try:
                self._pack(request)
            except QueryInvalid:  # whoever places it says so
                continue

    def _add(self, pool: Pool, name: str) -> str:
        assert pool.new is not None
        self.sketch.imagine(replace(pool.new.view, id=name))
        self._coming[name] = pool
        self.tallies[pool.name].ids.append(name)
        return name

    # -- one request ---------------------------------------------------------------------

    def _pack(self, request: PendingRequest) -> None:
        need = request.need
        strategy = strategy_in(self._census.state, self._cluster, need.pools, need.launch_type)
        names = {name: pool_to_grow(self._census.state, self._cluster, name) for name in strategy.pools}
        pools = [
            self._census.pools[name] for name in dict.fromkeys(names.values()) if name in self._census.pools
        ]
        if request.replaces:
            self.sketch.charge(request.team, need.claim, request.finished - request.count)
        count = min(request.count, allowance(self.sketch, self._cluster, need))
        count = 0 if count < request.unit else count
        if count < request.count:
            self.stranded.add(request.source)
            self._say(
                pools, request, request.count - count, f"the quota of team {request.team} allows no more"
            )
        deal = _Deal(request, count, Judge(self.sketch, need), Counter(request.placed))
        before = {pool.name: len(self.tallies[pool.name].ids) for pool in pools}
        if strategy.origin is not Origin.OWN or not ANY_MACHINE.isdisjoint(names):
            self._fill(deal, self._untried(deal, "(present)", self.present), deal.left)
        full: set[str] = set()
        while deal.left and (shares := strategy.shares(deal.placed, deal.left, full)):
            for name, share in shares.items():
                pool = self._census.pools.get(names[name])
                given = self._fill(deal, self._machines_of(pool, deal), share) if pool else 0
                deal.placed[name] += given
                if given < share:
                    full.add(name)
        if strategy.origin is not Origin.OWN:
            self._fill(deal, self._untried(deal, "(coming)", list(self._coming)), deal.left)
        if deal.left and self._is_too_large(request):
            for name, length in before.items():
                self._remove_after(self.tallies[name], length)
            deal.given, deal.left = Counter(), count
        self._commit(deal)
        if deal.left:
            self._overflow(deal, pools)

    def _is_too_large(self, request: PendingRequest) -> bool:
        """Say whether a gang that lacks room would lack it even if other work made way."""
        return request.gang and (
            bool(request.need.volumes)
            or request.count > room_at_maximum(self._census.state, self._cluster, request.need)
        )

    def _untried(self, deal: _Deal, name: str, machines: list[str]) -> Iterator[str]:
        """Yield those that no request of this shape has used up. The next is asked for only when one is."""
        key = name, deal.request.shape(self.sketch, self._cluster), deal.request.need.networks
        for index in range(self._passed[key], len(machines)):
            yield machines[index]
            if not (deal.request.gang and deal.given):  # which it may give back
                self._passed[key] = index + 1

    def _machines_of(self, pool: Pool, deal: _Deal) -> Iterator[str]:
        """Yield those that it has, and then new ones for as long as they are asked for."""
        tally = self.tallies[pool.name]
        yield from self._untried(deal, pool.name, tally.ids)
        if pool.record.follows_demand and self._room_on_new(pool, deal.request.need):
            while tally.new < pool.may_add + len(pool.draining):
                tally.new += 1
                yield self._add(pool, f"{pool.name}/{tally.new}")

    def _remove_after(self, tally: Tally, length: int) -> None:
        while len(tally.ids) > length:
            del self._coming[tally.ids.pop()]
            tally.new -= 1

    def _fill(self, deal: _Deal, machines: Iterable[str], most: int) -> int:
        """Give so many tasks to the first machines that have room; return how many had a place."""
        need, left, each = deal.request.need, most, iter(machines)
        judges: dict[str, Judge] = {}
        # The first task decides where a volume is, and all others follow it.
        while left and not (need.volumes and deal.given) and (machine := next(each, None)):
            judge = deal.judge
            if (pool := self._coming.get(machine)) and pool.new:
                if pool.name not in judges:
                    judges[pool.name] = Judge(self.sketch, pool.new.asked(need))
                judge = judges[pool.name]
            if (taken := min(left, judge.room(self.sketch.view(machine)) - deal.given[machine])) > 0:
                deal.given[machine] += taken
                left -= taken
        deal.left -= most - left
        return most - left

    def _room_on_new(self, pool: Pool, need: Need) -> int:
        return Judge(self.sketch, pool.new.asked(need)).room(pool.new.view) if pool.new else 0

    def _commit(self, deal: _Deal) -> None:
        need = deal.request.need
        for machine, tasks in deal.given.items():
            self.sketch.take(machine, need.claim, tasks, need.group)
            self.given[machine] += tasks
            if pool := self._coming.get(machine):
                self.tallies[pool.name].waiting += tasks
        self.sketch.charge(need.team, need.claim, deal.given.total())

    def _overflow(self, deal: _Deal, pools: list[Pool]) -> None:
        """Count tasks without a place for the first pool whose machines could take them."""
        request = deal.request
        self.stranded.add(request.source)
        for pool in pools:
            tally = self.tallies[pool.name]
            if pool.new is None:
                self._say([pool], request, deal.left, "no provider has described its machines")
            elif not (room := self._room_on_new(pool, request.need)):
                refusal = Judge(self.sketch, pool.new.asked(request.need)).refusal(pool.new.view)
                self._say(
                    [pool], request, deal.left, f"a new machine {refusal.reason if refusal else 'is unfit'}"
                )
            elif request.need.volumes and (deal.given or request.gang):
                self._say([pool], request, deal.left, "they share a volume, and so one machine")
            else:
                tally.beyond += -(-deal.left // room)
                tally.waiting += deal.left
                if self._is_too_large(request):
                    self._say(
                        [pool], request, deal.left, "the whole gang needs more machines than it can add"
                    )
                return

    def _say(self, pools: Iterable[Pool], request: PendingRequest, tasks: int, why: str) -> None:
        for tally in (self.tallies[pool.name] for pool in pools):
            if len(tally.not_counted) < NOT_COUNTED_MAX:
                tally.not_counted.append(f"{counted(tasks, 'task')} of {request.claimant}: {why}")


def _free(view: InstanceView) -> tuple[int, int, str]:
    assert view.capacity is not None
    return view.capacity.record.cpu, view.capacity.record.memory, view.id
