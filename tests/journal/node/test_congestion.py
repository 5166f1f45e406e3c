"""Unthrottled bulk imports over 10 Mbit/s links, with whole nodes on virtual time."""

from collections import defaultdict
from contextlib import asynccontextmanager, suppress

import pytest
import trio

from journal.errors import JournalError, Overloaded
from journal.intake.fair_queue import (
    OVERTAKING_BYTES_MAX,
    SMALL_BYTES,
    WINDOW_BYTES_MIN,
    WINDOW_S,
    FairQueue,
    is_disk_bound_commit,
)
from journal.node.requests.forwarding import (
    EXPRESS_BYTES_MAX,
    LEADER_WAIT_S,
    PROBE,
    RESPONSE_TIMEOUT_S,
    ForwardReceiver,
)
from journal.offers import LeaseGrant, LeaseRevoke, Offer, pack_batch, pack_offer
from journal.paxos.messages import Accept, Forward, Forwarded, Learned, Prepare, message_bytes
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.peers.send_queue import SendQueue
from journal.security.policy import Caller
from tests.harness.sets import long
from tests.journal.node.cluster import put
from tests.support.journal.etcd_on_trio import EtcdOnTrio
from tests.support.journal.forwarding import forwarded
from tests.support.journal.timers import timers as timers

pytestmark = pytest.mark.slow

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
async def test_small_write_overtakes_imports_that_saturate_the_node(autojump_clock, where):
    async with thin_links() as world:
        node = getattr(world, where)
        for offer in (LARGE, put("medium", "v" * 10_000)):
            fill(world, node, offer)
            await trio.sleep(0.1)
        for sequence in (1, 2):
            with trio.fail_after(5):
                [verdict] = await world.offer(put("k", "v" * 20_000), client=b"c", first=sequence, node=node)
            assert isinstance(verdict, int)


@pytest.mark.parametrize("where", [long("leader"), "follower"])
async def test_small_etcd_write_overtakes_a_bulk_import_by_the_same_caller(autojump_clock, where):
    async with thin_links() as world, trio.open_nursery() as nursery:
        etcd = EtcdOnTrio(getattr(world, where), nursery)
        for _ in range(24):
            nursery.start_soon(etcd.serve, pb.PutRequest(key=b"large", value=bytes(500_000)))
        await trio.sleep(0.5)
        with trio.fail_after(5):
            await etcd.serve(pb.PutRequest(key=b"small"))
        assert world.leader.space.get(b"etcd/small").version == 1


@pytest.mark.parametrize("where", [long("leader"), "follower"])
async def test_clients_batches_keep_their_order_and_are_sent_once_on_slow_links(autojump_clock, where):
    async with thin_links() as world:
        offers = enumerate([LARGE, put("small")] * 12, 1)
        results = [
            world.begin(offer, client=b"c", first=n, node=getattr(world, where)) for n, offer in offers
        ]
        assert [await world.result(result) for result in results] == [[n] for n in range(1, 25)]
        assert sum(len(sent.message.argument) for sent in world.sent) < 13 * 500_000


@ANYWHERE
async def test_queued_batches_fail_when_their_node_is_partitioned(autojump_clock, where):
    async with thin_links() as world:
        node = getattr(world, where)
        results = [world.begin(LARGE, client=b"c", first=n, node=node) for n in range(1, 25)]
        world.cluster.isolate(node)
        await world.cluster.until(lambda: all(results), within_s=RESPONSE_TIMEOUT_S + LEADER_WAIT_S)
        assert all(isinstance(result, JournalError) for [result] in results)


async def test_follower_does_not_forward_a_retry_of_an_in_flight_batch(autojump_clock):
    async with thin_links() as world:
        results = []
        for acked, sequence in [(0, 300), (200, 300), (300, 300), (300, 301)]:
            batch = pack_batch(b"c", acked, 0, [pack_offer(sequence, LARGE)])
            world.follower.submit(batch, results.append, Caller(address=f"host:{acked}"), forward=True)
        await world.cluster.until(lambda: results == [[1], [1], [1], [2]])
        assert len(world.sent) == 2 and not world.follower.parts.forwarder


async def test_import_does_not_delay_the_retry_of_a_lost_small_write(autojump_clock):
    async with thin_links() as world:
        world.lose(Forward)
        fill(world, world.follower, LARGE)
        results = world.begin(put("k"), client=b"c")
        await trio.sleep(0.1)
        world.lose()
        assert await world.cluster.until(lambda: results, within_s=2.5) == [[1]]


