"""Accounts for the capacity, quota and share that a scheduling round has allocated so far. PURE."""

import copy
import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from functools import cached_property

from cluster.batch.sharing import Standing, standing_of
from cluster.fit.feasible import Judge, allowance
from cluster.fit.strategies import strategy_in
from cluster.pools.growth import why_full
from cluster.records import Claim, InstanceStatus
from cluster.records.shares import Amounts, Hold, charge_of
from cluster.state import ClusterState, TaskView
from cluster.state.planned import PlannedState
from journal.util.lazy import dataclass
from schedulers.job.pending import PendingRequest
from schedulers.placement import Plan, place


class NextRound(Exception):
    """What comes next must wait until this round's offers are accepted."""


@dataclass(frozen=True, slots=True)
class Held:
    instance: str
    name: str
    hold: Hold


class Tentative:
    """Plans as if holds or resource offers were released. Leaving the block undoes what is not committed."""

    def __init__(self, ledger: Ledger, holds: Iterable[Held] = ()) -> None:
        self._ledger = ledger
        self.freed: list[Held] = []
        for held in holds:
            self.free(held)

    def free(self, held: Held) -> None:
        self._ledger.hold(held, -1)
        self.freed.append(held)

    def commit(self, holds: list[Held]) -> None:
        self.freed = [held for held in self.freed if held not in holds]

    def __enter__(self) -> Tentative:
        return self

    def __exit__(self, *_error: object) -> None:
        for held in self.freed:
            self._ledger.hold(held)


class _ChargedState(PlannedState):
    def successor_holds(self, cluster: str) -> dict[tuple[str, str], Hold]:
        """The ledger charges every hold to its team, so ``allowance`` must not count these again."""
        return {}


