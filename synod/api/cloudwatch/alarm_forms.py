"""Converts alarms between API shapes and stored records. PURE."""

from collections.abc import Mapping
from typing import Any

from cluster.alarms.alarms import AlarmView, AnyView, CompositeView
from cluster.measure.namespaces import kept_s
from cluster.measure.queries import cost_problem, problem, statistic_problem
from cluster.records.alarms import Alarm, BaseAlarm, Comparison, CompositeAlarm, MissingData
from cluster.records.metrics import MetricQuery
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, shortened
from synod.api.cloudwatch.alarm_rules import LOOK_BACK_PERIODS, step_of
from synod.api.cloudwatch.forms import read_metric, read_queries, shown_metric
from synod.api.stream.alarms import alarm_arn, reason_data

Json = Mapping[str, Any]

QUERIES_MAX = 20
"""Of one alarm."""
ALARM_BYTES_MAX = 16 << 10
"""Of its record, without tags. Every process that follows the state holds all alarms."""
UNSUPPORTED = "EvaluationWindow WarmUpConfiguration EvaluationCriteria EvaluationInterval ActionConfiguration"
COMPOSITE_UNSUPPORTED = (
    "ActionsSuppressor ActionsSuppressorWaitPeriod ActionsSuppressorExtensionPeriod ActionConfiguration"
)
HOUR_S, DAY_S = 3_600, 86_400
_OF_ONE_METRIC = ("Namespace", "MetricName", "Dimensions", "Statistic", "ExtendedStatistic", "Period", "Unit")


def refused(message: str) -> ApiError:
    return ApiError("ValidationError", message)


def read_alarm(given: Json) -> Alarm:
    """Return the alarm of PutMetricAlarm, without tags. Raises ``ApiError``."""
    common = _read_common(given, UNSUPPORTED)
    if given.get("ThresholdMetricId") or given.get("ComparisonOperator") not in (None, *Comparison):
        raise refused("Alarms on anomaly detection are not supported; use a Threshold.")
    for name in ("ComparisonOperator", "Threshold", "EvaluationPeriods"):
        if given.get(name) is None:
            raise refused(f"{name} is required.")
    if (treatment := given.get("TreatMissingData")) not in (None, *MissingData):
        raise refused(
            f"TreatMissingData: expected one of {', '.join(MissingData)}, got {shortened(str(treatment))}."
        )
    alarm = Alarm(
        **common,
        queries=read_alarm_queries(given),
        is_math=bool(given.get("Metrics")),
        comparison=Comparison(given["ComparisonOperator"]),
        threshold=given["Threshold"],
        evaluation_periods=given["EvaluationPeriods"],
        datapoints_to_alarm=given.get("DatapointsToAlarm"),
        treat_missing_data=MissingData(treatment) if treatment else None,
        low_sample_count=given.get("EvaluateLowSampleCountPercentile") or "",
    )
    if why := alarm.problem() or _periods_problem(alarm):
        raise refused(f"Invalid alarm: {why}.")
    _check_size(alarm)
    return alarm


def read_composite(given: Json) -> CompositeAlarm:
    """Return the alarm of PutCompositeAlarm, without tags. Raises ``ApiError``."""
    alarm = CompositeAlarm(**_read_common(given, COMPOSITE_UNSUPPORTED), rule=given["AlarmRule"])
    if why := alarm.problem():
        raise refused(f"{why}.")
    _check_size(alarm)
    return alarm


def _read_common(given: Json, unsupported: str) -> dict[str, Any]:
    if not given["AlarmName"].strip() or not given["AlarmName"].isprintable():
        raise refused("AlarmName: expected printable text that is not only spaces.")
    for name in unsupported.split():
        if given.get(name):
            raise refused(f"{name} is not supported.")
    return {
        "name": given["AlarmName"],
        "description": given.get("AlarmDescription"),
        "actions_enabled": given.get("ActionsEnabled") is not False,
        "ok_actions": tuple(given.get("OKActions") or ()),
        "alarm_actions": tuple(given.get("AlarmActions") or ()),
        "insufficient_data_actions": tuple(given.get("InsufficientDataActions") or ()),
    }


def _check_size(alarm: BaseAlarm) -> None:
    if (size := len(alarm.pack())) > ALARM_BYTES_MAX:
        raise refused(f"An alarm can have at most {ALARM_BYTES_MAX} bytes without its tags, got {size}.")


