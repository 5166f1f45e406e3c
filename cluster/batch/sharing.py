"""Fair sharing between a cluster's teams: the single order of all pending work, and preemption rules. PURE.

Between teams: guarantees first, then priority, then the smallest weighted dominant share (Ghodsi et al.,
Dominant Resource Fairness), then age. A priority counts against other teams only up to the ceiling that the
operator gave the team. Work without a team is the operator's, who has weight 1 and no ceiling.

Shares count present use, not decayed past use as in Slurm, so all copies agree on the order without a clock.
"""

from collections import Counter
from functools import cached_property
from typing import NamedTuple

from cluster.keys import PRIORITY_MAX
from cluster.kinds import Kind
from cluster.records import InstanceStatus
from cluster.records.common import RESOURCE_FIELD
from cluster.records.jobs import Job, Step
from cluster.records.shares import Amounts, Share
from cluster.records.usage import Usage
from cluster.state import ClusterState
from journal.util.lazy import dataclass

OPERATOR = ""
FRAMEWORK_PRIORITY = 0
_OPERATORS_SHARE, _NO_SHARE = Share(priority_max=PRIORITY_MAX), Share()
_DIGITS = 12
"""Shares that are equal on paper must compare as equal."""


class Rank(NamedTuple):
    """The lowest goes first."""

    is_borrowed: bool
    """False: it is within its team's guarantee."""
    lack_of_priority: int
    weighted_share: float
    waiting_since: float


@dataclass(frozen=True)
class Standing:
    """What a team has, and is entitled to."""

    team: str
    share: Share
    used: Amounts
    total: Amounts
    """Of the cluster."""

    @property
    def dominant(self) -> float:
        """Return the largest part that it has of any resource, from 0 to 1."""
        return _largest_part(self.used, self.total)

    @cached_property
    def weighted(self) -> float:
        return round(self.dominant / self.share.weight, _DIGITS)

    @cached_property
    def is_within_guarantee(self) -> bool:
        """A resource that a guarantee does not name is guaranteed in the same proportion as those that it
        does: otherwise a guarantee of CPU would cover all memory."""
        guaranteed = self.share.guaranteed
        if not guaranteed or any(self.used.get(name, 0) > most for name, most in guaranteed.items()):
            return False
        others = {name: value for name, value in self.used.items() if name not in guaranteed}
        return _largest_part(others, self.total) <= (_largest_part(guaranteed, self.total) or 1.0)

    def plus(self, charge: Amounts, times: int = 1) -> Standing:
        used = dict(self.used)
        for name, value in charge.items():
            used[name] = used.get(name, 0) + value * times
        return Standing(self.team, self.share, used, self.total)

    def priority(self, claimed: int) -> int:
        """Return what a priority counts against other teams."""
        return min(claimed, self.share.priority_max)

    def covers(self, charge: Amounts) -> bool:
        """Say whether its guarantee has room for this much more."""
        return bool(self.share.guaranteed) and self.plus(charge).is_within_guarantee

    def rank(self, charge: Amounts, priority: int, since: float) -> Rank:
        return Rank(not self.covers(charge), -self.priority(priority), self.weighted, since)


class Contender(NamedTuple):
    """Work that wants room, or has it. In the first case its team's standing does not include it yet."""

    standing: Standing
    charge: Amounts
    priority: int


def priority_of(job: Job, step: Step) -> int:
    return max(job.priority, step.run.priority)


def may_preempt(waiting: Contender, running: Contender, *, for_fairness: bool) -> bool:
    """Say whether ``running`` has to give way. If so, it cannot take the room back afterwards."""
    mine, theirs = waiting.standing, running.standing
    if mine.team == theirs.team:
        return waiting.priority > running.priority
    if theirs.is_within_guarantee:
        return False
    if mine.covers(waiting.charge):
        return True
    lead = mine.priority(waiting.priority) - theirs.priority(running.priority)
    if lead or not for_fairness:
        return lead > 0
    is_behind = mine.weighted < theirs.weighted
    return is_behind and mine.plus(waiting.charge).weighted <= theirs.plus(running.charge, -1).weighted


def total_of(state: ClusterState, cluster: str) -> dict[str, int]:
    """Return what a cluster's instances have registered, without those that were deregistered."""
    total: Counter[str] = Counter()
    for view in state.instances(cluster):
        if view.status is not InstanceStatus.INACTIVE:
            whole = view.record.capacity()
            total.update({RESOURCE_FIELD + name: number for name, number in whole.resources.items()})
            total.update(cpu=whole.cpu, memory=whole.memory)
    return {name: value for name, value in total.items() if value > 0}


def standing_of(state: ClusterState, cluster: str, team: str, total: Amounts) -> Standing:
    at = state.shares(cluster).get(team)
    share = _OPERATORS_SHARE if team == OPERATOR else at.record if at else _NO_SHARE
    return Standing(team, share, dict(state.used(cluster).get(team, {})), total)


def standings(state: ClusterState, cluster: str) -> dict[str, Standing]:
    """Return the standing of every team that has a share or a task, in the order of names."""
    total, teams = total_of(state, cluster), sorted({*state.shares(cluster), *state.used(cluster)})
    return {team: standing_of(state, cluster, team, total) for team in teams}


def _largest_part(amounts: Amounts, total: Amounts) -> float:
    return min(
        1.0, max([value / total[name] for name, value in amounts.items() if name in total], default=0.0)
    )


def usage_in(state: ClusterState, cluster: str, month: str) -> dict[str, Usage]:
    """Return by team what its jobs took: those that were deleted, and the others."""
    teams: dict[str, Usage] = {
        at.record.team or "": at.record for at in state.records(Kind.USAGE, cluster, month).values()
    }
    for view in filter(None, (state.job(cluster, job) for job in state.jobs(cluster))):
        if usage := view.observed and view.observed.record.usage.get(month):
            teams[view.job.team] = teams.get(view.job.team, Usage()) + usage
    return teams
