"""What one write of a sequential client costs the nodes, and what waits for the work that they put off."""

from collections import Counter

import pytest
import trio

from journal.commits import Interest
from journal.intake.pace import NOTICE_DELAY_S
from journal.limits import Limits
from journal.node.fold.folding import Folding
from journal.node.inbox import DEFERRED_REPLIES_MAX
from journal.node.loop import DEFERRED_BYTES_MAX, DEFERRED_SLOTS_MAX
from journal.offers import pack_batch, pack_offer
from journal.paxos.messages import Accepted, Envelope, Heartbeat
from synod.testing.sim.determinism import sleep
from tests.journal.node import cluster as harness
from tests.journal.node.cluster import LATENCY_S, barrier, put, running, submit

WRITES = 100


@pytest.fixture
def sent(monkeypatch):
    """Count the messages between nodes by type. Commit notices count as "notice"."""
    counts, post = Counter(), harness.Network.post

    def counted(self, envelopes):
        for _sender, _to, message in envelopes:
            counts[
                "notice" if type(message) is Heartbeat and not message.probe else type(message).__name__
            ] += 1
        post(self, envelopes)

    monkeypatch.setattr(harness.Network, "post", counted)
    return counts


async def leader_and_follower(cluster):
    leader = await cluster.leader()
    await cluster.converge()
    return leader, next(node for node in cluster.nodes.values() if node is not leader)


async def write_until_deferred(leader, follower):
    for _ in range(WRITES):
        await submit(leader, put("key"))
        if follower.is_fold_deferred:
            return
    pytest.fail("the follower folds each slot at once")


async def test_sequential_write_sends_each_follower_one_message_and_gets_one_back(sent, autojump_clock):
    async with running(3) as cluster:
        leader, _follower = await leader_and_follower(cluster)
        sent.clear()
        for _ in range(WRITES):
            await submit(leader, put("key"))
        assert sent["Accept"] == sent["Accepted"] == 2 * WRITES
        assert sent["notice"] <= 2


async def test_followers_learn_of_a_lone_write_at_once_and_of_the_last_in_a_row_after_the_delay(
    autojump_clock,
):
    async with running(3) as cluster:
        leader, follower = await leader_and_follower(cluster)
        for writes, delay_s in [(1, 0), (5, NOTICE_DELAY_S), (1, 0)] * 5:
            await trio.sleep(0.013)
            for _ in range(writes):
                await submit(leader, put("key"))
            await sleep(delay_s + 1.1 * LATENCY_S)
            assert follower.parts.core.chosen == leader.parts.core.chosen


async def test_forwarded_write_waits_neither_for_a_delayed_notice_nor_for_a_deferred_fold(autojump_clock):
    async with running(3) as cluster:
        _leader, follower = await leader_and_follower(cluster)
        await trio.sleep(1)
        for _ in range(20):
            began, answered = trio.current_time(), trio.Event()
            batch = pack_batch(b"", 0, follower.space.revision, [pack_offer(1, put("key"))])
            follower.submit(batch, lambda _verdicts, answered=answered: answered.set(), forward=True)
            await answered.wait()
            assert trio.current_time() - began == pytest.approx(4 * LATENCY_S)


async def test_late_vote_does_not_wake_the_leader_but_is_counted(monkeypatch, autojump_clock):
    async with running(3) as cluster:
        leader, slow = await leader_and_follower(cluster)
        late = []
        monkeypatch.setattr(slow._transport, "send", late.extend)
        await submit(leader, put("key"))
        await sleep(LATENCY_S)
        vote = next(envelope for envelope in late if type(envelope.message) is Accepted)
        with monkeypatch.context() as patch:
            patch.setattr(leader.parts.driver, "wake", lambda: pytest.fail("the leader was woken"))
            leader._inbox.deliver(vote)
        await cluster.until(lambda: slow.config.node in leader.parts.core.stored_since(leader.space.applied))


async def test_follower_without_readers_folds_sequential_writes_together_and_the_last_within_a_tick(
    monkeypatch, autojump_clock
):
    async with running(3) as cluster:
        leader, follower = await leader_and_follower(cluster)
        folds, fold = Counter(), Folding.fold
        monkeypatch.setattr(Folding, "fold", lambda self, now: (folds.update([self]), fold(self, now))[1])
        for _ in range(WRITES):
            await submit(leader, put("key"))
        assert folds[follower.parts.folding] < WRITES / 4
        await sleep(NOTICE_DELAY_S + 2 * LATENCY_S + follower.config.tick_interval_s + 0.002)
        assert follower.space.chain == leader.space.chain


