"""Catalog of the metrics that can exist in the namespaces that users cannot write."""

from cluster.measure import depths, pools, task_counts, traffic, usage
from cluster.measure.namespaces import ECS, INSIGHTS, SQS
from cluster.measure.shapes import USED
from cluster.ops import near
from cluster.records.metrics import Metric

_CLUSTER, _SERVICE = {"ClusterName"}, {"ClusterName", "ServiceName"}
_DIMENSIONS: dict[str, dict[str, list[set[str]]]] = {
    ECS: {
        name: [_CLUSTER, _SERVICE] if of == USED else [_CLUSTER] for name, (of, _) in usage.METRICS.items()
    },
    INSIGHTS: {name: [_SERVICE] for name in task_counts.NAMES},
    SQS: {name: [{"QueueName"}] for name in depths.NAMES},
    pools.NAMESPACE: {pools.RESERVATION: [{"ClusterName", "CapacityProviderName"}]},
    **{
        space: {name: traffic.dimensions_of(name) for name in names} for space, names in traffic.NAMES.items()
    },
}


def why_never(metric: Metric) -> str | None:
    """Return why a metric can never have data; None if it may."""
    namespace, name = metric.namespace, metric.name
    if (names := _DIMENSIONS.get(namespace)) is None:
        is_reserved = namespace.startswith("AWS/")
        return f"there is no namespace {namespace!a}{near(namespace, _DIMENSIONS)}" if is_reserved else None
    if name not in names:
        return f"{namespace} has no metric {name!a}{near(name, names)}"
    if set(metric.dimensions) not in names[name]:
        return f"{name} needs the dimensions {', or '.join(' and '.join(sorted(it)) for it in names[name])}"
    return None
