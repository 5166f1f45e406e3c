"""Clusters: create, change, describe, list, delete."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster import keys, offers
from cluster.batch.jobs import all_jobs
from cluster.codec import RecordInvalid
from cluster.keys import NameInvalid, check_name
from cluster.kinds import Kind
from cluster.pools.fargate import other_machines
from cluster.pools.provisioning import waiting_tasks
from cluster.records import Cluster, ClusterStatus, ServiceStatus
from cluster.records.protections import Protection
from cluster.records.shares import quota_of
from cluster.state import At, ClusterState
from journal.offers import Offer, Put, prefix_range
from schedulers.pools.members import Census
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.tenants import CLUSTER
from synod.api.aws.errors import ApiError, translate
from synod.api.aws.parameters import Exemption, acts_on, unless
from synod.api.ecs import present
from synod.api.ecs.account import DEFAULTS, check_setting, effective
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import cluster_not_found, invalid
from synod.api.ecs.find import cluster_of, found_and_missing, tags_of
from synod.api.ecs.strategies import listing

DESCRIBED_MAX = 100
INSIGHTS = "containerInsights"
_SETTINGS = "settings capacityProviders defaultCapacityProviderStrategy"
_DEFAULTS = """serviceConnectDefaults.namespace
    capacityProviders defaultCapacityProviderStrategy(capacityProvider weight base)"""
_CHANGED_BY = {
    "UpdateCluster": ("settings", "configuration", "serviceConnectDefaults"),
    "PutClusterCapacityProviders": ("capacityProviders", "defaultCapacityProviderStrategy"),
    "TagResource": ("tags",),
}
_UNENFORCED: Mapping[str, Protection | Exemption] = {
    """configuration(executeCommandConfiguration.kmsKeyId
    managedStorageConfiguration(kmsKeyId fargateEphemeralStorageKmsKeyId))""": Protection.KMS,
    "configuration.executeCommandConfiguration.logging": unless(Protection.EXEC_LOGS, "NONE", "DEFAULT"),
}
_STORED = "settings configuration.executeCommandConfiguration.logConfiguration"
"""As on AWS, ``logConfiguration`` counts only if ``logging`` is OVERRIDE."""


async def _present(call: Call) -> Mapping[str, Any]:
    at = call.state.cluster(call.arns.read_cluster(call.get("cluster", call.get("clusterName"))))
    return at.record.to_map() if at and at.record.status is ClusterStatus.ACTIVE else {}


@acts_on(f"clusterName tags(key value) {_DEFAULTS}", stored=_STORED, unenforced=_UNENFORCED, present=_present)
async def create_cluster(call: Call) -> Mapping[str, Any]:
    """An ACTIVE cluster is returned as it is, unless Batch or an agent created it in passing."""
    name = call.get("clusterName", "default")
    with translate(NameInvalid, invalid):
        check_name(name, "cluster")
    wanted = _record(call, Cluster(cluster_name=name, created_at=call.now()))
    insights = effective(call, INSIGHTS)
    if not wanted.settings and insights != DEFAULTS[INSIGHTS]:
        wanted = Cluster.from_map({**wanted.to_map(), "settings": [{"name": INSIGHTS, "value": insights}]})

    def decide(state: ClusterState) -> Offer | None:
        at = state.cluster(name)
        if at is None or not _is_implicit(at.record):
            return creation(wanted, state)
        before = replace(at.record, for_batch=None)
        if may(call, "UpdateCluster", name):
            before = replace(before, settings=before.settings or wanted.settings)
        return _change(state, at, _record(_permitted_changes(call, name), before))

    await call.commit(decide)
    return _shown(call, name)


def _permitted_changes(call: Call, name: str) -> Call:
    """Return the call with only what its caller may change in an existing cluster, and warn of the rest."""
    params: dict[str, Any] = {}
    for operation, parameters in _CHANGED_BY.items():
        given = call.given(*parameters)
        if may(call, operation, name):
            params.update(given)
        else:
            why = f"is not applied: the cluster exists, and changing it needs ecs:{operation}"
            call.warnings.update(dict.fromkeys(given, why))
    return replace(call, params=params)


def may(call: Call, operation: str, name: str) -> bool:
    """Whether the caller is allowed an operation on a cluster, which its call would do in passing."""
    arn = call.arns.cluster(name)
    return call.who.may(Need(f"ecs:{operation}", arn, {CLUSTER: arn}))


def _is_implicit(record: Cluster) -> bool:
    is_of_agent = record == Cluster(cluster_name=record.cluster_name)
    return record.status is ClusterStatus.ACTIVE and (record.for_batch or is_of_agent)


def _change(state: ClusterState, at: At[Cluster], new: Cluster) -> Offer | None:
    if new == at.record:
        return None
    offer = offers.change_cluster(at.record, new, at.revision)
    return _with_providers(offer, listing(state, at.record, new))


def creation(wanted: Cluster, state: ClusterState) -> Offer | None:
    """Return the offer that creates a cluster, unless it is ACTIVE."""
    at = state.cluster(name := wanted.cluster_name)
    if at is None:
        offer = offers.create_cluster(name, wanted)
    elif at.record.status is ClusterStatus.ACTIVE:
        return None
    else:
        offer = offers.create_cluster(name, wanted, before=at.record, revision=at.revision)
    return _with_providers(offer, listing(state, Cluster(cluster_name=name), wanted))


def _with_providers(offer: Offer, others: list[Offer]) -> Offer:
    return offers.together(offer, *others, label=offer.label) if others else offer


@acts_on(
    f"cluster {_DEFAULTS}",
    stored=_STORED,
    unenforced=_UNENFORCED,
    present=_present,
    serves="UpdateCluster UpdateClusterSettings PutClusterCapacityProviders",
)
async def update_cluster(call: Call) -> Mapping[str, Any]:
    """Change settings, configuration and defaults; what is not given stays."""

    def decide(state: ClusterState) -> Offer | None:
        at = _require(call, cluster_of(call))
        return _change(state, at, _record(call, at.record))

    await call.commit(decide)
    return _shown(call, call.arns.read_cluster(call.get("cluster")))


@acts_on("clusters include")
async def describe_clusters(call: Call) -> Mapping[str, Any]:
    names = map(call.arns.read_cluster, call.limited("clusters", DESCRIBED_MAX, least=0) or ["default"])
    found, failures = found_and_missing((call.arns.cluster(it), call.state.cluster(it)) for it in names)
    return {"clusters": [present.cluster(call, at.record) for at in found], "failures": failures}


@acts_on("maxResults nextToken")
async def list_clusters(call: Call) -> Mapping[str, Any]:
    active = (name for name, record in call.state.clusters.items() if record.status is ClusterStatus.ACTIVE)
    names, more = call.paginate(active)
    return {"clusterArns": [call.arns.cluster(name) for name in names], **more}


@acts_on("cluster")
async def delete_cluster(call: Call) -> Mapping[str, Any]:
    """Make a cluster INACTIVE that has no instances, services or unfinished work. It stays describable."""
    name = call.arns.read_cluster(call.get("cluster"))

    def decide(state: ClusterState) -> Offer | None:
        at = _require(call, name)
        if at.record.status is ClusterStatus.INACTIVE:
            return None
        return offers.together(deletion(state, at, call.now()), _keeping_environments(state, name))

    await call.commit(decide)
    return _shown(call, name)


def _keeping_environments(state: ClusterState, name: str) -> Offer:
    """Return what restores the shares of compute environments, whose next job creates the cluster again.

    To refuse the deletion instead would impose an order that no configuration for AWS knows of.
    """
    puts: list[Put] = []
    for environment in (at.record for at in state.records(Kind.COMPUTE_ENVIRONMENT).values()):
        if environment.cluster == name and (share := state.shares(name).get(environment.share)):
            puts.append(Put(Kind.SHARE.key(name, environment.share), share.record.pack()))
            puts.append(Put(keys.quota(name, environment.share), quota_of(share.record.maximum, {}).pack()))
    return Offer(tuple(puts), ranges=(prefix_range(keys.within(name, Kind.SHARE)),), at=state.revision)


def deletion(state: ClusterState, at: At[Cluster], now: float) -> Offer:
    """Return the offer that deletes an ACTIVE cluster. Raises ``ApiError`` unless it is empty."""
    _require_empty(state, at.record.cluster_name)
    _require_no_data(Census(state, at.record.cluster_name, now))
    return offers.delete_cluster(at.record, at.revision, at=state.revision)


def _require_empty(state: ClusterState, name: str) -> None:
    if any(state.service_count(name, status) for status in (ServiceStatus.ACTIVE, ServiceStatus.DRAINING)):
        raise ApiError(
            "ClusterContainsServicesException", "The Cluster cannot be deleted while Services are active."
        )
    if other_machines(state, name):  # on AWS, Fargate's machines are no container instances
        raise ApiError(
            "ClusterContainsContainerInstancesException",
            "The Cluster cannot be deleted while Container Instances are active or draining.",
        )
    if any(not view.state.has_ended for view in all_jobs(state, name)):
        raise ApiError(
            "ClusterContainsTasksException", "The Cluster cannot be deleted while jobs are unfinished."
        )
    if state.counts(name).live or waiting_tasks(state, name):
        raise ApiError(
            "ClusterContainsTasksException", "The Cluster cannot be deleted while Tasks are active."
        )


def _require_no_data(census: Census) -> None:
    """A machine that holds data would keep running, in a cluster that is no longer listed."""
    for pool in census.pools.values():
        for member in pool.members:
            if member.machine and member.machine.is_wanted and census.keeps(member):
                raise ApiError(
                    "ClusterContainsContainerInstancesException",
                    f"The Cluster cannot be deleted while machine {member.name} may hold data:"
                    f" see `synod pool show {pool.name} --cluster-name {census.cluster}`.",
                )


def _record(call: Call, before: Cluster) -> Cluster:
    """Return a cluster's record with the call's changes. Raises ``ApiError``."""
    for setting in call.get("settings", []):
        if setting.get("name") != INSIGHTS:
            raise invalid("settings: a setting needs the name containerInsights.")
        check_setting(INSIGHTS, setting.get("value") or "")
    given = call.given(*_SETTINGS.split(), "configuration", "serviceConnectDefaults")
    with translate(RecordInvalid, invalid):
        record = Cluster.from_map(before.to_map() | given)
    return replace(record, tags=tags_of(call, record.tags))


def _require(call: Call, name: str) -> At[Cluster]:
    if (at := call.state.cluster(name)) is None:
        raise cluster_not_found()
    return at


def _shown(call: Call, name: str) -> Mapping[str, Any]:
    return {"cluster": present.cluster(call, _require(call, name).record, everything=True)}
