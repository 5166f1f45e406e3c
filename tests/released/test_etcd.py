"""Nodes of each release, without TLS, follow a leader of this version that serves etcd's API."""

from __future__ import annotations

import pytest

from journal import sync
from journal.client import at_least
from journal.errors import OfferInvalid
from journal.offers import LeaseRevoke, Offer, Put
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


def first_slot(cluster, node):
    host, port = host_port(cluster.endpoint(node))
    return value(families(fetch(f"{host}:{port + HTTP_PORT_ABOVE}", "/metrics")[1]), "synod_log_first_slot")


@pytest.mark.parametrize("release", in_ci(1, ["released", "second", "third"]))
def test_an_old_node_folds_the_largest_put_and_receives_it_in_a_snapshot(release, request, tmp_path):
    cluster = Mixed.create(tmp_path / "mixed", nodes=3, node_args=("--log-slots-retained", "1"))
    cluster.source, cluster.old = request.getfixturevalue(release).source(), {"node-2", "node-3"}
    largest = bytes(REQUEST_BYTES_MAX - 7)
    try:
        cluster.start()
        cluster.wait_ready(READY_S)
        with sync.connect(cluster.endpoints) as journal, Client(cluster.endpoints[0]) as etcd:
            journal.transfer_leadership(NodeId(1))
            for newer in (pb.LeaseGrantRequest(TTL=86_401), pb.LeaseGrantRequest(ID=-1, TTL=600)):
                assert "version 1.1 on every member" in etcd.outcome(newer)[1]
            for mutation in (Put(b"a", b"", 2**63), LeaseRevoke(2**63)):
                with pytest.raises(OfferInvalid, match=r"version 1\.1 on every member"):
                    journal.offer(Offer((mutation,)))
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
        for endpoint in cluster.endpoints[1:]:
            with sync.connect([endpoint]) as old:
                assert old.get(b"etcd/a", consistency=at_least(revision)).value == largest
    finally:
        cluster.kill_all()
