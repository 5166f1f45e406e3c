"""The calls on alarms."""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from cluster.alarms import alarms
from cluster.alarms.alarms import AlarmView, AnyView, CompositeView
from cluster.alarms.composites import with_descendants
from cluster.arn import Arn, unscoped
from cluster.autoscaling.scaling import policy_at, policy_in, scaled
from cluster.kinds import Kind
from cluster.records.alarms import BUILT_IN, Alarm, AlarmState, BaseAlarm, CompositeAlarm, StateValue
from cluster.records.protections import Protection
from cluster.state import ClusterState
from cluster.update import SetAside
from journal.offers import Offer, prefix_range
from synod.api.auth.policy.charging import check_service_change
from synod.api.aws import tags
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, shortened
from synod.api.aws.parameters import acts_on
from synod.api.cloudwatch.alarm_forms import (
    COMPOSITE_UNSUPPORTED,
    UNSUPPORTED,
    read_alarm,
    read_composite,
    refused,
    shown_alarm,
    shown_composite,
    type_of,
)
from synod.api.cloudwatch.alarm_rights import RELATIONS, names_in, on_alarm
from synod.api.cloudwatch.alarm_rules import SETTLE_S
from synod.api.cloudwatch.forms import METRIC, QUERY, read_metric
from synod.api.core.calls import Call, commits
from synod.api.core.quotas import share_refusal
from synod.api.core.unenforced import require_accepted
lazy from cluster.measure.catalog import why_never

ALARMS_MAX, COMPOSITES_MAX = 1_000, 200


@acts_on(
    f"""AlarmName AlarmDescription {METRIC} Statistic Period Unit Metrics({QUERY}) Tags(Key Value)
    EvaluationPeriods DatapointsToAlarm Threshold ComparisonOperator TreatMissingData
    ActionsEnabled OKActions AlarmActions InsufficientDataActions""",
    stored="EvaluateLowSampleCountPercentile",
    refused=f"ExtendedStatistic ThresholdMetricId Metrics.AccountId {UNSUPPORTED}",
)
async def put_metric_alarm(call: Call[Arns]) -> None:
    """Create an alarm, or replace all of one except its tags and its state."""
    new = read_alarm(call.params)
    old = _find(call.state, new.name)
    stored = list(old.alarm.metrics) if old and isinstance(old.alarm, Alarm) else []
    for metric in new.metrics:
        if never := why_never(metric):
            if metric not in stored:
                require_accepted(call.state, Protection.ALARM_METRICS, f"The alarm ({never})")
            call.warnings["The alarm's metric"] = f"will never have data: {never}"
    await call.commit(partial(_put, call, new))


@acts_on(
    """AlarmName AlarmDescription AlarmRule Tags(Key Value)
    ActionsEnabled OKActions AlarmActions InsufficientDataActions""",
    refused=COMPOSITE_UNSUPPORTED,
)
async def put_composite_alarm(call: Call[Arns]) -> None:
    new = read_composite(call.params)

    def decide(state: ClusterState) -> Offer:
        below = with_descendants(state, new.children)
        if new.name in below:
            raise refused(f"AlarmRule: {shortened(new.name)} would depend on itself; cycles are rejected.")
        if missing := [name for name in new.children if below[name] is None]:
            raise refused(f"AlarmRule: there is no alarm {shortened(missing[0])}.")
        others = prefix_range(Kind.COMPOSITE_ALARM.key())  # or two calls could each add half of a cycle
        return _put(call, new, state)._replace(ranges=(others,), at=state.revision)

    await call.commit(decide)


