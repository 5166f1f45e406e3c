"""View of a pool within one cluster: its record, status, machines and instances. PURE."""

from collections.abc import Mapping

from cluster.fit.strategies import FARGATE
from cluster.kinds import Kind
from cluster.pools.fargate import fargate_pool
from cluster.records import ClusterStatus, InstanceStatus
from cluster.records.pools import POOL_ATTRIBUTE, CapacityProvider, Machine, MachineState, PoolStatus
from cluster.state import At, ClusterState, InstanceView
from journal.util.lazy import dataclass

POOLS_MAX = 1_000
RESERVED_PREFIXES = ("aws", "ecs", "fargate")
"""Of names, as in ECS."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolView:
    cluster: str
    name: str
    desired: At[CapacityProvider] | None
    """None: the pool was deleted, or the cluster does not list it. Its machines go once they are empty."""
    observed: At[PoolStatus] | None
    machines: Mapping[str, At[Machine]]
    """Those that the scheduler asked for, ended ones too, by name."""
    instances: tuple[InstanceView, ...]
    """Those that have the pool's attribute and are not deregistered, whoever started them."""

    @property
    def status(self) -> PoolStatus:
        return self.observed.record if self.observed else PoolStatus()

    def in_state(self, *states: MachineState) -> list[Machine]:
        return [at.record for at in self.machines.values() if at.record.state in states]


def pool_view(state: ClusterState, cluster: str, name: str) -> PoolView:
    """Return a pool, whether or not it exists."""
    instances = state.instances_with(cluster, POOL_ATTRIBUTE, name)
    desired = state.records(Kind.POOL).get(name) if name in listed_pools(state, cluster) else None
    return PoolView(
        cluster=cluster,
        name=name,
        desired=fargate_pool(state, cluster) if name == FARGATE else desired,
        observed=state.records(Kind.POOL_STATUS, cluster).get(name),
        machines=state.records(Kind.MACHINE, cluster, name),
        instances=tuple(view for view in instances if view.status is not InstanceStatus.INACTIVE),
    )


def listed_pools(state: ClusterState, cluster: str) -> tuple[str, ...]:
    """Return the capacity providers of a cluster, unless it was deleted."""
    at = state.cluster(cluster)
    return at.record.capacity_providers if at and at.record.status is ClusterStatus.ACTIVE else ()


def pool_names(state: ClusterState, cluster: str) -> list[str]:
    """Return the pools that a cluster uses or still has machines of, in order.

    A machine is written together with its pool's status, which outlives it.
    """
    in_use = (
        name for name in listed_pools(state, cluster) if name != FARGATE and name in state.records(Kind.POOL)
    )
    implicit = [FARGATE] if fargate_pool(state, cluster) else []
    return sorted({*in_use, *implicit, *state.records(Kind.POOL_STATUS, cluster)})