class Ledger:
    """Room that a team has preempted for counts as used, and tasks that are stopping count as gone: so a team
    does not preempt twice for the same share, and is not preempted twice for it. Resource offers count as
    used, except in ``bare``."""

    def __init__(
        self, state: ClusterState, cluster: str, total: Callable[[], Amounts], rng: random.Random
    ) -> None:
        self.cluster, self.state, self._total, self.rng = cluster, _ChargedState(state, cluster), total, rng
        self.leaving: dict[str, TaskView] = {}
        self._standings: dict[str, Standing] = {}
        self._changes: dict[str, list[tuple[Amounts, int]]] = {}
        """By team, what its standing does not include yet. Most rounds ask for none."""
        self.has_failed = False
        """Whether it has looked at every instance in vain."""
        self._offered: list[tuple[str, str, Claim, int]] = []
        self._bare: Ledger | None = None
        self.given: Counter[PendingRequest] = Counter()
        """Tasks that are placed, or whose victims are stopping."""
        self.lenders: dict[str, PendingRequest] = {}
        """By team, the request whose quota may be borrowed."""
        self.started: dict[PendingRequest, Counter[str]] = {}
        """By capacity provider, the tasks that this round has given to requests with a strategy."""
        for task in state.stopping_tasks(cluster):
            self.leave(task)
        for instance, holds in state.room_held(cluster).items():
            for hold in (at.record for at in holds.values()):
                if hold.offered_to:
                    self.charge(hold.team, claim := hold.each, 1)
                    self._offered.append((instance, hold.team, claim, 1))
                else:
                    self.charge(hold.team, hold.each, hold.tasks, is_used=hold.preempts)

    @property
    def has_offers(self) -> bool:
        return bool(self._offered)

    @property
    def bare(self) -> Ledger:
        """Return the same as if there were no resource offers, to be read at once.

        Room is made by it: what is only offered is no reason to preempt, nor to be preempted.
        """
        if self._bare is None and self._offered:
            bare = copy.copy(self)
            bare.state, bare._standings, bare._offered = self.state.copy(), dict(self._standings), []
            bare._changes = {team: list(changes) for team, changes in self._changes.items()}
            bare.has_failed = False
            bare.__dict__.pop("_largest_gaps", None)
            for instance, team, claim, by in self._offered:
                bare._count(instance, team, claim, -by)
            self._bare = bare
        return self._bare or self

    def standing(self, team: str) -> Standing:
        standing = self._standings.get(team) or standing_of(self.state, self.cluster, team, self._total())
        for charge, times in self._changes.pop(team, ()):
            standing = standing.plus(charge, times)
        self._standings[team] = standing
        return standing

    def charge(self, team: str, claim: Claim, tasks: int, *, is_used: bool = True) -> None:
        for ledger in self._both():
            ledger._count("", team, claim, tasks, is_used=is_used)

    def take(self, request: PendingRequest, plan: Plan) -> None:
        for instance, tasks in Counter(plan.placements).items():
            for ledger in self._both():
                ledger._count(instance, request.team, request.need.claim, tasks, request.need.group)
        if request.replaces:
            self.charge(request.team, request.need.claim, -len(plan.placements), is_used=False)
        self.given[request] += len(plan.placements)
        if plan.pools:
            self.started.setdefault(request, Counter()).update(plan.pools)

    def lacking(self, request: PendingRequest) -> int:
        return request.count - self.given[request]

    def has_quota(self, request: PendingRequest) -> bool:
        """Say whether its team's quota allows a request's next task or gang."""
        with self._with_own_quota(request, request.unit):
            return self.has_spare_quota(request)

    def has_spare_quota(self, request: PendingRequest) -> bool:
        """Say whether it does even before an unreachable task is given up, as a hold requires."""
        return allowance(self.state, self.cluster, request.need) >= request.unit

    def write_off(self, request: PendingRequest) -> None:
        """Count unreachable tasks as gone in their team's share: it may get nothing out of them."""
        charged = request.count - request.finished
        self._changes.setdefault(request.team, []).append((charge_of(request.need.claim), -charged))

    def hold(self, held: Held, by: int = 1) -> None:
        """Count a hold or a stored resource offer; ``by`` -1 gives its room back."""
        instance, hold = held.instance, held.hold
        if hold.offered_to:
            self.offer(instance, hold.team, hold.each, by)
        else:
            for ledger in self._both():
                ledger._count(instance, hold.team, hold.each, by * hold.tasks, is_used=hold.preempts)

    def offer(self, instance: str, team: str, claim: Claim, by: int = 1) -> None:
        """Count a resource offer; ``by`` -1 gives it back."""
        self._count(instance, team, claim, by)
        self._offered.append((instance, team, claim, by))

    def leave(self, task: TaskView) -> None:
        if not (task.task.abandoned or task.task.claim_of):
            self.leaving[task.id] = task
            for ledger in self._both():
                ledger._changes.setdefault(task.task.team, []).append((charge_of(task.task.claim), -1))

    def _both(self) -> tuple[Ledger, ...]:
        return (self,) if self._bare is None else (self, self._bare)

    def _count(
        self, instance: str, team: str, claim: Claim, tasks: int, group: str = "", *, is_used: bool = True
    ) -> None:
        if instance:
            self.state.take(instance, claim, tasks, group)
        self.state.charge(team, claim, tasks)
        if is_used:
            self._changes.setdefault(team, []).append((charge_of(claim), tasks))
        if tasks < 0 and "_largest_gaps" in self.__dict__:
            view = self.state.instance(self.cluster, instance)
            if view and view.capacity:
                self._largest_gaps.append((view.capacity.record.cpu, view.capacity.record.memory))

    def plan(self, request: PendingRequest, count: int | None = None) -> Plan | None:
        """Return where its next task or gang fits, or up to ``count`` tasks; None if none does."""
        claim, count = request.need.claim, count or request.unit
        if self.has_failed and not any(claim.cpu <= c and claim.memory <= m for c, m in self._largest_gaps):
            return None
        placement = request.placement(self.cluster, count, self.started.get(request), explains=False)
        with self._with_own_quota(request, count):
            plan = place(self.state, placement, self.rng)
        self.has_failed |= bool(plan.unplaced)
        return plan if len(plan.placements) >= request.unit else None

    def plan_beyond_quota(self, request: PendingRequest) -> Plan | None:
        """Return where its next task or gang would go if its team had that much more quota."""
        with self.refunded(request):
            return self.plan(request)

    @contextmanager
    def refunded(self, request: PendingRequest) -> Iterator[None]:
        """Let a request's team have the quota for one more turn of it."""
        self.charge(request.team, request.need.claim, -request.unit, is_used=False)
        try:
            yield
        finally:
            self.charge(request.team, request.need.claim, request.unit, is_used=False)

    def _with_own_quota(self, request: PendingRequest, tasks: int) -> AbstractContextManager[None]:
        return (
            self.state.swapping(request.team, request.need.claim, tasks - request.finished)
            if request.replaces
            else nullcontext()
        )

    def plan_on(self, request: PendingRequest, tasks: dict[str, int]) -> Plan | None:
        """Return the plan that puts so many tasks on each instance; None if they do not fit."""
        judge = Judge(self.state, request.need)
        views = [self.state.instance(self.cluster, instance) for instance in tasks]
        with self._with_own_quota(request, sum(tasks.values())):
            if allowance(self.state, self.cluster, request.need) < sum(tasks.values()):
                return None
        if not all(view is not None and judge.room(view) >= tasks[view.id] for view in views):
            return None
        placements = tuple(instance for instance, count in tasks.items() for _ in range(count))
        plan = Plan(at=self.state.revision, placements=placements, unplaced=0, alone=judge.alone)
        strategy = strategy_in(self.state, self.cluster, request.need.pools, request.need.launch_type)
        there = {view.id: strategy.pool_of(view.attributes, request.placed) for view in views if view}
        pools = tuple(there[instance] for instance in placements)
        return replace(plan, volumes=judge.volume_conditions(self.cluster, placements[0]), pools=pools)

    def awaits_machines(self, request: PendingRequest) -> bool:
        """Say whether one of a request's own pools can grow for it. Raises ``QueryInvalid``."""
        pools = (item.capacity_provider for item in request.need.pools)
        return any(not why_full(self.state, self.cluster, pool, request.need, request.unit) for pool in pools)

    @cached_property
    def _largest_gaps(self) -> list[tuple[int, int]]:
        """Return the free (CPU, memory) that no other instance exceeds in both, or upper bounds of them."""
        views = (
            it for it in self.state.instances(self.cluster) if it.alive and it.status is InstanceStatus.ACTIVE
        )
        free = {(it.capacity.record.cpu, it.capacity.record.memory) for it in views if it.capacity}
        gaps: list[tuple[int, int]] = []
        for cpu, memory in sorted(free, reverse=True):
            if not gaps or memory > gaps[-1][1]:
                gaps.append((cpu, memory))
        return gaps
