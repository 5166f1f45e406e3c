"""The calls on metric filters. They are part of their group's record, and go with it."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.measure.buckets import NO_UNIT
from cluster.query.log_patterns import expressions_in
from cluster.records.logs import LogGroup, MetricFilter
from cluster.records.metrics import Metric
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.cloudwatch.putting import check_names, check_namespace, in_range
from synod.api.core.calls import Call
from synod.api.core.quotas import share_refusal
from synod.api.logs.contents import read_groups
from synod.api.logs.groups import PAGE_MAX, need_on, owner_of, reader_of, require, update_group
from synod.api.logs.patterns import matcher

FILTERS_MAX = 500
"""In all groups. Calls that race for the last one may all get it."""
GROUP_FILTERS_MAX = 25
GROUP_EXPRESSIONS_MAX = 5
"""Regular expressions, in all filters of a group."""
_UNSUPPORTED = "applyOnTransformedLogs fieldSelectionCriteria emitSystemFieldDimensions"


@acts_on(
    "logGroupName filterName filterPattern"
    " metricTransformations(metricName metricNamespace metricValue defaultValue unit)",
    refused=f"metricTransformations.dimensions {_UNSUPPORTED}",
)
async def put_metric_filter(call: Call[Arns]) -> None:
    new, (groups, _) = _read_filter(call), await read_groups(call.api.journal)
    owners = [owner_of(call.api, name) for name, group in groups.items() for _ in group.filters]
    no_room = share_refusal(
        owner_of(call.api, call.get("logGroupName")), owners, FILTERS_MAX, "metric filters"
    )

    def change(group: LogGroup) -> LogGroup:
        filters = {it.name: it for it in group.filters}
        if no_room and new.name not in filters:
            raise ApiError("LimitExceededException", no_room)
        filters[new.name] = replace(new, created_ms=filters.get(new.name, new).created_ms)
        expressions = sum(expressions_in(it.pattern) for it in filters.values())
        if len(filters) > GROUP_FILTERS_MAX or expressions > GROUP_EXPRESSIONS_MAX:
            most = f"{GROUP_FILTERS_MAX} metric filters, with {GROUP_EXPRESSIONS_MAX} regular expressions"
            raise ApiError("LimitExceededException", f"A log group can have at most {most} in all.")
        return replace(group, filters=tuple(filters.values()))

    await update_group(call, change)


def _read_filter(call: Call[Arns]) -> MetricFilter:
    [given], where = call.limited("metricTransformations", 1), "metricTransformations[0]."
    for name in filter(call.get, _UNSUPPORTED.split()):
        raise invalid(f"{name} is not supported.")
    if given.get("dimensions"):
        raise invalid(f"{where}dimensions is not supported: use a filter and a metric for each value.")
    new = MetricFilter(
        name=call.get("filterName"),
        pattern=call.get("filterPattern"),
        metric=Metric(namespace=given["metricNamespace"], name=given["metricName"]),
        value=given["metricValue"],
        default=given.get("defaultValue"),
        unit=given.get("unit") or NO_UNIT,
        created_ms=round(call.now() * 1000),
    )
    matcher(new.pattern)
    check_namespace(new.metric.namespace, f"{where}metricNamespace")
    check_names(new.metric, where)
    if why := new.problem():
        raise invalid(f"{where}{why}.")
    in_range(float(new.value), f"{where}metricValue")
    in_range(new.default or 0, f"{where}defaultValue")
    return new


@acts_on("logGroupName filterName")
async def delete_metric_filter(call: Call[Arns]) -> None:
    def change(group: LogGroup) -> LogGroup:
        others = tuple(it for it in group.filters if it.name != call.get("filterName"))
        if others == group.filters:
            raise ApiError("ResourceNotFoundException", "The specified metric filter does not exist.")
        return replace(group, filters=others)

    await update_group(call, change)


@acts_on("logGroupName filterNamePrefix metricName metricNamespace limit nextToken")
async def describe_metric_filters(call: Call[Arns]) -> Mapping[str, Any]:
    """Without a group, list the filters of all groups that the caller could name."""
    named, metric = call.get("logGroupName"), (call.get("metricNamespace"), call.get("metricName"))
    if any(metric) and not all(metric):
        raise invalid("metricName and metricNamespace must be given together.")
    if named:
        async with reader_of(call) as reader:
            await require(call, named, reader)
    groups, _ = await read_groups(call.api.journal)
    listed = (
        _shown(name, it)
        for name, group in groups.items()
        if group.filters and named in (None, name) and call.who.may(need_on(call, group=name))
        for it in group.filters
        if not named or it.name.startswith(call.get("filterNamePrefix", ""))
        if not any(metric) or metric == (it.metric.namespace, it.metric.name)
    )
    shown, more = call.paginate(listed, lambda it: f"{it['filterName']} {it['logGroupName']}", most=PAGE_MAX)
    return {"metricFilters": shown, **more}


def _shown(group: str, record: MetricFilter) -> dict[str, Any]:
    transformation = {
        "metricName": record.metric.name,
        "metricNamespace": record.metric.namespace,
        "metricValue": record.value,
        "defaultValue": record.default,
        "unit": record.unit,
    }
    return {
        "filterName": record.name,
        "filterPattern": record.pattern,
        "metricTransformations": [transformation],
        "creationTime": record.created_ms,
        "logGroupName": group,
        "applyOnTransformedLogs": False,
    }


@acts_on("filterPattern logEventMessages", serves="TestMetricFilter")
async def try_pattern(call: Call[Arns]) -> Mapping[str, Any]:
    fits, messages = matcher(call.get("filterPattern")), enumerate(call.get("logEventMessages"), 1)
    matches = [
        {"eventNumber": number, "eventMessage": it, "extractedValues": {}}
        for number, it in messages
        if fits(it)
    ]
    return {"matches": matches}
