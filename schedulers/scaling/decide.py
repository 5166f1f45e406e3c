"""``decide``: the next change of one service's count, if any. PURE.

Scheduled actions come first, then bounds that were registered, then the policies. Each policy proposes a
count and the largest wins, so tasks are removed only if all agree.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, NamedTuple

from cluster.keys import uuid_of
from cluster.records.scaling import ACTIVITIES_MAX, Activity, NotScaled, Scaling, ScalingStatus, Tracking
from journal.clocks import is_future
from schedulers.scaling import causes, steps, timetable, tracking
from schedulers.scaling.steps import Breach
from schedulers.scaling.tracking import Sample, Trend

NOTED_AFTER_S = 30
"""What holds a count is recorded once it has done so for this long, and so is its end."""
CAUSE_CHARACTERS_MAX = 600


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """A service as the state and its metrics show it."""

    scaling: Scaling
    status: ScalingStatus
    desired: int
    running: int
    """At most ``desired``: old and new tasks of a deployment count once."""
    tracked: Mapping[str, Tracking]
    """By the policy's name."""
    samples: Mapping[str, Sequence[Sample]] = field(default_factory=dict)
    breaches: Mapping[str, Sequence[Breach]] = field(default_factory=dict)
    is_deploying: bool = False
    affordable: int | None = None
    """The highest count that its team's quota allows; None: any."""


class Memory(NamedTuple):
    """What one process has seen of a service. Losing it only delays a scale-in."""

    trends: Mapping[str, tuple[Tracking, Trend]] = {}
    desired: int = 0
    raised_at: float = -inf
    """When the count last rose, whoever raised it."""
    agreed_at: float = inf
    """When the status last said what holds the count."""


class Decision(NamedTuple):
    """What to write, in one offer."""

    desired: int
    scaling: Scaling
    status: ScalingStatus
    activity: Activity | None = None


class Proposal(NamedTuple):
    wanted: int
    policy: str = ""
    cause: str = ""
    value: float | None = None
    target: float | None = None
    base: int = 0
    """Of a scale-out: the count that it starts from."""
    leads: bool = True
    """False: it removes no task itself, and only says how far others may go."""
    not_scaled: NotScaled | None = None


def decide(
    facts: Facts, memory: Memory, now: float, zones: timetable.Zones
) -> tuple[Decision | None, Memory]:
    """Return what to write, if anything, and what to pass as ``memory`` next time."""
    memory = _remember(facts, memory, now)
    if decision := _repair(facts, now) or _by_timetable(facts, now, zones) or _into_bounds(facts, now):
        return decision, memory
    status, choice = facts.status, _choose(facts, _proposals(facts, memory, now))
    if choice.wanted > facts.desired:
        status = replace(status, scaled_out_at=now, scaled_out_from=choice.base, scaled_in_at=None)
    elif choice.wanted < facts.desired:
        status = replace(status, scaled_in_at=now, scaled_out_at=None)
    elif choice.not_scaled is status.not_scaled:
        return None, memory._replace(agreed_at=now)
    elif now - memory.agreed_at < NOTED_AFTER_S:
        return None, memory
    memory = memory._replace(agreed_at=now)
    status = replace(status, not_scaled=choice.not_scaled)
    last = status.activities[0].not_scaled if status.activities else None
    if choice.wanted == facts.desired and choice.not_scaled in (None, last):
        return Decision(facts.desired, facts.scaling, status), memory
    return _acting(facts, facts.scaling, status, choice, now), memory


def _remember(facts: Facts, memory: Memory, now: float) -> Memory:
    trends = {}
    for name, policy in facts.tracked.items():
        known, trend = memory.trends.get(name, (None, None))
        trend = trend if known == policy else None
        for sample in facts.samples.get(name, ()):
            trend = tracking.with_sample(policy, trend, sample)
        if trend:
            trends[name] = policy, trend
    raised_at = now if facts.desired > memory.desired else min(memory.raised_at, now)
    return Memory(trends, facts.desired, raised_at, min(memory.agreed_at, now))


# -- bounds ---------------------------------------------------------------------------


def _repair(facts: Facts, now: float) -> Decision | None:
    """Times that a wrong clock put in the future would hold up cooldowns and scheduled actions."""
    names = ("scaled_out_at", "scaled_in_at", "scheduled_through")
    wrong: dict[str, Any] = {name: now for name in names if is_future(getattr(facts.status, name) or 0, now)}
    return Decision(facts.desired, facts.scaling, replace(facts.status, **wrong)) if wrong else None


def _by_timetable(facts: Facts, now: float, zones: timetable.Zones) -> Decision | None:
    scaling = facts.scaling
    actions = timetable.due(scaling, facts.status.scheduled_through, now, zones)
    if not actions:
        return None
    status = replace(facts.status, scheduled_through=now)
    if scaling.schedule_suspended:
        return Decision(facts.desired, scaling, status)
    for action in actions:
        scaling = timetable.applied(scaling, action)
    wanted, name = scaling.bounded(facts.desired), actions[-1].name
    if (scaling, wanted) == (facts.scaling, facts.desired):
        return Decision(wanted, scaling, status)
    cause = f"scheduled action {name} set the bounds to {scaling.minimum} and {scaling.maximum}"
    return _acting(facts, scaling, status, Proposal(wanted, name, cause), now)


