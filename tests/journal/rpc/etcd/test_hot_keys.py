"""Transactions that compare a constantly written key, on complete nodes in virtual time."""

from contextlib import asynccontextmanager

import msgpack
import pytest
import trio

from journal.intake.compares import DEFERRED_AT
from journal.offers import Reason
from journal.rpc.pb import etcd_pb2 as pb
from tests.harness.sets import long
from tests.journal.node.cluster import put
from tests.support.journal.etcd import txn
from tests.support.journal.etcd_on_trio import EtcdOnTrio
from tests.support.journal.forwarding import forwarded

pytestmark = pytest.mark.slow

EXISTS = pb.Compare(key=b"hot", target="VERSION", result="GREATER", version=0)
WRITE = pb.PutRequest(key=b"result", value=b"v")


@asynccontextmanager
async def hot_key(writes=10_000):
    async def write():
        for _ in range(writes):
            world.begin(put("etcd/hot", "same"), node=world.leader)
            await trio.sleep(0.001)

    async with forwarded() as world, trio.open_nursery() as nursery:
        nursery.start_soon(write)
        await trio.sleep(0.02)
        yield world, EtcdOnTrio(world.follower, nursery)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("compare", "holds"),
    [
        (EXISTS, True),
        (pb.Compare(key=b"hot", target="VALUE", value=b"same"), True),
        (pb.Compare(key=b"h", range_end=b"i", target="LEASE", lease=0), True),
        (pb.Compare(key=b"hot", target="CREATE", create_revision=0), False),
    ],
)
async def test_txn_on_a_constantly_written_key_commits_if_its_compare_result_is_stable(
    autojump_clock, compare, holds
):
    async with hot_key() as (world, etcd):
        response = await etcd.serve(txn([compare], [WRITE], [WRITE]))
        assert response.succeeded == holds and len(world.sent) <= 3
        assert world.follower.space.get(b"etcd/result").version == 1


async def test_contending_transactions_at_all_nodes_commit_once_each(autojump_clock):
    async with hot_key() as (world, _etcd), trio.open_nursery() as nursery:
        for node in world.cluster.nodes.values():
            etcd = EtcdOnTrio(node, world.cluster.nursery)
            for _ in range(10):
                nursery.start_soon(etcd.serve, txn([EXISTS], [WRITE, pb.PutRequest(key=b"hot")]))
    assert world.leader.space.get(b"etcd/result").version == 30


@pytest.mark.parametrize("limit", [limit if limit % 2 else long(limit) for limit in range(20, 50, 3)])
async def test_compare_that_turns_false_before_the_commit_is_reevaluated(autojump_clock, limit):
    below = pb.Compare(key=b"hot", target="VERSION", result="LESS", version=limit)
    branch = [pb.RangeRequest(key=b"hot"), WRITE]
    async with hot_key() as (_world, etcd):
        response = await etcd.serve(txn([below], branch, branch))
    assert response.succeeded == (response.responses[0].response_range.kvs[0].version < limit)


async def test_txn_on_a_hot_key_retries_until_writes_stop_if_the_leader_cannot_evaluate_compares(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr("journal.intake.admission.DEFERRED_AT", -1)
    async with hot_key(writes=100) as (world, etcd):
        assert (await etcd.serve(txn([EXISTS], [WRITE]))).succeeded and len(world.sent) > 3
        assert world.follower.space.get(b"etcd/result").version == 1


async def test_offer_that_asks_the_leader_to_evaluate_malformed_compares_is_rejected(autojump_clock):
    tests = [7, [], ["__class__", 3, 0, True], ["mod", 9, 0, True], ["mod", 1, b"", True], [[], [], [], []]]
    async with forwarded() as world:
        for packed in (b"", b"\xc1", b"\x91" * 2000, *map(msgpack.packb, tests)):
            offer = put("a", at=DEFERRED_AT, reads=(b"a" + packed,), ranges=((b"a", b"b"),))
            assert (await world.offer(offer))[0].reason is Reason.FUTURE
