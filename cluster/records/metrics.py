"""Metric identifiers and queries, as used in the records of alarms and scaling policies. PURE."""

from collections.abc import Mapping

from cluster.codec import Record, empty_map
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Metric(Record):
    """As in CloudWatch, other dimensions make another metric."""

    namespace: str
    name: str
    dimensions: Mapping[str, str] = empty_map()


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricQuery(Record):
    """CloudWatch's MetricDataQuery: a statistic of one metric, or an expression over other queries."""

    id: str
    metric: Metric | None = None
    stat: str = ""
    unit: str = ""
    period_s: int | None = None
    expression: str = ""
    label: str = ""
    return_data: bool | None = None
    """None: true."""
