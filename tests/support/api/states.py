"""A cluster state made of given records."""

from cluster import keys
from cluster.codec import Record
from cluster.records import Cluster
from cluster.state import ClusterState
from journal.types import Revision


def state_of(records: dict[bytes, Record]) -> ClusterState:
    state = ClusterState()
    everything = {keys.cluster("c"): Cluster(cluster_name="c"), **records}
    state.load(
        [(key, record.pack(), Revision(n)) for n, (key, record) in enumerate(everything.items(), 1)],
        Revision(99),
    )
    return state
