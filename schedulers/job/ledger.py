"""What a round has given away so far: room, quota and share. PURE."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace
from functools import cached_property

from cluster.feasible import Judge, allowance
from cluster.records import Claim, InstanceStatus
from cluster.records.shares import Amounts, Hold, charge_of
from cluster.sharing import Standing, standing_of
from cluster.state import ClusterState, TaskView
from cluster.state.planned import PlannedState
from schedulers.job.demand import Demand
from schedulers.placement import Plan, Request, place


class Ledger:
    """Room that a team has preempted for counts as used, and tasks that are stopping count as gone: so a team
    does not preempt twice for the same share, and is not preempted twice for it."""

    def __init__(self, state: ClusterState, cluster: str, total: Callable[[], Amounts]) -> None:
        self.cluster, self.state, self._total = cluster, PlannedState(state, cluster), total
        self.leaving: dict[str, TaskView] = {}
        self._standings: dict[str, Standing] = {}
        self._changes: dict[str, list[tuple[Amounts, int]]] = {}
        """By team, what its standing does not include yet. Most rounds ask for none."""
        self._has_failed = False
        for task in state.stopping_tasks(cluster):
            self.leave(task)
        for holds in state.room_held(cluster).values():
            for hold in (at.record for at in holds.values()):
                self.charge(hold.team, hold.each, hold.tasks, is_used=hold.preempts)

    def standing(self, team: str) -> Standing:
        standing = self._standings.get(team) or standing_of(self.state, self.cluster, team, self._total())
        for charge, times in self._changes.pop(team, ()):
            standing = standing.plus(charge, times)
        self._standings[team] = standing
        return standing

    def charge(self, team: str, claim: Claim, tasks: int, *, is_used: bool = True) -> None:
        self.state.charge(team, claim, tasks)
        if is_used:
            self._changes.setdefault(team, []).append((charge_of(claim), tasks))

    def take(self, instance: str, team: str, claim: Claim, tasks: int, group: str) -> None:
        self.state.take(instance, claim, tasks, group)
        self.charge(team, claim, tasks)

    def hold(self, instance: str, hold: Hold, by: int = 1) -> None:
        """Count held room; ``by`` -1 gives it back."""
        self.state.take(instance, hold.each, by * hold.tasks)
        self.charge(hold.team, hold.each, by * hold.tasks, is_used=hold.preempts)
        if by < 0:
            self.__dict__.pop("_largest_gaps", None)

    def leave(self, task: TaskView) -> None:
        if not task.task.abandoned:
            self.leaving[task.id] = task
            self._changes.setdefault(task.task.team, []).append((charge_of(task.task.claim), -1))

    def plan(self, demand: Demand, count: int, rng: random.Random) -> Plan | None:
        """Return where up to ``count`` tasks fit, or the whole gang; None if none does."""
        claim = demand.need.claim
        if self._has_failed and not any(claim.cpu <= c and claim.memory <= m for c, m in self._largest_gaps):
            return None
        request = Request(
            cluster=self.cluster, need=demand.need, count=count, strategy=demand.strategy, explains=False
        )
        plan = place(self.state, request, rng)
        self._has_failed |= bool(plan.unplaced)
        return plan if len(plan.placements) >= demand.unit else None

    def plan_on(self, demand: Demand, tasks: dict[str, int]) -> Plan | None:
        """Return the plan that puts so many tasks on each instance; None if they do not fit."""
        judge, views = Judge(self.state, demand.need), [self.state.instance(self.cluster, it) for it in tasks]
        if allowance(self.state, self.cluster, demand.need) < sum(tasks.values()):
            return None
        if not all(view is not None and judge.room(view) >= tasks[view.id] for view in views):
            return None
        placements = tuple(instance for instance, count in tasks.items() for _ in range(count))
        plan = Plan(at=self.state.revision, placements=placements, unplaced=0, alone=judge.alone)
        return replace(plan, volumes=judge.volume_conditions(self.cluster, placements[0]))

    @cached_property
    def _largest_gaps(self) -> list[tuple[int, int]]:
        """Return the free (CPU, memory) that no other instance exceeds in both. Placing only shrinks them."""
        views = (
            it for it in self.state.instances(self.cluster) if it.alive and it.status is InstanceStatus.ACTIVE
        )
        free = {(it.capacity.record.cpu, it.capacity.record.memory) for it in views if it.capacity}
        gaps: list[tuple[int, int]] = []
        for cpu, memory in sorted(free, reverse=True):
            if not gaps or memory > gaps[-1][1]:
                gaps.append((cpu, memory))
        return gaps
