"""The event of an alarm that changes its state, as CloudWatch sends it. PURE."""

import json
from collections.abc import Sequence
from typing import Any

from cluster.alarms import alarms
from cluster.alarms.alarms import AnyView
from cluster.keys import Kind, Parsed
from cluster.records.alarms import AlarmState, CompositeAlarm
from cluster.records.metrics import MetricQuery
from cluster.state import ClusterState
from synod.api.aws.arns import Arns
from synod.api.stream.event import iso

SOURCE = "aws.cloudwatch"


def alarm_arn(arns: Arns, name: str) -> str:
    return arns.arn("cloudwatch", f"alarm:{name}")


def before(state: ClusterState, changed: Sequence[Parsed]) -> list[AnyView]:
    """Return the alarms whose state a commit is about to write. A new one has no event."""
    keys = sorted({one.name for one in changed if one.kind is Kind.ALARM_STATE})
    return [view for key in keys if (view := alarms.any_by_digest(state, key))]


def detail(view: AnyView, was: AlarmState) -> dict[str, Any]:
    alarm = view.alarm
    configuration: dict[str, Any] = {"description": alarm.description} if alarm.description else {}
    if isinstance(alarm, CompositeAlarm):
        configuration["alarmRule"] = alarm.rule
    else:
        configuration["metrics"] = [_query(query) for query in alarm.queries]
    return {
        "alarmName": alarm.name,
        "state": _state(view.state),
        "previousState": _state(was),
        "configuration": configuration,
    }


def reason_data(state: AlarmState) -> str:
    """Return the JSON that goes with a state's reason; empty if there is none."""
    if not state.datapoints:
        return state.reason_data
    evaluated = [{"timestamp": iso(it.start_time), "value": it.value} for it in reversed(state.datapoints)]
    data = {
        "version": "1.0",
        "queryDate": iso(state.since),
        "startDate": iso(state.datapoints[0].start_time),
        "recentDatapoints": [it.value for it in state.datapoints],
        "evaluatedDatapoints": evaluated,
    }
    return json.dumps(data, separators=(",", ":"))


def _state(state: AlarmState) -> dict[str, str]:
    data = {"reasonData": text} if (text := reason_data(state)) else {}
    return {"value": state.value, "reason": state.reason, **data, "timestamp": iso(state.since)}


def _query(query: MetricQuery) -> dict[str, Any]:
    shown: dict[str, Any] = {"id": query.id, "returnData": query.return_data is not False}
    if (metric := query.metric) is None:
        return shown | {"expression": query.expression}
    named = {"namespace": metric.namespace, "name": metric.name, "dimensions": dict(metric.dimensions)}
    return shown | {"metricStat": {"metric": named, "period": query.period_s, "stat": query.stat}}
