"""Leases beyond the limits of version 1.0: their keys, and the members that would refuse them."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from journal.errors import InvalidRequest, OfferInvalid
from journal.limits import FOLD_LEASE_KEYS_MAX
from journal.offers import MORE_KEYS, LeaseGrant, LeaseRevoke, Offer, Put
from journal.paxos.changes import AddLearner, Promote
from journal.paxos.core import Paxos
from journal.paxos.messages import HeartbeatReply
from journal.rpc.etcd.errors import translated
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import attempt
from journal.storage.identity import claim, read_identity
from journal.storage.memory import MemoryStorage
from tests.journal.node.cluster import running, submit
from tests.journal.node.test_snapshots import SMALL, compact, load, trimmed
from tests.journal.rpc.etcd.harness import on_a_node
from tests.support.journal.etcd import txn
from tests.support.journal.forwarding import forwarded

NEWER = [LeaseGrant(5, 86_400_001), LeaseGrant(2**63, 60_000), LeaseGrant(1, MORE_KEYS)]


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


async def test_newer_leases_wait_for_all_members_but_not_again_after_a_failover(autojump_clock, monkeypatch):
    def hear(self, sender, reply):
        original(self, sender, replace(reply, knows_rewrites=sender != old))

    original, old = Paxos.on_heartbeat_reply, None
    monkeypatch.setattr(Paxos, "on_heartbeat_reply", hear)
    async with running(3) as cluster:
        leader = await cluster.leader()
        old = max(leader._core.peers_progress)
        await cluster.until(lambda: not leader._are_all_upgraded())
        for grant in NEWER:
            with pytest.raises(OfferInvalid) as refusal:
                await submit(leader, Offer((grant,)))
            assert "needs version 1.1 on every member" in translated(refusal.value).text
        assert await submit(leader, Offer((LeaseGrant(2**63 - 1, 86_400_000),))) == [leader.space.revision]
        old = None
        await cluster.until(leader._are_all_upgraded)
        assert await submit(leader, Offer((NEWER[0],))) == [leader.space.revision]
        await cluster.kill(leader.config.node)
        successor = await cluster.leader()
        assert await submit(successor, Offer((NEWER[1],))) == [successor.space.revision]
        old = leader.config.node
        await cluster.start(old)
        await trio.sleep(2)
        with pytest.raises(OfferInvalid, match=r"version 1\.1 on every member"):
            await submit(successor, Offer((LeaseGrant(6, 86_400_001),)))


@pytest.mark.parametrize(
    "grant", [LeaseGrant(5, 60_000), LeaseGrant(5, 86_400_001), LeaseGrant(2**63, 60_000)]
)
async def test_an_older_learner_is_promoted_unless_a_newer_lease_has_existed(autojump_clock, grant):
    def older(envelope):
        if envelope.sender == 4 and isinstance(envelope.message, HeartbeatReply):
            envelope = envelope._replace(message=replace(envelope.message, knows_rewrites=False))
        return [envelope]

    async with forwarded() as world:
        await world.offer(Offer((grant,)), Offer((LeaseRevoke(grant.lease),)))
        await world.call(world.leader.transfer_leadership, world.other.config.node)
        await trio.sleep(1)
        world.change = older
        await world.cluster.join(4)
        await world.call(world.follower.change_members, AddLearner(4, "node-4:7401"))
        await trio.sleep(2)
        result = await world.call(world.follower.change_members, Promote(4))
        if grant != LeaseGrant(5, 60_000):
            assert isinstance(result, InvalidRequest) and "node 4 has version 1.0 or earlier" in str(result)
            world.lose()  # upgrades it
            result = await world.call(world.follower.change_members, Promote(4))
        assert isinstance(result, int)


@pytest.mark.parametrize("grant", NEWER)
async def test_a_newer_lease_closes_the_directory_of_its_leader_too(autojump_clock, grant):
    async with running(3) as cluster:
        leader = await cluster.leader()
        await trio.sleep(1)
        await submit(leader, Offer((LeaseGrant(4, 60_000),)))
        assert not leader._newer.is_set
        await submit(leader, Offer((Put(b"plain", b""),)), Offer((grant,)))
        await trio.sleep(1)
        assert [node._newer.is_set for node in cluster.nodes.values()] == [True] * 3


@pytest.mark.parametrize("has_ended", [False, True])
async def test_a_directory_that_gets_a_newer_lease_in_a_snapshot_is_closed_to_older_versions(
    autojump_clock, has_ended
):
    async with running(3, SMALL) as cluster:
        leader = await cluster.leader()
        await trio.sleep(1)
        await submit(leader, Offer((NEWER[0],)))
        if has_ended:
            await submit(leader, Offer((LeaseRevoke(5),)))
        await compact(cluster, (await load(cluster, 60))[-1])
        await trimmed(cluster)
        storage = cluster.storages[4] = MemoryStorage()
        await claim(storage, "", cluster=cluster.name, node=4, create=True)
        await cluster.start(4)
        leader.change_members(AddLearner(4, "node-4:7401"), lambda _result: None)
        await cluster.until(lambda: cluster.nodes[4].counters.snapshots_installed)
        await trio.sleep(1)
        assert read_identity(storage, "").has_newer
