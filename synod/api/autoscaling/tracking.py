"""Converts target tracking configurations between API shapes and stored records. PURE."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from cluster.measure.queries import cost_problem, problem
from cluster.records.metrics import Metric, MetricQuery
from cluster.records.scaling import Measure, Tracking
from synod.api.aws.errors import invalid, shortened
from synod.api.cloudwatch.forms import METRIC, read_metric, read_query, shown_metric

Json = Mapping[str, Any]

PREDEFINED, CUSTOMIZED = "PredefinedMetricSpecification", "CustomizedMetricSpecification"
PARAMETERS = f"""TargetValue ScaleOutCooldown ScaleInCooldown DisableScaleIn
    {PREDEFINED}(PredefinedMetricType ResourceLabel)
    {CUSTOMIZED}({METRIC} Statistic Unit
        Metrics(Id Expression Label ReturnData MetricStat(Metric({METRIC}) Stat Unit)))"""
QUERIES_MAX = 20

_TYPES = {
    "ECSServiceAverageCPUUtilization": (Measure.CPU, False),
    "ECSServiceAverageCPUUtilizationHighResolution": (Measure.CPU, True),
    "ECSServiceAverageMemoryUtilization": (Measure.MEMORY, False),
    "ECSServiceAverageMemoryUtilizationHighResolution": (Measure.MEMORY, True),
    "ALBRequestCountPerTarget": (Measure.REQUESTS, False),
}


def read(given: Json, old: Tracking | None = None) -> Tracking:
    """Return the record of a configuration. Raises ``ApiError``.

    What the API cannot express stays as it is in ``old``, so a policy can be described, edited and put.
    """
    if bool(given.get(PREDEFINED)) == bool(given.get(CUSTOMIZED)):
        raise invalid(f"Target tracking needs either a {PREDEFINED} or a {CUSTOMIZED}.")
    new = _measured(given)
    if old is not None and old.measure in (Measure.QUEUE, Measure.TOTAL) and new == _measured(shown(old)):
        new = old
    return replace(
        new,
        target=given["TargetValue"],
        scale_out_cooldown_s=given.get("ScaleOutCooldown"),
        scale_in_cooldown_s=given.get("ScaleInCooldown"),
        scale_in_after_s=old.scale_in_after_s if old else None,
        warm_up_s=old.warm_up_s if old else None,
        disable_scale_in=given.get("DisableScaleIn"),
    )


def _measured(given: Json) -> Tracking:
    """Return a record with only what is measured."""
    return _predefined(given[PREDEFINED]) if given.get(PREDEFINED) else _customized(given[CUSTOMIZED])


def _predefined(given: Json) -> Tracking:
    kind, label = given["PredefinedMetricType"], given.get("ResourceLabel") or ""
    if kind not in _TYPES:
        raise invalid(f"The metric {kind} is not one of ECS services; use one of {', '.join(_TYPES)}.")
    measure, high_resolution = _TYPES[kind]
    if label and measure is not Measure.REQUESTS:
        raise invalid(f"The metric {kind} takes no ResourceLabel.")
    if label and (len(parts := label.split("/")) != 6 or parts[::3] != ["app", "targetgroup"]):
        raise invalid(f"Expected the ResourceLabel app/NAME/ID/targetgroup/NAME/ID, got {shortened(label)}.")
    return Tracking(measure=measure, target=1, high_resolution=high_resolution, resource_label=label)


def _customized(given: Json) -> Tracking:
    single = [
        name for name in ("Namespace", "MetricName", "Dimensions", "Statistic", "Unit") if given.get(name)
    ]
    if not given.get("Metrics"):
        if not given.get("Statistic"):
            raise invalid(f"{CUSTOMIZED} needs a Statistic, or Metrics.")
        metric, unit = read_metric(given, f"{CUSTOMIZED}."), given.get("Unit") or ""
        return Tracking(
            measure=Measure.AVERAGE, target=1, metric=metric, statistic=given["Statistic"], unit=unit
        )
    if single:
        raise invalid(f"{CUSTOMIZED}: Metrics and {single[0]} cannot be given together.")
    if len(given["Metrics"]) > QUERIES_MAX:
        raise invalid(f"{CUSTOMIZED}: Metrics can have at most {QUERIES_MAX} items.")
    queries = tuple(
        read_query(it, f"Metrics[{index}].MetricStat.Metric.") for index, it in enumerate(given["Metrics"])
    )
    if why := problem(queries):
        raise invalid(f"{why}.")
    if why := cost_problem(queries, periods=3, every_s=5):
        raise invalid(f"Metrics: {why}.")
    if (returning := sum(query.return_data is not False for query in queries)) != 1:
        raise invalid(f"Exactly one of Metrics must return data, not {returning}.")
    return Tracking(measure=Measure.AVERAGE, target=1, queries=queries)


def metrics_of(tracking: Tracking) -> Iterator[Metric]:
    """Yield the metrics that it names, which need not be its own service's."""
    if tracking.queue:
        dimensions = {"QueueName": tracking.queue}
        yield Metric(namespace="AWS/SQS", name="ApproximateNumberOfMessagesVisible", dimensions=dimensions)
    if tracking.resource_label:
        dimensions = {"TargetGroup": "/".join(tracking.resource_label.split("/")[3:])}
        yield Metric(namespace="AWS/ApplicationELB", name="RequestCountPerTarget", dimensions=dimensions)
    yield from filter(None, (tracking.metric, *(query.metric for query in tracking.queries)))


def shown(tracking: Tracking) -> dict[str, Any]:
    """A total, such as a queue's length, is shown as its metric, with the amount per task as the target."""
    kinds = (name for name, it in _TYPES.items() if it == (tracking.measure, tracking.high_resolution))
    measured: dict[str, Any]
    if kind := next(kinds, None):
        measured = {
            PREDEFINED: {"PredefinedMetricType": kind, "ResourceLabel": tracking.resource_label or None}
        }
    elif metric := None if tracking.queries else next(metrics_of(tracking), None):
        how = {"Statistic": tracking.statistic or "Average", "Unit": tracking.unit or None}
        measured = {CUSTOMIZED: _shown_metric(metric) | how}
    else:
        measured = {CUSTOMIZED: {"Metrics": [_shown_query(query) for query in tracking.queries]}}
    return {
        "TargetValue": tracking.target,
        **measured,
        "ScaleOutCooldown": tracking.scale_out_cooldown_s,
        "ScaleInCooldown": tracking.scale_in_cooldown_s,
        "DisableScaleIn": tracking.disable_scale_in,
    }


def _shown_metric(metric: Metric) -> dict[str, Any]:
    return {name: it for name, it in shown_metric(metric).items() if it}


def _shown_query(query: MetricQuery) -> dict[str, Any]:
    stat = query.metric and {
        "Metric": _shown_metric(query.metric),
        "Stat": query.stat,
        "Unit": query.unit or None,
    }
    return {
        "Id": query.id,
        "Expression": query.expression or None,
        "Label": query.label or None,
        "MetricStat": stat,
        "ReturnData": query.return_data,
    }
