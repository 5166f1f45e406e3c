"""The implicit pool FARGATE, which supplies machines to a cluster that has none, without any setup. PURE.

Where a provider serves it, it exists in every cluster without other machines. It has a record only once an
operator has changed its settings.

Another cluster's machines cannot be borrowed: an agent's identity and capacity belong to one cluster.
"""

from typing import Final

from cluster.fit.strategies import ANY_MACHINE, FARGATE, strategy_in
from cluster.kinds import Kind
from cluster.pools.providers import provider_of, providers_of
from cluster.records import ClusterStatus, InstanceStatus
from cluster.records.pools import (
    POOL_ATTRIBUTE,
    AutoScalingGroupProvider,
    CapacityProvider,
    ManagedScaling,
    Switch,
)
from cluster.state import At, ClusterState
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


def fargate_settings(state: ClusterState) -> At[CapacityProvider]:
    """Return the operator's, or the defaults at revision 0, that of a record that does not exist."""
    return state.records(Kind.POOL).get(FARGATE) or At(POOL, Revision(0))


def fargate_pool(state: ClusterState, cluster: str) -> At[CapacityProvider] | None:
    """Return the pool if the cluster has it."""
    has_it = providers_of(state, cluster, FARGATE) and could_use_pool(state, cluster)
    return fargate_settings(state) if has_it else None


def pool_to_grow(state: ClusterState, cluster: str, name: str) -> str:
    """Return the pool behind a capacity provider. Without the pool FARGATE, the default one stands in."""
    if name not in ANY_MACHINE:
        return name
    default = () if fargate_pool(state, cluster) else strategy_in(state, cluster, ()).in_order({})
    return next((it for it in default if it not in ANY_MACHINE), FARGATE)


def way_to_machines(state: ClusterState, cluster: str) -> str:
    """Return what to do about a FARGATE task that waits in a cluster without machines; "" if nothing."""
    if state.instance_count(cluster) or provider_of(state, cluster, FARGATE):
        return ""
    if errors := [each.error for each in providers_of(state, cluster, FARGATE) if each.error]:
        return f"its provider fails: {errors[0]}"
    return (
        "unless the schedulers have a provider for FARGATE, give them one with `synod machine provider"
        f" FARGATE=PROGRAM`, or add a host with `synod join TOKEN --cluster-name {cluster} --pool FARGATE`"
        " (docs/guides/pools.md)"
    )
