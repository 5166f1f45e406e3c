"""``synod metric``: CloudWatch's metrics, without an AWS client."""

import math
import time
from collections.abc import Iterator
from typing import Any

import click

from synod.cli.api_client import target_or_key_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import FAILED
from synod.cli.options import WholeDuration, examples, option, pairs_option, since_option
from synod.cli.output import clock, emit, emit_table, warn

COLUMNS = {
    "average": "Average",
    "minimum": "Minimum",
    "maximum": "Maximum",
    "sum": "Sum",
    "samples": "SampleCount",
}


def _split(_context: click.Context, _argument: click.Parameter, text: str) -> tuple[str, str]:
    namespace, _, name = text.rpartition("/")
    if not (namespace and name):
        raise click.BadParameter(f"expected NAMESPACE/NAME, such as shop/Backlog, got {text!r}")
    return namespace, name


_named = click.argument("named", metavar="NAMESPACE/NAME", callback=_split)


@click.group(
    epilog=examples(
        "synod metric list",
        "synod metric put shop/Backlog 42",
        "synod metric get shop/Backlog --since 10m",
    )
)
def metric() -> None:
    """List, read and publish metrics.

    They are those of the CloudWatch API: of services, load balancers and queues, and your own. In
    NAMESPACE/NAME, the name is what follows the last slash.
    """


@metric.command("list", epilog=examples("synod metric list", "synod metric list AWS/ECS -d ServiceName=web"))
@target_or_key_options
@click.argument("namespace", required=False)
@pairs_option("-d", "--dimension", "dimensions", help="Only metrics with this dimension")
def list_(target: AnyTarget, namespace: str | None, dimensions: dict[str, str]) -> None:
    """List the metrics, or those of one namespace."""
    params = {"Namespace": namespace, "Dimensions": _listed(dimensions)}
    metrics = [
        {
            "namespace": each["Namespace"],
            "name": each["MetricName"],
            "dimensions": {pair["Name"]: pair["Value"] for pair in each["Dimensions"]},
        }
        for page in _pages(target, "ListMetrics", params)
        for each in page["Metrics"]
    ]
    rows = [
        (f"{it['namespace']}/{it['name']}", " ".join(map("=".join, it["dimensions"].items())))
        for it in metrics
    ]
    emit_table(target.as_json, {"metrics": metrics}, ("metric", "dimensions"), rows)


@metric.command(
    epilog=examples(
        "synod metric get shop/Backlog --since 5m --period 10",
        "synod metric get AWS/ECS/CPUUtilization -d ClusterName=default -d ServiceName=web",
    )
)
@target_or_key_options
@_named
@pairs_option("-d", "--dimension", "dimensions", help="A dimension of the metric; name all that it has")
@since_option("Default: 1h.")
@option(
    "--period",
    type=WholeDuration(1, 86_400),
    help="1, 5, 10, 20, 30 or a multiple of 60.  Default: 60, or 3600 for more than a day.",
)
def get(
    target: AnyTarget,
    named: tuple[str, str],
    dimensions: dict[str, str],
    since_ms: int | None,
    period: int | None,
) -> int:
    """Print a metric's statistics, one line for each period.

    Exit code 1 if it has no values in that time.
    """
    now = time.time()
    start = now - 3_600 if since_ms is None else since_ms / 1_000
    period = period or (60 if now - start < 90_000 else 3_600)
    which = {"Namespace": named[0], "MetricName": named[1], "Dimensions": _listed(dimensions)}
    queries = [
        {"Id": column, "MetricStat": {"Metric": which, "Period": period, "Stat": statistic}}
        for column, statistic in COLUMNS.items()
    ]
    params = {"MetricDataQueries": queries, "StartTime": start // period * period, "EndTime": now + 1}
    by_time: dict[float, Json] = {}
    complete = True
    for page in _pages(target, "GetMetricData", params):
        for result in page["MetricDataResults"]:
            complete = complete and not result.get("Messages")
            for moment, value in zip(result["Timestamps"], result["Values"], strict=True):
                by_time.setdefault(moment, {"time": moment})[result["Id"]] = value
    points = [by_time[moment] for moment in sorted(by_time)]
    rows = [(clock(it["time"]), *(f"{it.get(name, math.nan):.10g}" for name in COLUMNS)) for it in points]
    if points or target.as_json:
        document = {"period": period, "complete": complete, "points": points}
        emit_table(target.as_json, document, ("time", *COLUMNS), rows, right=tuple(COLUMNS))
    if not complete:
        warn("values may be missing: a machine did not answer")
    if not points:
        warn(f"{'/'.join(named)} has no values in that time with these dimensions; see `synod metric list`")
    return 0 if points else FAILED


@metric.command(
    epilog=examples(
        "synod metric put shop/Backlog 42",
        "synod metric put shop/Latency 12.5 --unit Milliseconds -d Route=/cart",
        "synod metric put shop/Balance -- -3",
    )
)
@target_or_key_options
@_named
@click.argument("value", type=float)
@pairs_option("-d", "--dimension", "dimensions", help="A dimension; other dimensions make another metric")
@option("--unit", help="One of CloudWatch's units, such as Count, Seconds or Bytes.")
def put(
    target: AnyTarget, named: tuple[str, str], value: float, dimensions: dict[str, str], unit: str | None
) -> None:
    """Add a value to a metric of your own."""
    if not math.isfinite(value):
        raise click.BadParameter(f"expected a finite number, got {value}", param_hint="VALUE")
    datum = {"MetricName": named[1], "Dimensions": _listed(dimensions), "Value": value, "Unit": unit}
    call(target, "cloudwatch", "PutMetricData", {"Namespace": named[0], "MetricData": [datum]})
    emit(target.as_json, {"namespace": named[0], "name": named[1], "dimensions": dimensions, "value": value})


@metric.command(
    epilog=examples(
        "synod metric rm shop/Latency                  whatever its dimensions",
        "synod metric rm shop/Latency -d Route=/cart",
    )
)
@target_or_key_options
@_named
@pairs_option("-d", "--dimension", "dimensions", help="Only metrics with this dimension")
def rm(target: AnyTarget, named: tuple[str, str], dimensions: dict[str, str]) -> None:
    """Delete your own metrics of one name, with their values."""
    params = {"namespace": named[0], "name": named[1], "dimensions": dimensions}
    result = call(target, "synod", "DeleteMetrics", params, waits=True)
    count = result["deleted"]
    emit(target.as_json, result, f"deleted {count} metric{'' if count == 1 else 's'}")


def _listed(dimensions: dict[str, str]) -> list[Json]:
    return [{"Name": name, "Value": value} for name, value in dimensions.items()]


def _pages(target: AnyTarget, operation: str, params: dict[str, Any]) -> Iterator[Json]:
    token = None
    while True:
        yield (page := call(target, "cloudwatch", operation, {**params, "NextToken": token}))
        if not (token := page.get("NextToken")):
            return
