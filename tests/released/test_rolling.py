"""Nodes of a release and of this version are one cluster, so that one is exchanged after the other."""

from __future__ import annotations

from pathlib import Path

from journal import sync
from journal.types import NodeId
from tests.released.conftest import READY_S, Released, records
from tests.support.mixed_cluster import Mixed


def test_nodes_are_exchanged_one_after_the_other(released: Released, tmp_path: Path) -> None:
    """The cluster of the release takes offers all the time; each kind of node leads the other one."""
    cluster = Mixed.load(released.cluster(tmp_path / "mixed"))
    assert isinstance(cluster, Mixed)
    cluster.source, cluster.old = released.source(), {f"node-{node}" for node in cluster.nodes}
    try:
        cluster.start(agents=False)
        cluster.wait_ready(READY_S)
        written = 0
        with sync.connect(cluster.endpoints) as journal:
            for node in cluster.nodes:
                cluster.kill_node(node)
                cluster.old.remove(f"node-{node}")
                cluster.start_node(node)
                cluster.wait_ready(READY_S)
                for leader in cluster.nodes:
                    journal.transfer_leadership(NodeId(leader))
                    written += 1
                    journal.put(b"exchanged", b"%d" % written)
            record = journal.get(b"exchanged")
            assert record is not None
            assert (record.version, record.value) == (written, b"9")
            assert records(journal, released.said["scan"]["revision"]) == released.said["scan"]["records"]
    finally:
        cluster.kill_all()