def _into_bounds(facts: Facts, now: float) -> Decision | None:
    scaling = facts.scaling
    if facts.status.bounded_at == scaling.bounded_at:
        return None
    status, wanted = replace(facts.status, bounded_at=scaling.bounded_at), scaling.bounded(facts.desired)
    if wanted == facts.desired:
        return Decision(wanted, scaling, status)
    cause = f"the {'minimum' if wanted > facts.desired else 'maximum'} was set to {wanted}"
    return _acting(facts, scaling, status, Proposal(wanted, cause=cause), now)


# -- policies -------------------------------------------------------------------------


def _proposals(facts: Facts, memory: Memory, now: float) -> list[Proposal]:
    stepped = {policy.name: policy.steps for policy in facts.scaling.policies if policy.steps}
    can_wake = any(each.measure not in tracking.USAGE for each in facts.tracked.values()) or any(
        step.adjustment > 0 for policy in stepped.values() for step in policy.steps
    )
    proposals = [_by_tracking(facts, memory, name, can_wake, now) for name in facts.tracked]
    for name, policy in stepped.items():
        for breach in facts.breaches.get(name, ()):
            if found := steps.wanted(policy, breach, facts.status, facts.desired, facts.running, now):
                cause = causes.breached(breach)
                proposals.append(Proposal(found[0], name, cause, breach.value, breach.threshold, found[1]))
    return proposals


def _by_tracking(facts: Facts, memory: Memory, name: str, can_wake: bool, now: float) -> Proposal:
    policy, desired = facts.tracked[name], facts.desired
    trend = memory.trends[name][1] if name in memory.trends else None
    stay = Proposal(desired, name, target=policy.target)
    if policy.measure in tracking.USAGE and not desired:
        cause = f"{causes.subject(policy)} cannot be measured without a task, and nothing else starts one"
        return stay if can_wake else stay._replace(cause=cause, not_scaled=NotScaled.NO_DATA)
    is_fresh = trend is not None and abs(now - trend.newest.at) <= tracking.GAP_S
    if trend and is_fresh and (more := tracking.to_add(policy, trend, desired)):
        wanted, sample = more
        return Proposal(wanted, name, causes.high(policy, sample), sample.value, policy.target, facts.running)
    if trend is None or not trend.is_known(now):
        cause = f"data on {causes.subject(policy)} is missing, so no task is removed"
        return stay._replace(cause=cause, not_scaled=NotScaled.NO_DATA)
    fewer = tracking.to_keep(policy, trend, now, can_wake)
    is_cooling = now - (facts.status.scaled_in_at or -inf) < tracking.scale_in_cooldown_s(policy)
    if fewer is None or is_cooling or now - memory.raised_at < tracking.scale_in_after_s(policy):
        return stay
    wanted, load = fewer
    cause = causes.low(policy, load)
    return Proposal(min(wanted, desired), name, cause, load, policy.target, leads=not policy.disable_scale_in)


def _choose(facts: Facts, proposals: Sequence[Proposal]) -> Proposal:
    """Return the largest proposal, as far as bounds, suspensions, the quota and a deployment allow it."""
    scaling, desired = facts.scaling, facts.desired
    stay = next((each for each in proposals if each.not_scaled), Proposal(desired))
    largest = max(proposals, key=lambda each: each.wanted, default=stay)
    if largest.wanted < desired:
        is_allowed = any(each.leads for each in proposals) and not scaling.scale_in_suspended
        wanted = min(desired, scaling.bounded(largest.wanted))
        return largest._replace(wanted=wanted) if is_allowed and not facts.is_deploying else stay
    if largest.wanted == desired or scaling.scale_out_suspended:
        return stay
    wanted, needs = scaling.bounded(largest.wanted), f"{largest.cause}; that needs {largest.wanted}, but"
    if facts.affordable is not None and facts.affordable < wanted and desired < wanted:
        cause = f"{needs} the team's quota allows {facts.affordable}"
        return largest._replace(
            wanted=max(desired, facts.affordable), cause=cause, not_scaled=NotScaled.QUOTA
        )
    if wanted < largest.wanted:
        cause = f"{needs} the maximum is {scaling.maximum}"
        return largest._replace(wanted=max(desired, wanted), cause=cause, not_scaled=NotScaled.AT_MAXIMUM)
    return largest._replace(wanted=wanted)


def _acting(facts: Facts, scaling: Scaling, status: ScalingStatus, choice: Proposal, now: float) -> Decision:
    previous = status.activities[0].id if status.activities else scaling.id
    activity = Activity(
        id=uuid_of(f"{previous} {now}"),
        created_at=now,
        before=facts.desired,
        after=choice.wanted,
        cause=choice.cause[:CAUSE_CHARACTERS_MAX],
        policy=choice.policy,
        value=choice.value,
        target=choice.target,
        not_scaled=choice.not_scaled if choice.wanted == facts.desired else None,
    )
    status = replace(status, activities=(activity, *status.activities)[:ACTIVITIES_MAX])
    return Decision(choice.wanted, scaling, status, activity)
