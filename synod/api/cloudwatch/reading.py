"""ListMetrics, GetMetricStatistics and GetMetricData."""

import json
from collections.abc import Mapping
from functools import partial
from typing import Any

from cluster.measure import queries
from cluster.measure.buckets import NO_UNIT, RENEW_S, series_of
from cluster.measure.calculation import STEPS_MAX
from cluster.measure.formula import QueryInvalid
from cluster.measure.stored import METRICS
from cluster.records.metrics import Metric
from synod.api.auth.limits import Shares
from synod.api.aws.arns import Arns
from synod.api.aws.errors import THROTTLED, ApiError, invalid, translate
from synod.api.aws.pages import Paging, page
from synod.api.aws.parameters import acts_on
from synod.api.cloudwatch import forms
from synod.api.cloudwatch.rights import may_read
from synod.api.cloudwatch.sources import reader_of
from synod.api.core.calls import Api, Call

LISTED_MAX = 500
STATISTICS_POINTS_MAX = 1_440
DATA_POINTS_MAX = 100_800
STEPS_PER_S, STEPS_BURST = 50_000, 1_000_000
"""Of the metric math of one team, or else of one caller, in each API process."""
STEPS_A_CHARACTER = 10
"""What it costs to parse and check an expression, valid or not."""
RECENT_S = 3 * 3_600
INCOMPLETE = "may be missing values: a machine did not answer"


@acts_on(
    f"{forms.METRIC} NextToken RecentlyActive OwningAccount",
    ignored={"IncludeLinkedAccounts": "there is one account"},
)
async def list_metrics(call: Call[Arns]) -> Mapping[str, Any]:
    asked = page(call.operation, call.params, Paging("", "NextToken"), most=LISTED_MAX, usual=LISTED_MAX)
    if call.get("OwningAccount", call.arns.account) != call.arns.account:
        return {"Metrics": []}
    async with reader_of(call.api) as reader:
        metrics = [metric for metric in await reader.listed(call.get("Namespace", "")) if _fits(call, metric)]
    if call.get("RecentlyActive"):
        stored, since = await call.api.list(METRICS), call.now() - RECENT_S - RENEW_S
        idle = {series for series, metric in stored.items() if metric.written_at < since}
        metrics = [metric for metric in metrics if series_of(metric) not in idle]
    ahead = (metric for metric in sorted(metrics, key=_order) if _order(metric) > asked.after)
    found, token = asked.cut(filter(partial(may_read, call), ahead), _order)
    return {"Metrics": [forms.shown_metric(metric) for metric in found], "NextToken": token}


def _fits(call: Call[Arns], metric: Metric) -> bool:
    return call.get("MetricName", metric.name) == metric.name and all(
        each["Name"] in metric.dimensions and each.get("Value") in (None, metric.dimensions[each["Name"]])
        for each in call.get("Dimensions", [])
    )


def _order(metric: Metric) -> str:
    return json.dumps([metric.namespace, metric.name, sorted(metric.dimensions.items())])


@acts_on(f"{forms.METRIC} StartTime EndTime Period Statistics Unit", refused="ExtendedStatistics")
async def get_metric_statistics(call: Call[Arns]) -> Mapping[str, Any]:
    metric, period_s, statistics = forms.read_metric(call.params), call.get("Period"), call.get("Statistics")
    if extended := call.get("ExtendedStatistics"):
        raise invalid(f"ExtendedStatistics: {queries.statistic_problem(extended[0]) or 'use Statistics'}.")
    if not statistics:
        raise forms.missing("Statistics is required.")
    if why := queries.period_problem(period_s):
        raise invalid(f"Period: {why}.")
    start, end = _times(call, period_s)
    if (count := int((call.get("EndTime") - call.get("StartTime")) / period_s)) > STATISTICS_POINTS_MAX:
        why = f"The request is for {count} data points, and the limit is {STATISTICS_POINTS_MAX}"
        raise forms.combination(f"{why}. Use a longer Period, or a shorter time.")
    async with reader_of(call.api) as reader:
        series = queries.in_unit(await reader.read(metric, start, end, period_s), call.get("Unit", ""))
    if not series.complete:
        call.warnings["Datapoints"] = INCOMPLETE
    points = [
        {"Timestamp": point.time, "Unit": series.unit or NO_UNIT}
        | {name: float(point.statistic(name)) for name in statistics}
        for point in series.points
    ]
    return {"Label": metric.name, "Datapoints": points}


@acts_on(
    f"MetricDataQueries({forms.QUERY}) StartTime EndTime NextToken ScanBy MaxDatapoints",
    ignored={"LabelOptions": "labels are returned as they were given"},
    refused="MetricDataQueries.AccountId",
)
async def get_metric_data(call: Call[Arns]) -> Mapping[str, Any]:
    characters = sum(len(query.get("Expression") or "") for query in call.get("MetricDataQueries"))
    _charge(call, STEPS_A_CHARACTER * min(characters, queries.CHARACTERS_MAX))
    asked = forms.read_queries(call.get("MetricDataQueries"), "MetricDataQueries")
    part = call.page(most=DATA_POINTS_MAX)
    start, end = _times(call, min(query.period_s or 60 for query in asked))
    _charge(call, min(queries.cost(asked, end - start), STEPS_MAX))
    with translate(QueryInvalid, partial(ApiError, "ValidationError"), "{}."):
        async with reader_of(call.api) as reader:
            answers = await queries.answer(reader, asked, start, end)
    # A page goes on behind a query and a time, so values that arrive meanwhile do not shift it.
    is_ascending = call.get("ScanBy") == "TimestampAscending"
    points = (
        (f"{number:03d}/{time - start if is_ascending else end - time:017.3f}", name, time, value)
        for number, (name, values) in enumerate(answers.items())
        for time, value in (values if is_ascending else reversed(values))
    )
    ahead = [point for point in points if point[0] > part.after]
    found, token = part.cut(iter(ahead), lambda point: point[0])
    partial_ids = {name for _, name, _, _ in ahead[len(found) :]} | answers.incomplete
    labels = {query.id: query.label or (query.metric.name if query.metric else query.id) for query in asked}
    results: dict[str, dict[str, Any]] = {}
    for name in answers:
        results[name] = {"Id": name, "Label": labels[name], "Timestamps": [], "Values": []}
        results[name]["StatusCode"] = "PartialData" if name in partial_ids else "Complete"
        if name in answers.incomplete:
            results[name]["Messages"] = [{"Code": "PartialData", "Value": f"The result {INCOMPLETE}."}]
    for _, name, time, value in found:
        results[name]["Timestamps"].append(time)
        results[name]["Values"].append(value)
    return {"MetricDataResults": list(results.values()), "NextToken": token, "Messages": []}


def _charge(call: Call[Arns], steps: int) -> None:
    shares, payer = call.api.local(_shares), min(call.who.teams, default=f"/{call.who.label}")
    if not shares.enter(payer, call.now(), tokens=steps):
        raise ApiError(
            THROTTLED, f"Rate exceeded: a team's metric math can compute {STEPS_PER_S} points a second."
        )
    shares.leave(payer)


def _shares(_api: Api) -> Shares:
    return Shares(STEPS_PER_S, STEPS_BURST, inflight_max=1)


def _times(call: Call[Arns], period_s: int) -> tuple[float, float]:
    """Return the start, rounded down to the minute or to a shorter period as CloudWatch does, and the end."""
    start, end, step_s = call.get("StartTime"), call.get("EndTime"), min(period_s, 60)
    if start >= end:
        raise invalid("StartTime must be before EndTime.")
    return start // step_s * step_s, end
