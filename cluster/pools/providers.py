"""Looks up providers, the programs that start and stop a pool's machines, in the cluster state. PURE."""

from cluster.kinds import Kind
from cluster.records.providers import Provider
from cluster.state import ClusterState


def providers_of(state: ClusterState, cluster: str, pool: str) -> list[Provider]:
    """Return one for each live scheduler that has a program for the pool, whether that works or not."""
    return [at.record for at in state.records(Kind.PROVIDER, pool).values() if at.record.serves(cluster)]


def provider_of(state: ClusterState, cluster: str, pool: str) -> Provider | None:
    """Return what the pool's new machines look like; None: nobody can start one now."""
    return next((each for each in providers_of(state, cluster, pool) if each.is_described), None)