def _put(call: Call[Arns], given: BaseAlarm, state: ClusterState) -> Offer:
    if given.name.startswith(BUILT_IN):
        raise refused(f"Names that begin with {BUILT_IN} are reserved for built-in alarms.")
    owner, old = call.api.teams.owner, _find(state, given.name)
    new = replace(tags.tagged(given, call.params), team=owner(given.name), updated_at=call.now())
    if old and type(old.alarm) is not type(new):
        raise refused(f"{shortened(new.name)} is a {type_of(old)}; delete it to change its type.")
    _check_actions(call, state, new, old.alarm.all_actions if old else ())
    if old:
        return alarms.put(old, replace(new, tags=old.alarm.tags))
    kind, most = (
        (Kind.ALARM, ALARMS_MAX) if isinstance(new, Alarm) else (Kind.COMPOSITE_ALARM, COMPOSITES_MAX)
    )
    names = (at.record.name for at in state.records(kind).values())
    owners = (owner(name) for name in names if not name.startswith(BUILT_IN))
    if why := share_refusal(new.team, owners, most, f"{kind.value}s"):
        raise ApiError("LimitExceeded", why)
    return alarms.put(None, new)._replace(ranges=(prefix_range(kind.key()),), at=state.revision)


def _begins_with(arn: str, prefix: str) -> bool:
    return arn.startswith(prefix) or unscoped(arn).startswith(unscoped(prefix))


def _check_actions(call: Call[Arns], state: ClusterState, alarm: BaseAlarm, before: tuple[str, ...]) -> None:
    """Raise ``ApiError`` for an action that would do nothing, unless the alarm had it ``before``."""
    for action in alarm.all_actions:
        if (arn := Arn.parse(action)) and arn.service == "sns":
            call.unenforced(
                Protection.ALARM_ACTIONS, f"The action {shortened(action)}", is_stored=action in before
            )
            continue
        if isinstance(alarm, CompositeAlarm):
            raise refused(f"The action {shortened(action)} is not supported for a composite alarm.")
        if (named := policy_in(action)) is None:
            raise refused(
                f"The action {shortened(action)} is not supported; use a step scaling policy's ARN."
            )
        cluster, service, name = named
        if view := state.service(cluster, service):
            check_service_change(call.who, cluster, view.service)
        target = scaled(state, cluster, service)
        policy = policy_at(target, action) if target else None
        if action not in before and not (policy and policy.steps):
            raise refused(
                f"Service {shortened(service)} has no step scaling policy {shortened(name)} with that ARN."
            )


def _find(state: ClusterState, name: str) -> AnyView | None:
    for kind in alarms.KINDS:
        if reason := state.invalid_so_far.get(key := kind.key(name)):
            raise SetAside(key, reason)
    return alarms.find_any(state, name)


def _require(call: Call[Arns], state: ClusterState) -> AnyView:
    [name] = names_in(call)
    if (view := alarms.find_any(state, name)) is None:
        code = "ResourceNotFoundException" if call.get("ResourceARN") else "ResourceNotFound"
        raise ApiError(code, f"There is no alarm {shortened(name)}.", status=404)
    return view


def visible(call: Call[Arns]) -> Iterator[AnyView]:
    """Yield the alarms that a listing asks for by name, type or relation, if the caller may see them."""
    return (view for view in _asked_for(call) if call.who.may(on_alarm(call, view.alarm.name)))


def _asked_for(call: Call[Arns]) -> Iterable[AnyView]:
    find, composites = partial(alarms.find_any, call.state), alarms.composites(call.state)
    if child := call.get("ParentsOfAlarmName"):
        return (view for view in composites if child in view.alarm.children)
    if name := call.get("ChildrenOfAlarmName"):
        parent = find(name)
        return filter(None, map(find, parent.alarm.children)) if isinstance(parent, CompositeView) else ()
    names, types = set(names_in(call)), call.get("AlarmTypes") or ["MetricAlarm"]
    views: Iterable[AnyView | None] = map(find, names) if names else (*alarms.every(call.state), *composites)
    return (view for view in views if view and type_of(view) in types)