@pytest.mark.parametrize("value_bytes", [1, DEFERRED_BYTES_MAX // 4])
async def test_follower_defers_a_bounded_number_of_slots_and_bytes(value_bytes, autojump_clock):
    async with running(3, tick_interval_s=0.2) as cluster:
        leader, follower = await leader_and_follower(cluster)
        for _ in range(WRITES):
            await submit(leader, put("key", "v" * value_bytes))
            assert len(follower.parts.folding) < min(DEFERRED_SLOTS_MAX, DEFERRED_BYTES_MAX / value_bytes)


async def test_local_read_at_a_follower_sees_every_write_that_it_knows_to_be_chosen(autojump_clock):
    async with running(3) as cluster:
        leader, follower = await leader_and_follower(cluster)
        await write_until_deferred(leader, follower)
        began, chosen = trio.current_time(), follower.parts.core.chosen
        await barrier(follower, linearizable=False)
        assert (follower.space.applied, trio.current_time()) == (chosen, began)


@pytest.mark.parametrize("reader", ["tail", "watch"])
async def test_follower_with_a_reader_of_its_commits_folds_every_slot_at_once(reader, autojump_clock):
    async with running(3) as cluster:
        leader, follower = await leader_and_follower(cluster)
        if reader == "tail":
            follower.tails.open += 1
        else:
            follower.tails.watch(Interest(), lambda: None, follower.space.revision)
        for _ in range(20):
            await submit(leader, put("key"))
            assert follower.space.applied == follower.parts.core.chosen


async def test_deferred_slots_are_no_lag(autojump_clock):
    """Lag raises an alarm, and keeps a node that rejoins from asking to vote."""
    async with running(3, Limits(window_slots_max=4), tick_interval_s=0.2) as cluster:
        leader, follower = await leader_and_follower(cluster)
        while len(follower.parts.folding) <= 4:
            await write_until_deferred(leader, follower)
        assert (follower.status().lag, follower.alarms()) == (0, ())


async def test_only_the_leader_reports_the_lag_of_peers(autojump_clock):
    async with running(3) as cluster:
        former = await cluster.leader()
        await submit(former, put("key"))
        await cluster.converge()
        await cluster.kill(former.config.node)
        leader = await cluster.leader()
        for _ in range(20):
            await submit(leader, put("key"))
        await cluster.start(former.config.node)
        await cluster.converge()
        for node in cluster.nodes.values():
            assert node is leader or [peer.lag for peer in node.status().peers] == [0, 0]
        await trio.sleep(1)
        await cluster.kill(former.config.node)
        await submit(leader, put("key"))
        assert {peer.node: peer.lag for peer in leader.status().peers}[former.config.node] == 1


async def test_stopping_follower_folds_what_it_has_deferred(autojump_clock):
    async with running(3) as cluster:
        leader, follower = await leader_and_follower(cluster)
        await write_until_deferred(leader, follower)
        follower.stop()
        await sleep(LATENCY_S / 2)
        assert follower.space.applied == follower.parts.core.chosen


async def test_deferred_fold_ends_with_the_next_tick(autojump_clock):
    async with running(3, tick_interval_s=0.2) as cluster:
        leader, follower = await leader_and_follower(cluster)
        await write_until_deferred(leader, follower)
        chosen = follower.parts.core.chosen
        follower._on_timer()
        await sleep(LATENCY_S / 2)
        assert follower.space.applied >= chosen


async def test_fold_that_takes_several_iterations_is_not_deferred_again(autojump_clock):
    async with running(3, tick_interval_s=0.2) as cluster:
        leader, follower = await leader_and_follower(cluster)
        while len(follower.parts.folding) < 3:
            await write_until_deferred(leader, follower)
        follower.parts.folding.work_max, chosen = 1, follower.parts.core.chosen
        await barrier(follower, linearizable=False)
        await sleep(LATENCY_S / 2)
        assert follower.space.applied >= chosen


async def test_forwarded_call_that_commits_nothing_costs_no_notice(sent, autojump_clock):
    async with running(3) as cluster:
        _leader, follower = await leader_and_follower(cluster)
        await trio.sleep(1)
        sent.clear()
        follower.lease_left(1, lambda _error: None)
        await cluster.until(lambda: sent["Forwarded"])
        assert not sent["notice"]


async def test_leader_keeps_a_bounded_number_of_late_votes(autojump_clock):
    async with running(3) as cluster:
        leader, follower = await leader_and_follower(cluster)
        await submit(leader, put("key"))
        vote = Accepted(leader.ballot, (leader.space.applied,))
        for _ in range(DEFERRED_REPLIES_MAX + 1):
            leader._inbox.deliver(Envelope(follower.config.node, leader.config.node, vote))
        assert len(leader._inbox._deferred_replies) == DEFERRED_REPLIES_MAX
