"""Imports that nobody paces, on links of 10 Mbit/s: whole nodes on virtual time."""

from collections import defaultdict
from contextlib import asynccontextmanager, suppress

import pytest
import trio

from journal.errors import JournalError, Overloaded
from journal.intake.fair_queue import OVERTAKING_BYTES_MAX, SMALL_BYTES, WINDOW_BYTES_MIN, WINDOW_S, FairQueue
from journal.paxos.messages import Accept, Forward, Learned, message_bytes
from journal.rpc.pb import etcd_pb2 as pb
from tests.journal.node.cluster import put
from tests.support.journal.etcd_on_trio import EtcdOnTrio
from tests.support.journal.forwarding import forwarded

LARGE = put("large", "v" * 500_000)
ANYWHERE = pytest.mark.parametrize("where", ["leader", "follower"])


@asynccontextmanager
async def thin_links():
    free_at = defaultdict(float)

    async def deliver(envelope, at):
        await trio.sleep_until(at)
        world.post([envelope])

    def delay(envelope):
        if not isinstance(envelope.message, Accept | Forward | Learned):
            return [envelope]
        link = envelope.sender, envelope.to
        free_at[link] = max(free_at[link], trio.current_time()) + message_bytes(envelope.message) / 1_250_000
        world.cluster.nursery.start_soon(deliver, envelope, free_at[link])
        return []

    async with forwarded() as world:
        world.change = delay
        yield world
        for number in list(world.cluster.nodes):
            await world.cluster.kill(number)


def fill(world, node, offer):
    with suppress(Overloaded):
        for number in range(10_000):
            world.begin(offer, client=b"importer %d" % (number % 20), first=1 + number // 20, node=node)


@ANYWHERE
async def test_a_small_write_passes_imports_that_fill_the_node(autojump_clock, where):
    async with thin_links() as world:
        node = getattr(world, where)
        for offer in (LARGE, put("medium", "v" * 10_000)):
            fill(world, node, offer)
            await trio.sleep(0.1)
        for sequence in (1, 2):
            with trio.fail_after(5):
                [verdict] = await world.offer(put("k", "v" * 20_000), client=b"c", first=sequence, node=node)
            assert isinstance(verdict, int)


@ANYWHERE
async def test_a_small_write_of_etcd_passes_an_import_under_the_same_certificate(autojump_clock, where):
    async with thin_links() as world, trio.open_nursery() as nursery:
        etcd = EtcdOnTrio(getattr(world, where), nursery)
        for _ in range(24):
            nursery.start_soon(etcd.serve, pb.PutRequest(key=b"large", value=bytes(500_000)))
        await trio.sleep(0.5)
        with trio.fail_after(5):
            await etcd.serve(pb.PutRequest(key=b"small"))
        assert world.leader.space.get(b"etcd/small").version == 1


@ANYWHERE
async def test_a_clients_batches_keep_their_order_and_travel_once(autojump_clock, where):
    async with thin_links() as world:
        offers = enumerate([LARGE, put("small")] * 12, 1)
        results = [
            world.begin(offer, client=b"c", first=n, node=getattr(world, where)) for n, offer in offers
        ]
        assert [await world.result(result) for result in results] == [[n] for n in range(1, 25)]
        assert len(world.sent) <= 24


@ANYWHERE
async def test_a_backlog_is_answered_when_its_node_is_cut_off(autojump_clock, where):
    async with thin_links() as world:
        node = getattr(world, where)
        results = [world.begin(LARGE, client=b"c", first=n, node=node) for n in range(1, 25)]
        world.cluster.isolate(node)
        await world.cluster.until(lambda: all(results), within_s=11)
        assert all(isinstance(result, JournalError) for [result] in results)


def test_clients_take_turns_and_small_batches_cannot_starve_them():
    queue = FairQueue()
    queue.let_pass(WINDOW_BYTES_MIN)
    for batch in (b"a1", b"a2", b"b1"):
        queue.add(batch[:1], 1, batch)
    for _ in range(OVERTAKING_BYTES_MAX // SMALL_BYTES):
        assert not queue.must_wait(b"c", SMALL_BYTES)
        queue.let_pass(SMALL_BYTES)
    assert queue.must_wait(b"c", 1) and queue.take() == []
    queue.unanswered_bytes = 0
    assert queue.take() == [b"a1", b"b1", b"a2"]


def test_the_window_is_what_was_committed_lately():
    queue = FairQueue()
    queue.let_pass(3 * WINDOW_BYTES_MIN)
    queue.note_commit(4 * WINDOW_BYTES_MIN, 0)
    assert not queue.must_wait(b"c", WINDOW_BYTES_MIN)
    queue.note_commit(1, WINDOW_S + 1)
    assert queue.must_wait(b"c", WINDOW_BYTES_MIN)