@acts_on(
    """AlarmNames AlarmNamePrefix AlarmTypes StateValue ActionPrefix ChildrenOfAlarmName ParentsOfAlarmName
    MaxRecords NextToken"""
)
async def describe_alarms(call: Call[Arns]) -> Mapping[str, Any]:
    if call.get("AlarmNames") and call.get("AlarmNamePrefix"):
        raise refused("AlarmNames and AlarmNamePrefix cannot be given together.")
    if (
        call.given(*RELATIONS)
        and sum(map(bool, call.given(*RELATIONS, "AlarmNames", "AlarmTypes").values())) > 1
    ):
        raise refused(f"{' and '.join(RELATIONS)} exclude each other, AlarmNames and AlarmTypes.")

    def fits(view: AnyView) -> bool:
        action = call.get("ActionPrefix")
        return (
            view.alarm.name.startswith(call.get("AlarmNamePrefix", ""))
            and call.get("StateValue") in (None, view.state.value)
            and (not action or any(_begins_with(arn, action) for arn in view.alarm.all_actions))
        )

    found, more = call.paginate(filter(fits, visible(call)), lambda view: view.alarm.name)
    return {
        "MetricAlarms": [shown_alarm(call.arns, view) for view in found if isinstance(view, AlarmView)],
        "CompositeAlarms": [shown_composite(call.arns, it) for it in found if isinstance(it, CompositeView)],
        **more,
    }


@acts_on(f"{METRIC} Statistic ExtendedStatistic Period Unit")
async def describe_alarms_for_metric(call: Call[Arns]) -> Mapping[str, Any]:
    """As in CloudWatch, alarms with metric math are left out."""
    metric = read_metric(call.params)

    def fits(view: AlarmView) -> bool:
        query = view.alarm.queries[0]
        has = {"Statistic": query.stat, "ExtendedStatistic": "", "Period": query.period_s, "Unit": query.unit}
        is_alike = all(has[name] == it for name, it in call.given(*has).items())
        return not view.alarm.is_math and query.metric == metric and is_alike

    views = (view for view in visible(call) if isinstance(view, AlarmView))
    found = sorted(filter(fits, views), key=lambda view: view.alarm.name)
    return {"MetricAlarms": [shown_alarm(call.arns, view) for view in found]}


@acts_on("AlarmNames")
async def delete_alarms(call: Call[Arns]) -> None:
    """A name that no alarm has is passed over."""
    deletions = tuple(it for name in dict.fromkeys(names_in(call)) for it in alarms.delete(name))
    await call.commit(lambda _state: Offer(deletions, label="delete alarms") if deletions else None)


@acts_on("AlarmName StateValue StateReason StateReasonData")
async def set_alarm_state(call: Call[Arns]) -> None:
    """Set a state, which lasts until an evaluation of newer data, or a change below a composite alarm."""
    now, value, data = call.now(), StateValue(call.get("StateValue")), call.get("StateReasonData", "")
    try:
        json.loads(data or "{}")
    except ValueError, RecursionError:
        raise ApiError("InvalidFormat", "StateReasonData is not valid JSON.") from None

    def decide(state: ClusterState) -> Offer:
        old = _require(call, state)
        _check_actions(call, state, old.alarm, old.alarm.all_actions)
        new = AlarmState(
            value=value,
            reason=call.get("StateReason"),
            reason_data=data,
            is_by_hand=True,
            since=old.state.since if old.state.value is value else now,
            evaluated_through=now + SETTLE_S,
        )
        return alarms.set_state(old, new, now)

    await call.commit(decide)


@acts_on("AlarmNames", serves="EnableAlarmActions DisableAlarmActions")
async def switch_actions(call: Call[Arns]) -> None:
    is_enabled = call.operation == "EnableAlarmActions"

    def decide(name: str, state: ClusterState) -> Offer | None:
        old = _find(state, name)
        if old is None or old.alarm.actions_enabled == is_enabled:
            return None
        if is_enabled:
            _check_actions(call, state, old.alarm, old.alarm.all_actions)
        return alarms.put(old, replace(old.alarm, actions_enabled=is_enabled, updated_at=call.now()))

    for name in names_in(call):
        await call.commit(partial(decide, name))


@acts_on("ResourceARN")
async def list_tags_for_resource(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Tags": tags.as_list(_require(call, call.state).alarm.tags)}


@acts_on("ResourceARN Tags(Key Value) TagKeys", serves="TagResource UntagResource")
@commits
def change_tags(call: Call[Arns], state: ClusterState) -> Offer:
    old = _require(call, state)
    return alarms.retag(old, tags.tagged(old.alarm, call.params))
