"""Converts metrics and queries between API shapes and stored records. PURE."""

from collections.abc import Mapping, Sequence
from typing import Any

from cluster.measure.queries import problem
from cluster.records.metrics import Metric, MetricQuery
from synod.api.aws.errors import ApiError, invalid, shortened

Json = Mapping[str, Any]

METRIC = "Namespace MetricName Dimensions(Name Value)"
QUERY = f"Id MetricStat(Metric({METRIC}) Period Stat Unit) Expression Label ReturnData Period"
"""For ``acts_on``: the members of a MetricDataQuery that take effect. ``AccountId`` is refused."""


def missing(message: str) -> ApiError:
    return ApiError("MissingParameter", message)


def combination(message: str) -> ApiError:
    return ApiError("InvalidParameterCombination", message)


def read_metric(given: Json, where: str = "") -> Metric:
    """Return the metric of ``Namespace``, ``MetricName`` and ``Dimensions``. ``where`` ends with a dot."""
    for name in ("Namespace", "MetricName"):
        if not given.get(name):
            raise missing(f"{where}{name} is required.")
    dimensions: dict[str, str] = {}
    for dimension in given.get("Dimensions") or ():
        if dimension["Name"] in dimensions:
            raise invalid(f"{where}Dimensions: {shortened(dimension['Name'])!r} is given twice.")
        dimensions[dimension["Name"]] = dimension["Value"]
    return Metric(namespace=given["Namespace"], name=given["MetricName"], dimensions=dimensions)


def shown_metric(metric: Metric) -> dict[str, Any]:
    dimensions = [{"Name": name, "Value": value} for name, value in metric.dimensions.items()]
    return {"Namespace": metric.namespace, "MetricName": metric.name, "Dimensions": dimensions}


def read_queries(given: Sequence[Json], where: str) -> tuple[MetricQuery, ...]:
    """Return queries that can be answered. ``where``: the name of their parameter. Raises ``ApiError``."""
    queries = tuple(_query(query, f"{where}[{index}].") for index, query in enumerate(given))
    if why := problem(queries):
        raise ApiError("ValidationError", f"{why}.")
    return queries


def _query(given: Json, where: str) -> MetricQuery:
    if given.get("AccountId"):
        raise invalid(f"{where}AccountId is not supported: there is one account.")
    stat = given.get("MetricStat") or {}
    if stat and given.get("Period") not in (None, stat["Period"]):
        raise combination(f"{where}Period differs from {where}MetricStat.Period.")
    return read_query(given, f"{where}MetricStat.Metric.", (stat or given).get("Period"))


def read_query(given: Json, where_metric: str, period_s: int | None = None) -> MetricQuery:
    stat = given.get("MetricStat") or {}
    return MetricQuery(
        id=given["Id"],
        metric=read_metric(stat["Metric"], where_metric) if stat else None,
        stat=stat.get("Stat") or "",
        unit=stat.get("Unit") or "",
        period_s=period_s,
        expression=given.get("Expression") or "",
        label=given.get("Label") or "",
        return_data=given.get("ReturnData"),
    )
