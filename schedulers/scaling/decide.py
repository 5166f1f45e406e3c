"""``decide``: the next change of one service's count, if any. PURE.

Scheduled actions come first, then bounds that were registered, then the policies. Each policy proposes a
count and the largest wins, so tasks are removed only if all agree.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field, replace
from math import inf
from typing import Any, NamedTuple

from cluster.keys import uuid_of
from cluster.records.scaling import ACTIVITIES_MAX, Activity, NotScaled, Scaling, ScalingStatus, Tracking
from journal.model.clocks import is_future
from journal.util.lazy import dataclass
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
    has_waking_alarm: bool = False
    """Whether a step policy would start the first task."""
    is_deploying: bool = False
    """Old and new tasks are live. A deployment that cannot start any may need a scale-in to get room."""
    affordable: int | None = None
    """The highest count that its team's quota allows; None: any."""
    rollbacks: Sequence[str] = ()
    """The services whose rollbacks ``affordable`` leaves room for."""


class Memory(NamedTuple):
    """What one process has seen of a service. Losing it only delays a scale-in."""

    trends: Mapping[str, tuple[Tracking, Trend]] = {}
    desired: int = 0
    raised_at: float = -inf
    """When the count last rose, whoever raised it."""
    agreed_at: float = inf
    """When the status last said what holds the count."""
    noted: tuple[int, NotScaled | None] | None = None
    """The count and what held it, as this process saw them then. If another sees something else and writes
    that, this one does not write back."""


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
        status = replace(status, was_undone=tracking.would_undo(status, now))
        status = replace(status, scaled_out_at=now, scaled_out_from=choice.base, scaled_in_at=None)
    elif choice.wanted < facts.desired:
        status = replace(status, was_undone=status.was_undone and tracking.would_undo(status, now))
        status = replace(status, scaled_in_at=now, scaled_out_at=None)
    elif choice.not_scaled is status.not_scaled or memory.noted == (facts.desired, choice.not_scaled):
        return None, memory._replace(agreed_at=now, noted=(facts.desired, choice.not_scaled))
    elif now - memory.agreed_at < NOTED_AFTER_S:
        return None, memory
    memory = memory._replace(agreed_at=now, noted=None)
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
    return Memory(trends, facts.desired, raised_at, min(memory.agreed_at, now), memory.noted)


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
    can_wake = facts.has_waking_alarm or any(map(tracking.wakes, facts.tracked.values()))
    proposals = [_by_tracking(facts, memory, name, can_wake, now) for name in facts.tracked]
    # With or without data, the policy that only wakes a service has a say only about its last task.
    proposals = [
        Proposal(1, leads=False) if it.target == causes.WAKE_TARGET and it.wanted > 1 else it
        for it in proposals
    ]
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
    more = None
    if not desired:
        more = tracking.to_wake(policy, facts.samples.get(name, ()), facts.status.scaled_in_at or -inf)
    elif trend and abs(now - trend.newest.at) <= tracking.GAP_S:
        more = tracking.to_add(policy, trend, desired)
    if more:
        wanted, sample = more
        return Proposal(wanted, name, causes.high(policy, sample), sample.value, policy.target, facts.running)
    if trend is None or not trend.is_known(now):
        cause = f"data on {causes.subject(policy)} is missing, so no task is removed"
        return stay._replace(cause=cause, not_scaled=NotScaled.NO_DATA)
    wait_s = tracking.present_wait_s(policy, facts.status, now)
    fewer = tracking.to_keep(policy, trend, now, wait_s, can_wake)
    is_cooling = now - (facts.status.scaled_in_at or -inf) < tracking.scale_in_cooldown_s(policy)
    if fewer is None or is_cooling or now - memory.raised_at < wait_s:
        return stay
    wanted, load = fewer
    cause = causes.low(policy, load, wait_s)
    return Proposal(min(wanted, desired), name, cause, load, policy.target, leads=not policy.disable_scale_in)


def _choose(facts: Facts, proposals: Sequence[Proposal]) -> Proposal:
    """Return the largest proposal, as far as bounds, suspensions, the quota and a deployment allow it."""
    scaling, desired = facts.scaling, facts.desired
    stay = next((each for each in proposals if each.not_scaled), Proposal(desired))
    largest = max(proposals, key=lambda each: each.wanted, default=stay)
    if largest.wanted < desired:
        wanted = scaling.bounded(largest.wanted)
        if wanted >= desired or scaling.scale_in_suspended or not any(each.leads for each in proposals):
            return stay
        largest = max((each for each in proposals if each.cause), key=lambda each: each.wanted)
        if facts.is_deploying:
            cause = f"{largest.cause}; that needs {wanted}, but no task is removed during a deployment"
            return largest._replace(wanted=desired, cause=cause, not_scaled=NotScaled.DEPLOYING)
        return largest._replace(wanted=wanted)
    if largest.wanted == desired or scaling.scale_out_suspended:
        return stay
    wanted, needs = scaling.bounded(largest.wanted), f"{largest.cause}; that needs {largest.wanted}, but"
    if facts.affordable is not None and facts.affordable < wanted and desired < wanted:
        cause = f"{needs} the team's quota allows {facts.affordable}"
        cause += f", with room for a rollback of {', '.join(facts.rollbacks)}" if facts.rollbacks else ""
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
