"""etcd's callers share a node's client ids, yet one's slow writes hold up no other's."""

import trio

from journal.offers import Delete, Offer, Put
from journal.rpc.pb import etcd_pb2 as pb
from tests.support.journal.etcd_on_trio import EtcdOnTrio
from tests.support.journal.forwarding import forwarded


async def test_put_overtakes_range_deletes_that_each_need_an_empty_pipeline(autojump_clock, monkeypatch):
    monkeypatch.setattr("journal.intake.rewrites.TOMBSTONES_MIN", 1)
    monkeypatch.setattr("journal.space.spans.SPAN_KEYS", 1)
    keys = [b"etcd/queue/%d" % number for number in range(20)]
    async with forwarded() as world, trio.open_nursery() as nursery:
        await world.offer(Offer(tuple(Put(key, b"") for key in keys)), Offer(tuple(map(Delete, keys))))
        await trio.sleep(1)
        etcd, before = EtcdOnTrio(world.leader, nursery), world.leader.space.revision
        trim = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"queue/", range_end=b"queue0"))
        done = pb.RequestOp(request_put=pb.PutRequest(key=b"done"))
        for _ in range(30):
            nursery.start_soon(etcd.serve, pb.TxnRequest(success=[trim, done]))
        await trio.sleep(0.0001)
        assert (await etcd.serve(pb.PutRequest(key=b"small"))).header.revision < before + 10
