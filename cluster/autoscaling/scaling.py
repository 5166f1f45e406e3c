"""Finds and writes the scaling records of a service, for the API, the commands and the scheduler. PURE."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from cluster import keys
from cluster.alarms import alarms
from cluster.kinds import Kind
from cluster.offers.common import label_of, put_if
from cluster.records import ServiceStatus
from cluster.records.alarms import Alarm
from cluster.records.scaling import Policy, Scaling, ScalingStatus
from cluster.state import ClusterState, ServiceView
from journal.offers import Delete, Offer

_POLICY_ARN = re.compile(
    r"arn:[^:]*:autoscaling:[^:]*:[^:]*:scalingPolicy:([^:]*)"
    r":resource/ecs/service/([^/:]+)/([^/:]+):policyName/(.+)"
)


class Scaled(NamedTuple):
    """A service that scales."""

    view: ServiceView
    scaling: Scaling
    status: ScalingStatus


def scaled(state: ClusterState, cluster: str, service: str) -> Scaled | None:
    """Return how a service scales. None: it does not; records that a deleted one left behind do not count."""
    at, view = state.records(Kind.SCALING, cluster).get(service), state.service(cluster, service)
    if at is None or view is None or view.service.status is not ServiceStatus.ACTIVE:
        return None
    if at.record.service_created_at != view.service.created_at or not view.service.is_replica:
        return None
    status = state.records(Kind.SCALING_STATUS, cluster).get(service)
    is_its = status is not None and status.record.id == at.record.id
    return Scaled(view, at.record, status.record if status and is_its else ScalingStatus(id=at.record.id))


def all_scaled(state: ClusterState) -> Iterator[Scaled]:
    """Yield the services that scale, by cluster and name."""
    for cluster in state.clusters:
        yield from filter(None, (scaled(state, cluster, it) for it in state.records(Kind.SCALING, cluster)))


def new_scaling(view: ServiceView, minimum: int, maximum: int, now: float) -> Scaling:
    """Return the record of a service that begins to scale."""
    return Scaling(
        id=keys.uuid_of(f"{view.cluster}/{view.name} {now}"),
        service_created_at=view.service.created_at,
        minimum=minimum,
        maximum=maximum,
        bounded_at=now,
        created_at=now,
    )


def put_scaling(state: ClusterState, view: ServiceView, scaling: Scaling) -> Offer:
    """Write how a service scales, if that has not changed since ``state``.

    Raises ``RecordInvalid`` for a record that would be set aside.
    """
    Scaling.from_map(scaling.to_map())
    key, expected = expecting(state, Kind.SCALING, view.cluster, view.name)
    return put_if(key, expected, scaling, f"service {view.name}: scaling")


def delete_scaling(state: ClusterState, cluster: str, service: str) -> Offer:
    """Delete both records of a service, if how it scales has not changed since ``state``."""
    return Offer(
        tuple(Delete(kind.key(cluster, service)) for kind in (Kind.SCALING, Kind.SCALING_STATUS)),
        expect=(expecting(state, Kind.SCALING, cluster, service),),
        label=label_of(f"service {service}: no scaling"),
    )


def expecting(state: ClusterState, kind: Kind, cluster: str, service: str) -> tuple[bytes, int]:
    """Return the key of one of the two records, and the revision at which ``state`` has it (0: absent)."""
    at = state.records(kind, cluster).get(service)
    return kind.key(cluster, service), at.revision if at else 0


def policy_arn(region: str, account: str, of: Scaled, policy: str) -> str:
    resource = f"resource/ecs/service/{of.view.cluster}/{of.view.name}"
    target = f"arn:aws:autoscaling:{region}:{account}:scalingPolicy:{of.scaling.id}"
    return f"{target}:{resource}:policyName/{policy}"


def policy_in(arn: str) -> tuple[str, str, str] | None:
    """Return the cluster, the service and the name in a policy's ARN; None for any other text."""
    found = _POLICY_ARN.fullmatch(arn)
    return (found[2], found[3], found[4]) if found else None


def policy_at(of: Scaled, arn: str) -> Policy | None:
    """Return the policy of a service that an ARN names. One from an earlier target names none."""
    found = _POLICY_ARN.fullmatch(arn)
    if not found or found.groups()[:3] != (of.scaling.id, of.view.cluster, of.view.name):
        return None
    return next((policy for policy in of.scaling.policies if policy.name == found[4]), None)


def alarms_by_service(state: ClusterState) -> dict[tuple[str, str], list[Alarm]]:
    """Return the alarms that have a policy as an action, by cluster and service, in order of their names."""
    index: dict[tuple[str, str], list[Alarm]] = {}
    for alarm in sorted((view.alarm for view in alarms.every(state)), key=lambda alarm: alarm.name):
        for service in {policy[:2] for policy in map(policy_in, alarm.all_actions) if policy}:
            index.setdefault(service, []).append(alarm)
    return index
