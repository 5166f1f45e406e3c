"""Finds the dependencies that block the deletion of a security group or a subnet."""

from collections.abc import Iterator, Mapping
from typing import Any

from cluster.kinds import Kind
from cluster.records import InstanceStatus, ServiceStatus
from cluster.records.vpcs import NetworkResource, Subnet
from cluster.state import ClusterState
from synod.api.auth.policy.charging import on_work
from synod.api.aws.errors import ApiError
from synod.api.core.calls import Call
from synod.api.ec2.changes import in_use
from synod.api.ecs.network import vpc_of


def check_unused(call: Call[Any], record: NetworkResource) -> list[bytes]:
    """Raise ``DependencyViolation``, or return the prefixes that the deletion must be conditional on.

    Tasks are not among those, or a busy cluster could never delete a group. One that starts during the
    deletion keeps the group, which then allows nothing.
    """
    state = call.state
    check_readable(state, record, Kind.BALANCER, Kind.SERVICE, Kind.COMPUTE_ENVIRONMENT)
    for name, at in state.balancers.items():
        if record.id in (at.record.subnets if isinstance(record, Subnet) else at.record.security_groups):
            raise in_use(record, f"load balancer {name}")
    for cluster in state.cluster_names():
        for team, user in _work(state, cluster, record):
            is_shown = call.who.may(on_work(call.arns, "ecs:DescribeTasks", cluster, team))
            raise in_use(record, f"{user} of cluster {cluster}" if is_shown else "a task or a service")
    return [
        Kind.BALANCER.key(),
        Kind.COMPUTE_ENVIRONMENT.key(),
        *map(Kind.SERVICE.key, state.cluster_names()),
    ]


def check_readable(state: ClusterState, record: NetworkResource, *kinds: Kind) -> None:
    if state.has_invalid(*kinds):
        raise ApiError(
            "DependencyViolation", f"An invalid record may refer to {record.id}; repair or delete it"
        )


def _work(state: ClusterState, cluster: str, record: NetworkResource) -> Iterator[tuple[str, str]]:
    """Yield the team and the name of each user."""
    for service in (view.service for view in state.services(cluster)):
        networks = (it.extra.get("networkConfiguration") for it in (service, *service.deployments))
        if service.status is ServiceStatus.ACTIVE and any(_names(it, record) for it in networks):
            yield service.team, f"service {service.service_name}"
    for environment in (at.record for at in state.records(Kind.COMPUTE_ENVIRONMENT).values()):
        if environment.cluster == cluster and _names(environment.network, record):
            yield environment.share, f"compute environment {environment.name}"
    for run in (at.record for at in state.queue(cluster).values()):
        if run.task and _names(run.task.network_configuration, record):
            yield run.team, "a waiting task"
    for instance in state.instances(cluster):
        for view in (
            state.live_tasks(cluster, instance.id) if instance.status is not InstanceStatus.INACTIVE else ()
        ):
            if _names(vpc_of(state, view), record):
                yield view.task.team, f"task {view.id}"


def _names(network: object, record: NetworkResource) -> bool:
    """Say whether a ``networkConfiguration`` has an id. It is stored unchecked, so it can have any form."""
    if not isinstance(network, Mapping):
        return False
    ids = network.get("subnets" if isinstance(record, Subnet) else "securityGroups")
    is_named = isinstance(ids, list | tuple) and record.id in ids
    return is_named or _names(network.get("awsvpcConfiguration"), record)
