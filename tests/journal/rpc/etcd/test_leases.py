"""etcd's leases that need more than the usual limits: long TTLs, 64-bit ids and many keys."""

import pytest

from journal.limits import FOLD_LEASE_KEYS_MAX
from journal.offers import MORE_KEYS, LeaseGrant, Offer, Put
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import attempt
from tests.journal.node.cluster import running, submit
from tests.journal.rpc.etcd.harness import on_a_node
from tests.support.journal.etcd import txn


@on_a_node
def test_more_keys_than_a_native_lease_holds_end_at_one_revision(node):
    etcd, count = node.etcd, FOLD_LEASE_KEYS_MAX + 200
    etcd(pb.LeaseGrantRequest(ID=-7, TTL=600))
    for first in range(0, count, 100):
        etcd(txn(success=[pb.PutRequest(key=b"%05d" % (first + more), lease=-7) for more in range(100)]))
    assert len(etcd(pb.LeaseTimeToLiveRequest(ID=-7, keys=True)).keys) == count
    assert node.offer(Put(b"native", b"", 2**64 - 7)).field == "FOLD_LEASE_KEYS_MAX"
    revision = etcd(pb.LeaseRevokeRequest(ID=-7)).header.revision
    assert len(etcd.items(revision=revision - 1)) == count
    assert etcd.items(revision=revision) == {}


@pytest.mark.parametrize(("size", "fit"), [(1, 5), (3_000, 2)])
@on_a_node
def test_a_lease_is_limited_by_the_number_and_the_length_of_its_keys(node, monkeypatch, size, fit):
    monkeypatch.setattr(attempt, "FOLD_LEASE_KEYS_MAX", 2)
    monkeypatch.setattr(attempt, "FOLD_LEASE_MORE_KEYS_MAX", 6)
    node.etcd(pb.LeaseGrantRequest(ID=7, TTL=600))
    for number in range(fit):
        node.etcd.put(b"%d" % number * size, lease=7)
    last = pb.PutRequest(key=b"z" * size, lease=7)
    assert "FOLD_LEASE_MORE_KEYS_MAX" in node.etcd.outcome(last)[1]
    node.etcd(pb.DeleteRangeRequest(key=b"0" * size))
    node.etcd(last)


@pytest.mark.parametrize(
    "grant", [LeaseGrant(5, 86_400_001), LeaseGrant(2**63, 60_000), LeaseGrant(1, MORE_KEYS)]
)
async def test_long_or_large_lease_is_granted_while_a_member_is_down(autojump_clock, grant):
    async with running(3) as cluster:
        await cluster.kill((await cluster.leader()).config.node)
        leader = await cluster.leader()
        assert await submit(leader, Offer((grant,))) == [leader.space.revision]
