"""Everything that a cluster state says, for comparing two."""

from cluster.state import ClusterState
from tests.support.cluster.anarchy import CLUSTER


def facts(state: ClusterState) -> object:
    return (
        state.clusters,
        state.instances(CLUSTER),
        state.tasks(CLUSTER),
        [state.claimed(CLUSTER, instance) for instance in "ab"],
        state.family("f"),
        state.invalid,
    )
