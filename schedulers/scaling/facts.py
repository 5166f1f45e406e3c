"""Collects the inputs of a service's scaling decision from the cluster state. PURE."""

from collections.abc import Mapping, Sequence
from dataclasses import field
from typing import NamedTuple

from cluster.alarms import alarms
from cluster.alarms.alarms import AlarmView
from cluster.autoscaling.scaling import Scaled, policy_at
from cluster.records import RolloutState
from cluster.records.alarms import Alarm, Comparison, StateValue
from cluster.records.scaling import Measure, Steps, Tracking
from cluster.state import ClusterState, Phase
from cluster.status.health import State, tasks_health
from cluster.status.lifecycle import progress_of
from journal.util.lazy import dataclass
from schedulers.scaling import quota
from schedulers.scaling.causes import WAKE_TARGET
from schedulers.scaling.decide import Facts
from schedulers.scaling.samples import Serving
from schedulers.scaling.steps import Breach
from schedulers.scaling.tracking import USAGE, Sample, is_demand, scale_in_after_s

WAKE = "synod:wake"
"""The name of the policy that ``tracked`` adds."""


class AlarmValues(NamedTuple):
    revision: int
    """Of the alarm that they were read for."""
    values: Sequence[float]
    """Of its evaluation periods."""
    complete: bool
    evaluation: tuple[int, float] | None = None
    """The revision of its state, and the number of the interval in which they were read."""


@dataclass(frozen=True, slots=True)
class Observed:
    """What was last read for a service."""

    samples: Mapping[str, tuple[Tracking, Sequence[Sample]]] = field(default_factory=dict)
    """By name, with the policy that they were read for."""
    alarms: Mapping[str, AlarmValues] = field(default_factory=dict)
    at: float = 0.0
    has_waking_alarm: bool = False


def tracked(of: Scaled) -> dict[str, Tracking]:
    """Return the tracking policies by name.

    If they measure tasks and not requests, the minimum is 0 and the service has a load balancer, one is added
    that wants a task whenever there are requests.
    """
    own = {policy.name: policy.tracking for policy in of.scaling.policies if policy.tracking}
    measures = {each.measure for each in own.values()}
    is_blind = not measures.isdisjoint(USAGE) and Measure.REQUESTS not in measures
    if is_blind and of.scaling.minimum == 0 and of.view.service.load_balancers:
        wait_s = max(own.values(), key=scale_in_after_s).scale_in_after_s
        own[WAKE] = Tracking(
            measure=Measure.REQUESTS,
            target=WAKE_TARGET,
            scale_in_after_s=wait_s,
            scale_in_cooldown_s=0,
            disable_scale_in=True,
        )
    return own


def serving(state: ClusterState, of: Scaled) -> list[Serving]:
    views = [it for it in state.service_tasks(of.view.cluster, of.view.name) if it.phase is Phase.RUNNING]
    return [
        Serving(view.id, (view.status and view.status.started_at) or 0.0, health.state is not State.STARTING)
        for view, health in zip(views, tasks_health(state, views), strict=True)
    ]


def steps_at(of: Scaled, actions: Sequence[str]) -> dict[str, Steps]:
    """Return by name the step policies of a service that are among an alarm's actions."""
    return {it.name: it.steps for arn in actions if (it := policy_at(of, arn)) and it.steps}


def is_waking(of: Scaled, alarm: Alarm) -> bool:
    """Say whether an alarm would start a service's first task when work arrives."""
    policies = steps_at(of, alarm.all_actions if alarm.actions_enabled else ()).values()
    adds = any(step.adjustment > 0 for policy in policies for step in policy.steps)
    return adds and any(is_demand(query.metric) for query in alarm.queries)


def facts_of(state: ClusterState, of: Scaled, observed: Observed) -> Facts:
    cluster, service, policies = of.view.cluster, of.view.service, tracked(of)
    counts = state.counts(cluster, group=service.group)
    newest = state.counts(cluster, started_by=service.primary.id) if service.primary else counts
    is_mixed = counts.running + counts.pending > newest.running + newest.pending > 0
    is_deploying = is_mixed and progress_of(of.view).rollout_state is RolloutState.IN_PROGRESS
    affordable = quota.affordable(state, of.view)
    breaches: dict[str, list[Breach]] = {}
    for name, read in sorted(observed.alarms.items()):
        if (view := alarms.find(state, name)) and view.revision == read.revision:
            for policy, steps in steps_at(of, view.acting).items():
                breaches.setdefault(policy, []).append(_breach(view, steps, read))
    return Facts(
        scaling=of.scaling,
        status=of.status,
        desired=service.desired_count,
        running=min(counts.running, service.desired_count),
        tracked=policies,
        samples={name: it for name, (policy, it) in observed.samples.items() if policies.get(name) == policy},
        breaches=breaches,
        has_waking_alarm=observed.has_waking_alarm,
        is_deploying=is_deploying and not quota.blocks_deployment(state, of.view),
        affordable=affordable.tasks,
        rollbacks=affordable.rollbacks,
    )


def _breach(view: AlarmView, steps: Steps, read: AlarmValues) -> Breach:
    alarm, is_ok, value = view.alarm, view.state.value is StateValue.OK, None
    if read.values:
        extreme = {"Minimum": min, "Maximum": max}.get(steps.aggregation)
        value = extreme(read.values) if extreme else sum(read.values) / len(read.values)
    is_by_hand = view.state.is_by_hand
    if is_by_hand and value is not None and alarm.breaches(value) == is_ok:
        value = None
    return Breach(
        alarm=alarm.name,
        threshold=alarm.threshold,
        is_upward=(alarm.comparison in (Comparison.AT_LEAST, Comparison.ABOVE)) != is_ok,
        value=value,
        is_certain=is_by_hand or (value is not None and read.complete),
        since=view.state.since,
        period_s=alarm.period_s,
    )
