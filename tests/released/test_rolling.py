"""Nodes of the latest release and of this version are one cluster, so they are replaced one at a time."""

from contextlib import contextmanager, nullcontext

import pytest

from journal import sync
from journal.client import OfferRejected, at_least
from journal.offers import Adjust, LeaseGrant, Offer, Put
from journal.rpc.etcd.checks import REQUEST_BYTES_MAX
from journal.rpc.pb import etcd_pb2 as pb
from journal.space.sizes import RECORD_BYTES
from journal.types import NodeId
from journal.util.endpoints import host_port
from synod.local.state import HTTP_PORT_ABOVE
from tests.harness.sets import in_ci
from tests.released.conftest import READY_S
from tests.released.release import Release
from tests.support.journal.etcd import Client
from tests.support.metrics import families, fetch, value
from tests.support.mixed_cluster import Mixed
from tests.support.waiting import until
from tests.synod.cli.conftest import synod_alone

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


@contextmanager
def application_with_a_quota(cluster, folder):
    """The block upgrades the nodes. Before it, the release issues an application and stores its data, and
    this version's command sets its quota, as docs/guides/upgrading.md says."""
    issue = "ca", "issue", "app", "shop", "--prefix=shop/", f"--node-dir={cluster.node_folder(1)}"
    Release(cluster.source, folder)(*issue)
    target = "--dir", str(cluster.folder), "--json"
    with sync.connect(cluster.endpoints, identity=folder) as shop:
        lease = shop.credentials.identity.leases.start
        shop.offer(Offer((LeaseGrant(lease, 600_000), Put(b"shop/leased", b"", lease))))
        for key in (b"shop/a", b"shop/a", b"shop/a", b"shop/deleted"):
            shop.put(key, bytes(100_000))
        shop.delete(b"shop/deleted")
        shop.offer(Offer((Put(b"shop/n", b"\x80"), Adjust(b"shop/n", {"n": 1}))))
        size = sum(RECORD_BYTES + len(key) + len(it.value) for key, it in shop.scan(b"shop/", b"shop0").items)
        done = synod_alone("quota", "set", "app/shop", "--bytes=1", "--leases=none", "--tails=none", *target)
        assert done.code == 0, done
        yield

        def counted():
            rows = synod_alone("quota", "list", "--apps", *target).json["applications"]
            return [row for row in rows if not row["is_counting"]]

        [usage] = until(counted)
        assert usage["used"] == {"bytes": size, "leases": 1, "leased_keys": 1, "tails": 0}
        with pytest.raises(OfferRejected, match="quota of 1,048,576 stored bytes"):
            shop.put(b"shop/b", bytes(1_000_000))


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
        with (
            sync.connect(cluster.endpoints, **cluster.terms if tls == "require" else {}) as journal,
            application_with_a_quota(cluster, tmp_path / "shop") if tls == "require" else nullcontext(),
        ):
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
