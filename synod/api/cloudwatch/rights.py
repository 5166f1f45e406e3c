"""Permissions for each metrics call: its action on the resource that the metric describes.

That is a service, a cluster, a queue, a target group or a load balancer; for users' own metrics it is their
namespace, ``arn:aws:cloudwatch:…:namespace/NAME``. So a team reaches only its own, and cannot drive another's
scaling.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from cluster.measure.namespaces import ECS, INSIGHTS
from cluster.records.metrics import Metric
from synod.api.auth.policy.builtin import Json, Permissions, allow, named_after
from synod.api.auth.policy.needs import Need, by_action
from synod.api.auth.policy.tenants import CLUSTER
from synod.api.aws.arns import Arns
from synod.api.cloudwatch.forms import read_metric
from synod.api.core.calls import Call, Needs

READS = ("cloudwatch:GetMetricData", "cloudwatch:GetMetricStatistics")


def to_read(arns: Arns, metric: Metric, action: str = READS[0]) -> Need:
    """Return what it takes to read a metric."""
    names = metric.dimensions
    match metric.namespace.split("/"):
        case ["AWS", "ECS", *_] | ["ECS", "ContainerInsights"] if "ClusterName" in names:
            cluster = arns.arn("ecs", f"cluster/{names['ClusterName']}")
            service = arns.arn("ecs", f"service/{names['ClusterName']}/{names.get('ServiceName')}")
            is_of_service = metric.namespace in (ECS, INSIGHTS) and "ServiceName" in names
            return Need(action, service if is_of_service else cluster, {CLUSTER: cluster})
        case ["AWS", "SQS"] if "QueueName" in names:
            return Need(action, arns.arn("sqs", names["QueueName"]))
        case ["AWS", "ApplicationELB" | "NetworkELB"] if "TargetGroup" in names:
            group = names["TargetGroup"].removeprefix("targetgroup/")
            return Need(action, arns.arn("elasticloadbalancing", f"targetgroup/{group}"))
        case ["AWS", "ApplicationELB" | "NetworkELB"] if "LoadBalancer" in names:
            return Need(action, arns.arn("elasticloadbalancing", f"loadbalancer/{names['LoadBalancer']}"))
        case ["AWS", _, *_]:  # not by its namespace: a team may be called AWS
            return Need(action)
    return Need(action, _namespace(arns, metric.namespace))


def may_read(call: Call[Any], metric: Metric) -> bool:
    return any(call.who.may(to_read(call.arns, metric, action)) for action in READS)


def _namespace(arns: Arns, name: str) -> str:
    return arns.arn("cloudwatch", f"namespace/{name}")


def to_put(arns: Arns, namespace: str) -> Need:
    return Need("cloudwatch:PutMetricData", _namespace(arns, namespace))


def _put(call: Call[Arns]) -> Iterator[Need]:
    yield to_put(call.arns, call.get("Namespace"))


def _get_statistics(call: Call[Arns]) -> Iterator[Need]:
    yield to_read(call.arns, read_metric(call.params), "cloudwatch:GetMetricStatistics")


def _get_data(call: Call[Arns]) -> Iterator[Need]:
    for index, query in enumerate(call.get("MetricDataQueries")):
        if stat := query.get("MetricStat"):
            where = f"MetricDataQueries[{index}].MetricStat.Metric."
            yield to_read(call.arns, read_metric(stat["Metric"], where))


def _team(cluster: str, _others: Sequence[str]) -> Iterator[Json]:
    inside = {CLUSTER: [f"arn:aws:ecs:*:*:cluster/{cluster}"]}
    balancing = ("targetgroup/", "loadbalancer/app/", "loadbalancer/net/")
    yield allow(READS, "arn:aws:ecs:*:*:*", arn_like=inside)
    yield allow(
        READS, *named_after(cluster, "sqs", [""]), *named_after(cluster, "elasticloadbalancing", balancing)
    )


NEEDS: Mapping[str, Needs[Arns]] = {
    "PutMetricData": _put,
    "GetMetricStatistics": _get_statistics,
    "GetMetricData": _get_data,
    "ListMetrics": by_action("cloudwatch"),
}

PERMISSIONS = Permissions(
    read=("cloudwatch:Describe*", "cloudwatch:Get*", "cloudwatch:List*"),
    shared=["cloudwatch:ListMetrics"],
    named={"cloudwatch:*": ["namespace/", "alarm:"]},
    team=_team,
)
