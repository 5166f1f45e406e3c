"""Capacity providers: create, change, describe, delete. Each is a pool of machines (``cluster.pools``)."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.codec import RecordInvalid
from cluster.fit.strategies import ANY_MACHINE
from cluster.keys import Kind, NameInvalid, check_name
from cluster.offers.common import delete_if, put_if
from cluster.pools import POOLS_MAX, RESERVED_PREFIXES, listed_pools
from cluster.records.pools import AutoScalingGroupProvider, CapacityProvider
from cluster.state import At, ClusterState
from journal.offers import Offer
from synod.api.aws.errors import ApiError, shortened, translate
from synod.api.aws.parameters import acts_on
from synod.api.ecs import present
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import client, invalid, unsupported
from synod.api.ecs.find import cluster_of, found_and_missing, tags_of

DESCRIBED_MAX = 100
GROUP_CHARACTERS_MAX = 1_600
_GROUP = "autoScalingGroupProvider"
_SETTINGS = f"""name {_GROUP}(managedTerminationProtection managedDraining managedScaling(
    status targetCapacity minimumScalingStepSize maximumScalingStepSize instanceWarmupPeriod))"""
_OF_MANAGED_INSTANCES = "cluster managedInstancesProvider"


@acts_on(
    f"{_SETTINGS} tags(key value)", stored=f"{_GROUP}.autoScalingGroupArn", refused=_OF_MANAGED_INSTANCES
)
async def create_capacity_provider(call: Call) -> Mapping[str, Any]:
    """Create a pool, or find that it was created by the same call before."""
    name, tags = call.get("name"), tags_of(call)
    with translate(NameInvalid, invalid):
        check_name(name, "capacity provider")
    if name.lower().startswith(RESERVED_PREFIXES):
        raise invalid(f"The name of a capacity provider cannot begin with {', '.join(RESERVED_PREFIXES)}.")
    _refuse_managed_instances(call)
    if not 0 < len(call.get(_GROUP, {}).get("autoScalingGroupArn", "")) <= GROUP_CHARACTERS_MAX:
        raise invalid(f"{_GROUP}.autoScalingGroupArn must have 1 to {GROUP_CHARACTERS_MAX} characters.")
    wanted = _changed(call, CapacityProvider(name=name, tags=tags, created_at=call.now()))

    def decide(state: ClusterState) -> Offer | None:
        pools = state.records(Kind.POOL)
        if name not in pools:
            if len(pools) >= POOLS_MAX:
                raise ApiError("LimitExceededException", f"There are {POOLS_MAX} capacity providers.")
            return put_if(Kind.POOL.key(name), 0, wanted, f"create pool {name}")
        if replace(pools[name].record, created_at=wanted.created_at) != wanted:
            raise client("The specified capacity provider already exists. Update it to change its settings.")
        return None

    await call.commit(decide)
    return {"capacityProvider": _shown(call, wanted, with_tags=True)}


@acts_on(_SETTINGS, refused=_OF_MANAGED_INSTANCES)
async def update_capacity_provider(call: Call) -> Mapping[str, Any]:
    """Change how a pool scales; what is not given stays."""
    name = call.arns.read_provider(call.get("name"))
    _refuse_managed_instances(call)

    def decide(state: ClusterState) -> tuple[Offer | None, CapacityProvider]:
        at = require(state, name)
        new = _changed(call, at.record)
        return None if new == at.record else changing(at, new), new

    return {"capacityProvider": _shown(call, await call.change(decide), with_tags=True)}


@acts_on("capacityProvider", refused="cluster")
async def delete_capacity_provider(call: Call) -> Mapping[str, Any]:
    """Delete a pool that no cluster lists. It is gone at once."""
    name = call.arns.read_provider(call.get("capacityProvider"))
    _refuse_managed_instances(call)

    def decide(state: ClusterState) -> tuple[Offer, CapacityProvider]:
        at = require(state, name)
        if user := next((it for it in state.clusters if name in listed_pools(state, it)), None):
            how = "Remove it from the cluster with PutClusterCapacityProviders first."
            raise invalid(f"The capacity provider {name} is in use by cluster {user}. {how}")
        return delete_if(Kind.POOL.key(name), at.revision, f"delete pool {name}"), at.record

    shown = _shown(call, await call.change(decide), with_tags=True)
    return {"capacityProvider": {**shown, "status": "INACTIVE", "updateStatus": "DELETE_COMPLETE"}}


@acts_on("capacityProviders cluster include maxResults nextToken")
async def describe_capacity_providers(call: Call) -> Mapping[str, Any]:
    """Describe those that are named, or a page of all; with ``cluster``, only those that it lists."""
    known = {name: CapacityProvider(name=name) for name in ANY_MACHINE}
    known |= {name: at.record for name, at in call.state.records(Kind.POOL).items() if name not in known}
    if call.get("cluster") is not None:
        known = {name: known[name] for name in listed_pools(call.state, cluster_of(call)) if name in known}
    names = [call.arns.read_provider(it) for it in call.limited("capacityProviders", DESCRIBED_MAX, least=0)]
    names, more = (names, {}) if names else call.paginate(known)
    found, failures = found_and_missing((call.arns.provider(name), known.get(name)) for name in names)
    shown = [_shown(call, record, with_tags=call.includes("TAGS")) for record in found]
    return {"capacityProviders": shown, "failures": failures, **more}


def require(state: ClusterState, name: str) -> At[CapacityProvider]:
    """Return a pool's record. Raises ``ApiError``."""
    if name in ANY_MACHINE:
        raise invalid(f"The capacity provider {name} is built in: it cannot be changed or deleted.")
    if (at := state.records(Kind.POOL).get(name)) is None:
        raise client(f"The specified capacity provider does not exist: {shortened(name)}.")
    return at


def changing(at: At[CapacityProvider], new: CapacityProvider) -> Offer:
    return put_if(Kind.POOL.key(new.name), at.revision, new, f"change pool {new.name}")


def _changed(call: Call, before: CapacityProvider) -> CapacityProvider:
    given = {name: value for name, value in call.get(_GROUP, {}).items() if value is not None}
    scaling = {name: value for name, value in given.get("managedScaling", {}).items() if value is not None}
    fields = before.auto_scaling_group_provider.to_map() | given
    fields["managedScaling"] = before.scaling.to_map() | scaling
    with translate(RecordInvalid, invalid):
        return replace(before, auto_scaling_group_provider=AutoScalingGroupProvider.from_map(fields, _GROUP))


def _refuse_managed_instances(call: Call) -> None:
    for name in call.given(*_OF_MANAGED_INSTANCES.split()):
        raise unsupported(f"{name} is for ECS Managed Instances, which are not supported: use {_GROUP}.")


def _shown(call: Call, record: CapacityProvider, *, with_tags: bool) -> dict[str, Any]:
    is_built_in = record.name in ANY_MACHINE
    group = {"autoScalingGroupArn": record.name, **record.auto_scaling_group_provider.to_map()}
    return {
        "capacityProviderArn": call.arns.provider(record.name),
        "name": record.name,
        "status": "ACTIVE",
        "updateStatus": None if is_built_in else "UPDATE_COMPLETE",  # an update is one offer
        "type": record.name if is_built_in else "EC2_AUTOSCALING",
        _GROUP: None if is_built_in else group,
        "tags": present.tags(record.tags) if with_tags else [],
    }
