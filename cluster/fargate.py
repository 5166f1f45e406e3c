"""The pool FARGATE: machines for a cluster that has none, which nobody has to ask for. PURE.

It has no record. Where a provider serves it, it exists in every cluster without other machines.
"""

from __future__ import annotations

from typing import Final

from cluster.providers import provider_of, providers_of
from cluster.records import ClusterStatus, InstanceStatus
from cluster.records.pools import (
    POOL_ATTRIBUTE,
    AutoScalingGroupProvider,
    CapacityProvider,
    ManagedScaling,
    Switch,
)
from cluster.state import At, ClusterState
from cluster.strategies import FARGATE
from journal.types import Revision

FARGATE_IDLE_S: Final = 60.0
"""How long a machine of the pool FARGATE stays empty before it goes."""
POOL: Final = CapacityProvider(
    name=FARGATE,
    idle_s=FARGATE_IDLE_S,
    auto_scaling_group_provider=AutoScalingGroupProvider(
        managed_scaling=ManagedScaling(status=Switch.ENABLED, instance_warmup_period=0),
        managed_termination_protection=Switch.ENABLED,
    ),
)


def other_machines(state: ClusterState, cluster: str) -> int:
    """Return how many of a cluster's instances are not in the pool FARGATE."""
    own = state.instances_with(cluster, POOL_ATTRIBUTE, FARGATE)
    return state.instance_count(cluster) - sum(it.status not in (None, InstanceStatus.INACTIVE) for it in own)


def could_use_pool(state: ClusterState, cluster: str) -> bool:
    at = state.cluster(cluster)
    return at is not None and at.record.status is ClusterStatus.ACTIVE and not other_machines(state, cluster)


def fargate_pool(state: ClusterState, cluster: str) -> At[CapacityProvider] | None:
    """Return the pool if the cluster has it. Its revision is 0, that of a record that does not exist."""
    return At(POOL, Revision(0)) if providers_of(state, FARGATE) and could_use_pool(state, cluster) else None


def way_to_machines(state: ClusterState, cluster: str) -> str:
    """Return what to do about a FARGATE task that waits in a cluster without machines; "" if nothing."""
    if state.instance_count(cluster) or provider_of(state, FARGATE):
        return ""
    if errors := [each.error for each in providers_of(state, FARGATE) if each.error]:
        return f"its provider fails: {errors[0]}"
    return (
        "unless the schedulers have a provider for FARGATE, give them one with `synod machine provider"
        f" FARGATE=PROGRAM`, or add a host with `synod join TOKEN --cluster-name {cluster} --pool FARGATE`"
        " (docs/pools.md)"
    )