async def through_a_send_queue(world, batches):
    """Offer (client, offer) pairs at the follower while its link stalls; return their revisions."""
    queue, post = SendQueue(1 << 25), world.cluster.network.post

    def hold(envelopes):
        post([each for each in envelopes if not (type(each.message) is Forward and queue.put(each.message))])

    world.cluster.network.post = hold
    results = [
        world.begin(offer, client=client, first=world.leader.space.revision + number)
        for number, (client, offer) in enumerate(batches, 1)
    ]
    await trio.sleep(0.1)
    world.cluster.network.post = post
    while queue:
        messages, part, parts = queue.take()
        if part == parts - 1:
            post([(world.follower.config.node, world.leader.config.node, each) for each in messages])
    await world.cluster.until(lambda: all(results), within_s=1)
    return [revision for [[revision]] in results]


async def test_forwarded_small_write_overtakes_only_other_clients_batches(autojump_clock):
    async with forwarded() as world:
        batches = [(b"a", LARGE), (b"a", put("k")), (b"b", put("k")), (b"b", put("k"))]
        assert await through_a_send_queue(world, batches) == [3, 4, 1, 2]
        assert await through_a_send_queue(world, [(b"b", LARGE), (b"a", put("k"))]) == [6, 5]


@pytest.mark.parametrize(
    ("ahead", "client", "size"), [(500_000, b"", 1), (500_000, b"b", 5000), (5000, b"b", 1)]
)
async def test_forwarded_write_gets_no_priority_if_it_is_large_has_no_client_id_or_the_link_is_free(
    autojump_clock, ahead, client, size
):
    async with forwarded() as world:
        world.begin(put("k", "v" * ahead), client=b"a")
        await world.offer(put("k", "v" * size), client=client)
        assert len({sent.message.start for sent in world.sent}) == 1


async def test_follower_ignores_a_forwarding_response_addressed_to_its_previous_process(autojump_clock):
    async with forwarded() as world:
        world.lose(Forward)
        results = world.begin(put("k"), client=b"c")
        [(follower, leader, sent)] = await world.cluster.until(lambda: world.sent)
        world.lose()
        stale = Forwarded(sent.ballot, sent.start ^ 4, sent.number, 0, b"", Overloaded("limit", 1, 1))
        world.cluster.network.post([(leader, follower, stale)])
        assert await world.result(results) == [1]


async def test_bytes_of_small_forwarded_writes_that_overtake_a_large_one_are_bounded(
    autojump_clock, monkeypatch
):
    def put_in_queue(queue, message, original=SendQueue.put):
        overtakers[message.number] = message.is_express
        return original(queue, message)

    overtakers = {}
    monkeypatch.setattr(SendQueue, "put", put_in_queue)
    async with forwarded() as world:
        for _ in range(2):
            batches = [(b"a", LARGE), *[(b"b", put("k", "v" * 4000))] * 20]
            _large, *small = await through_a_send_queue(world, batches)
            assert small == sorted(small)
            assert 0 < sum(map(overtakers.pop, list(overtakers))) <= EXPRESS_BYTES_MAX // 4000


async def test_follower_asks_the_leader_about_lost_forwarded_batches_with_exponential_backoff(autojump_clock):
    async with forwarded() as world:
        world.lose(Forward)
        results = [world.begin(put("k", "v" * 1_000_000), client=b"c", first=n) for n in (1, 2, 3)]
        await trio.sleep(9)
        assert sum(sent.message.number == PROBE for sent in world.sent) == 3 * 3  # after 2, 4 and 8 s
        world.lose()
        await world.cluster.until(lambda: results == [[[1]], [[2]], [[3]]])


async def test_lost_batch_is_resent_even_if_the_query_about_it_gets_no_response(autojump_clock, monkeypatch):
    def step_without_queries(receiver, sender, message, serve, step=ForwardReceiver.step):
        if message.number != PROBE:
            step(receiver, sender, message, serve)

    monkeypatch.setattr(ForwardReceiver, "step", step_without_queries)
    async with forwarded() as world:
        world.lose(Forward)
        results = world.begin(LARGE, client=b"c")
        await trio.sleep(0.1)
        world.lose()
        assert await world.result(results) == [1]
        assert [sent.message.number for sent in world.sent if type(sent.message) is Forward] == [1, PROBE, 2]


