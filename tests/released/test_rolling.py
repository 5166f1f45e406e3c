"""Nodes of the latest release and of this version are one cluster, so they are replaced one at a time."""

import pytest

from journal import sync
from journal.client import at_least
from journal.rpc.etcd.checks import REQUEST_BYTES_MAX
from journal.rpc.pb import etcd_pb2 as pb
from journal.types import NodeId
from journal.util.endpoints import host_port
from synod.local.state import HTTP_PORT_ABOVE
from tests.harness.sets import in_ci
from tests.released.conftest import READY_S
from tests.support.journal.etcd import Client
from tests.support.metrics import families, fetch, value
from tests.support.mixed_cluster import Mixed
from tests.support.waiting import until

pytestmark = pytest.mark.slow
SETTINGS = [("local", "builtin"), ("require", "grpcio"), ("off", "builtin"), ("off", "grpcio")]


def exchange_nodes(cluster, journal):
    padding, written = bytes(500_000), 0  # such an entry travels in parts
    for node in cluster.nodes:
        cluster.kill_node(node)
        cluster.old.remove(f"node-{node}")
        cluster.start_node(node)
        cluster.wait_ready(READY_S)
        for leader in cluster.nodes:
            journal.transfer_leadership(NodeId(leader))
            written += 1
            journal.put(b"exchanged", b"%d" % written + padding)
    record = journal.get(b"exchanged")
    assert (record.version, record.value.removesuffix(padding)) == (written, b"9")


def first_slot(cluster, node):
    host, port = host_port(cluster.endpoint(node))
    return value(families(fetch(f"{host}:{port + HTTP_PORT_ABOVE}", "/metrics")[1]), "synod_log_first_slot")


@pytest.mark.parametrize(("tls", "transport"), in_ci(2, SETTINGS))
def test_a_releases_nodes_are_replaced_one_after_the_other(tls, transport, latest_source, tmp_path):
    cluster = Mixed.create(tmp_path / "mixed", nodes=3, tls=tls)
    cluster.set_transport(transport)
    cluster.source = latest_source
    cluster.old = {f"node-{node}" for node in cluster.nodes}
    try:
        cluster.start_node(1)
        until(lambda: cluster.status()[0].said, "it has compiled the source for the others")
        cluster.start(agents=False)
        cluster.wait_ready(READY_S)
        with sync.connect(cluster.endpoints, **cluster.terms if tls == "require" else {}) as journal:
            exchange_nodes(cluster, journal)
    finally:
        cluster.kill_all()


@pytest.mark.long
@pytest.mark.parametrize("old", [{"node-1", "node-2"}, {"node-3"}], ids=["from-old", "to-old"])
def test_a_node_that_is_behind_gets_a_snapshot_from_the_other_version(old, latest_source, tmp_path):
    cluster = Mixed.create(tmp_path / "mixed", nodes=3, node_args=("--log-slots-retained", "1"))
    cluster.source, cluster.old = latest_source, old
    largest = bytes(REQUEST_BYTES_MAX - 7)
    try:
        cluster.start()
        cluster.wait_ready(READY_S)
        with sync.connect(cluster.endpoints) as journal, Client(cluster.endpoints[0]) as etcd:
            journal.transfer_leadership(NodeId(1))
            cluster.kill_node(3)
            behind = max(view.said.applied for view in cluster.status() if view.said)
            lease = etcd(pb.LeaseGrantRequest(TTL=600)).ID
            etcd.put(b"a", largest)
            revision = [etcd.put(b"b", lease=lease) for _ in range(5)][-1]
            journal.compact(revision)
            until(lambda: all(first_slot(cluster, node) > behind + 2 for node in (1, 2)))
            cluster.start_node(3)
            cluster.wait_ready(READY_S)
        assert "snapshot.fetching" in cluster.log("node-3").read_text()
        with sync.connect([cluster.endpoint(3)]) as late:
            assert late.get(b"etcd/a", consistency=at_least(revision)).value == largest
    finally:
        cluster.kill_all()