def _periods_problem(alarm: Alarm) -> str | None:
    if len({query.period_s for query in alarm.queries} - {None}) > 1:
        return "all of Metrics must have the same Period"
    most_s = 7 * DAY_S if alarm.period_s >= HOUR_S else DAY_S if alarm.period_s >= 60 else HOUR_S
    most_s = min([most_s, *map(kept_s, alarm.metrics)])
    if (span_s := alarm.evaluation_periods * alarm.period_s) > most_s:
        return f"with this Period and metric, EvaluationPeriods times Period must be at most {most_s} seconds"
    if alarm.period_s % (step_s := step_of(alarm, alarm.evaluation_periods)):
        why = f"after {span_s} seconds the metric has one value for {step_s} seconds"
        return f"{why}; use a multiple of that as Period, or fewer EvaluationPeriods"
    return cost_problem(alarm.queries, alarm.evaluation_periods + LOOK_BACK_PERIODS, alarm.interval_s)


def read_alarm_queries(given: Json) -> tuple[MetricQuery, ...]:
    """Return what an alarm reads, in either form. Raises ``ApiError``."""
    if queries := given.get("Metrics"):
        if other := next((name for name in _OF_ONE_METRIC if given.get(name)), None):
            raise refused(f"Metrics and {other} cannot be given together.")
        if len(queries) > QUERIES_MAX:
            raise refused(f"Metrics can have at most {QUERIES_MAX} items, not {len(queries)}.")
        return read_queries(queries, "Metrics")
    if extended := given.get("ExtendedStatistic"):
        raise refused(f"ExtendedStatistic: {statistic_problem(extended) or 'use Statistic'}.")
    for name in ("MetricName", "Namespace", "Statistic", "Period"):
        if not given.get(name):
            raise refused(f"{name} is required, unless Metrics is given.")
    query = MetricQuery(
        id="m1",
        metric=read_metric(given),
        stat=given["Statistic"],
        unit=given.get("Unit") or "",
        period_s=given["Period"],
    )
    if why := problem([query]):
        raise refused(f"{why.removeprefix('Query m1: ').capitalize()}.")
    return (query,)


def shown_alarm(arns: Arns, view: AlarmView) -> dict[str, Any]:
    """Return a ``MetricAlarm``."""
    alarm, first = view.alarm, view.alarm.queries[0]
    measured: dict[str, Any]
    if alarm.is_math or first.metric is None:
        measured = {"Metrics": [_shown_query(query) for query in alarm.queries], "Dimensions": []}
    else:
        how = {"Statistic": first.stat, "Period": first.period_s, "Unit": first.unit or None}
        measured = shown_metric(first.metric) | how
    return {
        **_shown_common(arns, view),
        **measured,
        "EvaluationPeriods": alarm.evaluation_periods,
        "DatapointsToAlarm": alarm.datapoints_to_alarm,
        "Threshold": alarm.threshold,
        "ComparisonOperator": str(alarm.comparison),
        "TreatMissingData": alarm.treat_missing_data and str(alarm.treat_missing_data),
        "EvaluateLowSampleCountPercentile": alarm.low_sample_count or None,
    }


def shown_composite(arns: Arns, view: CompositeView) -> dict[str, Any]:
    return {**_shown_common(arns, view), "AlarmRule": view.alarm.rule}


def type_of(view: AnyView) -> str:
    return "CompositeAlarm" if isinstance(view, CompositeView) else "MetricAlarm"


def _shown_common(arns: Arns, view: AnyView) -> dict[str, Any]:
    alarm, state = view.alarm, view.state
    return {
        "AlarmName": alarm.name,
        "AlarmArn": alarm_arn(arns, alarm.name),
        "AlarmDescription": alarm.description,
        "AlarmConfigurationUpdatedTimestamp": alarm.updated_at,
        "ActionsEnabled": alarm.actions_enabled,
        "OKActions": list(alarm.ok_actions),
        "AlarmActions": list(alarm.alarm_actions),
        "InsufficientDataActions": list(alarm.insufficient_data_actions),
        "StateValue": str(state.value),
        "StateReason": state.reason,
        "StateReasonData": reason_data(state) or None,
        "StateUpdatedTimestamp": state.since,
        "StateTransitionedTimestamp": state.since,
    }


def _shown_query(query: MetricQuery) -> dict[str, Any]:
    shown = {"Id": query.id, "Label": query.label or None, "ReturnData": query.return_data is not False}
    if query.metric is None:
        return shown | {"Expression": query.expression, "Period": query.period_s}
    how = {"Period": query.period_s, "Stat": query.stat, "Unit": query.unit or None}
    return shown | {"MetricStat": {"Metric": shown_metric(query.metric), **how}}