@pytest.mark.parametrize("lost", [Forward, Forwarded])
async def test_large_batch_is_resent_soon_if_a_message_was_lost(autojump_clock, lost):
    async with forwarded() as world:
        world.lose(lost)
        results = [world.begin(LARGE, client=b"c", first=n) for n in range(1, 5)]
        await trio.sleep(0.1)
        world.lose()
        await world.cluster.until(lambda: results == [[[n]] for n in range(1, 5)], within_s=2.5)


async def test_forwarded_batch_commits_after_message_loss_followed_by_a_slow_election(autojump_clock):
    async with forwarded() as world:
        world.lose(Forward)
        results = world.begin(LARGE, client=b"c")
        await trio.sleep(5)
        world.lose(Prepare)
        await world.cluster.kill(world.leader.config.node)
        await trio.sleep(2.2)
        world.lose()
        assert await world.result(results) == [1]


async def test_follower_refuses_a_batch_that_waited_too_long_to_be_forwarded(autojump_clock):
    async with thin_links() as world:
        world.lose(Forward)
        results = [world.begin(LARGE, client=b"c", first=n) for n in range(1, 25)]
        await world.cluster.until(lambda: results[-1], within_s=11)
        assert "forwarded_wait_s" in str(results[-1][0])


async def test_lease_grant_does_not_overtake_a_queued_expiry_of_the_same_id(autojump_clock):
    async with thin_links() as world:
        leader = world.leader
        await world.offer(Offer((LeaseGrant(7, 1_000),)))
        for _ in range(16):
            imported = world.begin(LARGE, node=leader)  # without a client id, like the leader's own offers
        await world.cluster.until(lambda: 7 in leader.parts.admission.revoking)
        await world.offer(Offer((LeaseRevoke(7),)), Offer((LeaseGrant(7, 60_000),)), client=b"c", node=leader)
        await world.cluster.until(lambda: imported and leader.parts.admission.idle)
        assert 7 in leader.space.leases


def test_fair_queue_alternates_clients_and_limits_the_small_batches_that_bypass_it():
    queue = FairQueue()
    queue.reserved_bytes = 0
    queue.note_bypass(b"c", WINDOW_BYTES_MIN)
    for batch in (b"a1", b"a2", b"b1"):
        queue.add(batch[:1], batch[:1], 1, batch)
    for _ in range(OVERTAKING_BYTES_MAX // SMALL_BYTES):
        assert not queue.must_wait(b"c", b"c", SMALL_BYTES)
        queue.note_bypass(b"c", SMALL_BYTES)
    assert queue.must_wait(b"c", b"c", 1) and queue.take() == []
    queue.unanswered_bytes = 0
    assert queue.take() == [b"a1", b"b1", b"a2"]


def test_fair_queue_gives_a_client_with_small_batches_as_many_bytes_as_one_with_large():
    queue = FairQueue()
    queue.reserved_bytes = 0
    for importer in (b"a", b"b", b"c") * 2:
        queue.add(importer, importer, WINDOW_BYTES_MIN, importer)
    assert queue.take() == [b"a"]
    for number in range(100):
        queue.add(b"small", b"small", 1000, number)
    queue.unanswered_bytes = 0
    assert queue.take() == [*range(100), b"b"]


def test_stream_of_new_clients_does_not_starve_a_larger_batch():
    queue, taken = FairQueue(), []
    queue.add(b"old", b"old", 2 * WINDOW_BYTES_MIN, "old")
    for number in range(5):
        queue.add(bytes([number]), bytes([number]), WINDOW_BYTES_MIN, "new")
        queue.unanswered_bytes = 0
        taken += queue.take()
    assert "old" in taken


def test_congestion_window_equals_recently_committed_bytes():
    queue = FairQueue()
    queue.note_bypass(b"c", 3 * WINDOW_BYTES_MIN)
    queue.note_commit(4 * WINDOW_BYTES_MIN, 0)
    assert not queue.must_wait(b"c", b"c", WINDOW_BYTES_MIN)
    queue.note_commit(1, WINDOW_S + 1)
    assert queue.must_wait(b"c", b"c", WINDOW_BYTES_MIN)


def test_commit_latency_is_attributed_to_the_disk_only_up_to_a_maximum_fsync_time():
    assert is_disk_bound_commit(2, sync_s=1) and not is_disk_bound_commit(3, sync_s=1.5)
