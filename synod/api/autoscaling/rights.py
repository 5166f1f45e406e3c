"""Permissions for each call: its own action, and the ECS permissions for the same change made by hand.

So scaling a service needs UpdateService on it, and a listing shows the services that the caller may describe.
A policy also needs the permission to read its metrics: its activities show their values.
"""

from collections.abc import Iterator

from cluster.autoscaling.scaling import scaled
from synod.api.auth.policy.builtin import Permissions
from synod.api.auth.policy.needs import Need
from synod.api.autoscaling import lookup, tracking
from synod.api.autoscaling.lookup import Call
from synod.api.autoscaling.policies import TRACKING
from synod.api.cloudwatch.rights import to_read
from synod.api.ecs.rights import on_service

PREFIX = "application-autoscaling"


def needs(call: Call) -> Iterator[Need]:
    action = f"{PREFIX}:{call.operation}"
    if call.operation.startswith("Describe"):
        yield Need(action)
        return
    if call.get("ResourceARN"):
        target = lookup.tagged_by(call, call.state)
        service = (target.view.cluster, target.view.name) if target else None
    else:
        lookup.check_kind(call)
        service = lookup.service_of(call)
        target = scaled(call.state, *service)
    yield Need(action, lookup.target_arn(call.arns, target.scaling if target else None))
    if service:
        is_read = call.operation == "ListTagsForResource"
        yield on_service(call.arns, "DescribeServices" if is_read else "UpdateService", *service)
    if given := call.get(TRACKING):
        yield from (to_read(call.arns, metric) for metric in tracking.metrics_of(tracking.read(given)))


PERMISSIONS = Permissions(read=(f"{PREFIX}:Describe*", f"{PREFIX}:List*"), shared=[f"{PREFIX}:*"])
