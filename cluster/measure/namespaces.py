"""Synod's own metric namespaces, and static properties of metrics, such as retention. PURE."""

from typing import Final

from cluster.measure import buckets, history
from cluster.records.metrics import Metric, MetricQuery

ECS: Final = "AWS/ECS"
INSIGHTS: Final = "ECS/ContainerInsights"
SQS: Final = "AWS/SQS"
APPLICATION: Final = "AWS/ApplicationELB"
NETWORK: Final = "AWS/NetworkELB"
TASK_COUNTS_KEEP_S: Final = 3_600
"""Well within the time for which agents keep the records of stopped tasks by default."""

_IN_HISTORY: Final = (ECS, SQS, APPLICATION, NETWORK)


def kept_s(metric: Metric) -> int:
    """Return how far back a metric reaches at most."""
    if metric.namespace == INSIGHTS:
        return TASK_COUNTS_KEEP_S
    return history.DAY_S if metric.namespace in _IN_HISTORY else buckets.TIERS[-1].keep_s


def resolution_s(metric: Metric, age_s: float) -> int:
    """Return how far apart its values of that age are. Periods are exact only on multiples of that."""
    if metric.namespace in _IN_HISTORY:
        return history.step_at(age_s)
    return next((tier for tier in buckets.TIERS if age_s <= tier.keep_s), buckets.TIERS[-1]).resolution_s


def can_only_grow(query: MetricQuery) -> bool:
    """Say whether a value from a part of a period's data is at most the value from all of it."""
    if (metric := query.metric) is None:
        return False
    if metric.namespace in (APPLICATION, NETWORK):
        is_total = metric.name in ("RequestCount", "NewFlowCount") or metric.name.startswith("HTTPCode_")
        return is_total or (query.stat == "Maximum" and metric.name != "RequestCountPerTarget")
    is_ratio = metric.namespace == ECS and "ServiceName" not in metric.dimensions
    return query.stat == "Maximum" and not is_ratio
