"""Whole nodes with default timeouts and limits, in an idle journal and under faults that do not heal."""

from contextlib import asynccontextmanager, suppress
from math import inf
from unittest.mock import Mock

import pytest
import trio

from journal.errors import ChangeRefused, JournalError, NotLeader, Unavailable
from journal.node.requests.leader_calls import Kind
from journal.offers import LeaseGrant, Offer, pack_batch, pack_offer
from journal.paxos.changes import Remove
from journal.paxos.messages import Envelope, Forward, Heartbeat, Learned
from journal.rpc.etcd.members import Members
from journal.storage.memory import MemoryStorage
from synod.local.view import NodeView, what_is_missing
from synod.testing.sim.determinism import sleep
from tests.harness.sets import long
from tests.journal.node.cluster import Cluster, barrier, put, submit, until_members_are_proposed
from tests.journal.node.test_node import call
from tests.support.journal.timers import timers as timers


class Disk(MemoryStorage):
    sync_s = 0.0

    async def write(self, writes, *, sync):
        began = trio.current_time()
        while sync and trio.current_time() < began + self.sync_s:  # it may be changed
            await sleep(0.1)
        await super().write(writes, sync=sync)


def set_syncs(cluster, sync_s):
    for disk in cluster.storages.values():
        disk.sync_s = sync_s


async def lead(cluster, number):
    await trio.sleep(0.5)
    await call((await cluster.leader()).transfer_leadership, number)
    assert await cluster.leader() is cluster.nodes[number]
    await trio.sleep(0.5)


@asynccontextmanager
async def led_by_1(count=3):
    async with trio.open_nursery() as nursery:
        cluster = Cluster(nursery, count)
        cluster.storages = {number: Disk() for number in cluster.storages}
        try:
            with trio.fail_after(120):
                await cluster.start()
                await cluster.leader()
                await lead(cluster, 1)
                yield cluster, cluster.nodes[1]
        finally:
            set_syncs(cluster, 0)
        nursery.cancel_scope.cancel()


def submit_without_waiting(node, **options):
    results = []
    node.submit(pack_batch(b"", 0, 0, [pack_offer(1, put("k"))]), results.append, **options)
    return results


async def test_deposed_leaders_expiry_does_not_revoke_a_renewed_lease(autojump_clock):
    async with led_by_1() as (cluster, old):
        await submit(old, Offer((LeaseGrant(7, 5_000),)))
        await trio.sleep(4.6)
        cluster.isolate(old)
        submit_without_waiting(old)  # puts the expiry in the second unchosen slot, beyond a single no-op
        await cluster.until(lambda: old.slots_in_flight == 2)
        new = await cluster.leader(other_than=1)
        assert await call(new.keep_alive, 7) == 5_000
        cluster.network.cut.clear()
        await lead(cluster, 1)
        assert 7 in old.space.leases and old.space.get(b"k") is None


async def test_member_removal_proposed_by_a_deposed_leader_is_not_chosen_after_a_later_election(
    autojump_clock,
):
    async with led_by_1() as (cluster, old):
        old.change_members(Remove(3), lambda _result: None)
        await until_members_are_proposed(old)
        cluster.isolate(old)
        await barrier(await cluster.leader(other_than=1))
        cluster.network.cut.clear()
        await lead(cluster, 1)
        assert len(old.newest_members) == 3


async def test_leader_whose_disk_hangs_is_replaced_even_under_light_load(autojump_clock):
    async with led_by_1() as (cluster, old):
        cluster.storages[1].sync_s = inf
        await submit(old, put("k"))
        await submit(await cluster.leader(other_than=1), put("k"))
        assert "disk hangs" in old.parts.core.step_down_reason


async def test_leader_that_reaches_a_majority_but_cannot_commit_raises_an_alarm_and_is_replaced(
    autojump_clock,
):
    async with led_by_1(5) as (cluster, old):
        cluster.network.cut |= {(1, 4), (4, 1), (1, 5), (5, 1)}
        cluster.storages[2].sync_s = inf
        submit_without_waiting(old)
        await cluster.until(lambda: "cannot commit" in old.status().health, within_s=4)
        await submit(await cluster.leader(other_than=1), put("k"))
        assert "without a commit" in await cluster.until(lambda: old.parts.core.step_down_reason)


@pytest.mark.parametrize("sync_s", [6, inf])
async def test_leader_stays_and_confirms_reads_if_all_disks_are_equally_slow(autojump_clock, sync_s):
    async with led_by_1() as (cluster, leader):
        ballot = leader.ballot
        set_syncs(cluster, sync_s)
        for _ in range(8):
            submit_without_waiting(leader)
            await trio.sleep(2.5)
            await barrier(leader)
        assert leader.ballot == ballot


async def test_leader_survives_a_write_that_takes_several_slow_syncs(autojump_clock):
    async with led_by_1() as (cluster, leader):
        set_syncs(cluster, 1)
        await submit(leader, put("k"))
        await trio.sleep(3)
        cluster.storages[1].sync_s, ballot = 5, leader.ballot
        await submit(leader, put("k"))
        await trio.sleep(8)
        assert leader.ballot == ballot


async def test_leader_with_a_full_disk_that_reaches_only_one_follower_is_replaced(autojump_clock):
    async with led_by_1() as (cluster, old):
        cluster.network.cut |= {(1, 3), (3, 1)}
        await trio.sleep(2)
        cluster.storages[1].capacity_bytes = cluster.limits.disk_reserve_bytes
        with suppress(JournalError):
            await submit(old, put("k"))
        await submit(await cluster.leader(other_than=1), put("k"))


@pytest.mark.parametrize("sync_s", [long(1), 4])
async def test_election_succeeds_at_the_first_ballot_on_slow_disks(autojump_clock, sync_s):
    async with led_by_1() as (cluster, old):
        set_syncs(cluster, sync_s)
        await submit(old, put("k"))
        await cluster.kill(1)
        new = await cluster.leader()
        await submit(new, put("k"))
        assert new.ballot.round == old.ballot.round + 1


async def test_a_candidate_with_a_fast_disk_waits_for_a_slow_voter(autojump_clock):
    async with led_by_1() as (cluster, old):
        cluster.storages[3].sync_s = 2
        cluster.nodes[3].parts.core._start_pre_vote = lambda: None
        await submit(old, put("k"))
        await trio.sleep(5)
        await cluster.kill(1)
        assert (await cluster.leader()).ballot.round == old.ballot.round + 1


async def test_slow_leader_that_depends_on_a_repeatedly_hanging_disk_is_replaced(autojump_clock):
    async with led_by_1(5) as (cluster, old):
        cluster.network.cut |= {(1, 4), (4, 1), (1, 5), (5, 1)}
        cluster.storages[1].sync_s, cluster.storages[2].sync_s = 2.8, 9
        submit_without_waiting(old)
        await submit(await cluster.leader(other_than=1), put("k"))


async def write_with_slow_disks(cluster, slow, seconds):
    """Slow the disks of nodes ``slow``, and write through node 3, the only one that reaches all others.
    Return whether there was an election."""
    cluster.network.cut |= {link for a in (1, 2) for b in (4, 5) for link in ((a, b), (b, a))}
    ballot = cluster.nodes[3].ballot
    for number in slow:
        cluster.storages[number].sync_s = 2
    for _ in range(seconds):
        submit_without_waiting(cluster.nodes[3], forward=True)
        await trio.sleep(1)
    await trio.sleep(4)
    return cluster.nodes[3].ballot != ballot


async def test_leader_that_depends_on_slow_disks_is_replaced_without_flapping(autojump_clock):
    async with led_by_1(5) as (cluster, old):
        stalled = Heartbeat(old.ballot, 0, 0, stalled=True)  # a brief stall must change nothing
        cluster.network.post([Envelope(1, 3, stalled)])
        await trio.sleep(0.3)
        assert await write_with_slow_disks(cluster, (1, 2), 6)
        assert cluster.nodes[3].ballot.node in (4, 5)
        assert not await write_with_slow_disks(cluster, (4, 5), 6)


@pytest.mark.parametrize(("slow", "seconds"), [((1, 2), 1), ((1, 2, 3, 4, 5), 6)], ids=["once", "as all are"])
async def test_leader_is_not_replaced_if_disks_are_slow_only_briefly_or_on_all_nodes(
    autojump_clock, slow, seconds
):
    async with led_by_1(5) as (cluster, _leader):
        assert not await write_with_slow_disks(cluster, slow, seconds)


async def leave_3_far_behind(cluster):
    await cluster.kill(3)
    for _ in range(cluster.nodes[1].config.paxos.accept_ahead_slots_max + 1):
        await submit(cluster.nodes[1], put("k"))
    post = cluster.network.post
    cluster.network.post = lambda sent: post([one for one in sent if type(one.message) is not Learned])
    await cluster.start(3)
    await trio.sleep(1)


async def test_member_removal_is_refused_if_the_new_quorum_needs_a_node_that_lags_far(autojump_clock):
    async with led_by_1() as (cluster, leader):
        await leave_3_far_behind(cluster)
        with pytest.raises(ChangeRefused, match="node 3 lags"):
            await call(leader.change_members, Remove(2))


async def test_member_removal_succeeds_if_a_remaining_voters_disk_is_merely_slow(autojump_clock):
    async with led_by_1() as (cluster, leader):
        cluster.storages[2].sync_s = 2
        await submit(leader, put("k"))
        await call(leader.change_members, Remove(3))
        assert len(leader.newest_members) == 2


@pytest.mark.parametrize("elections", [long(0), 3])
async def test_new_leader_serves_reads_while_a_follower_in_its_quorum_still_lags_far_behind(
    autojump_clock, elections
):
    async with led_by_1() as (cluster, old):
        await leave_3_far_behind(cluster)
        for number in (2, 1) * elections:
            await lead(cluster, number)
        cluster.network.cut.add((2, 1))
        submit_without_waiting(old)
        await trio.sleep(0.1)
        await cluster.kill(1)
        assert await barrier(await cluster.leader()) == old.space.revision + 1


@pytest.mark.parametrize("syncs_s", [(1, 1, 1), (0, 2, 2), (0, 1.5, 0)])
async def test_leadership_transfer_succeeds_on_slow_disks(autojump_clock, syncs_s):
    async with led_by_1() as (cluster, old):
        for disk, sync_s in zip(cluster.storages.values(), syncs_s, strict=True):
            disk.sync_s = sync_s
        await submit(old, put("k"))
        submit_without_waiting(old)
        await lead(cluster, 2)


@pytest.mark.parametrize("count", [long(3), 5])
async def test_no_other_node_campaigns_while_the_successor_syncs_its_promise(autojump_clock, count):
    async with led_by_1(count) as (cluster, old):
        set_syncs(cluster, 2)
        await submit(old, put("k"))
        await trio.sleep(5)
        await lead(cluster, 2)


@pytest.mark.parametrize("hung", [(3,), (2, 3)])
async def test_hung_disk_is_logged_and_reported_in_the_nodes_health(autojump_clock, hung):
    def missing(number):
        status = cluster.nodes[number].status()
        return what_is_missing([NodeView(number, "", None, status.role, status, "")])

    async with led_by_1() as (cluster, leader):
        watched = 3 if hung == (3,) else 1
        log = cluster.nodes[watched]._logger = Mock()
        for number in hung:
            cluster.storages[number].sync_s = inf
        submit_without_waiting(leader)
        await trio.sleep(5)
        assert ("slow disk" if watched == 3 else "cannot commit") in missing(watched)
        etcd = Members(Mock(node=cluster.nodes[watched]))
        assert (await etcd.status(None, None)).errors == [cluster.nodes[watched].status().health]
        set_syncs(cluster, 0)
        await trio.sleep(1)
        assert not missing(1)
        assert [call.args[0] for call in log.method_calls] == ["node.stalled", "node.stall_ended"]


async def test_removal_and_transfer_do_not_rely_on_a_follower_whose_disk_hangs(autojump_clock):
    async with led_by_1() as (cluster, leader):
        cluster.storages[2].sync_s = inf
        await submit(leader, put("k"))
        await trio.sleep(4)
        with pytest.raises(ChangeRefused, match="disk of node 2 hangs"):
            await call(leader.change_members, Remove(3))
        with pytest.raises(Unavailable, match="disk of node 2 hangs"):
            await call(leader.transfer_leadership, 2)
        assert await call(leader.transfer_leadership, None) == 3


@pytest.mark.parametrize(("hung", "error"), [(2, ChangeRefused), (1, NotLeader)])
async def test_member_removal_fails_if_an_idle_remaining_voters_disk_hangs(autojump_clock, hung, error):
    async with led_by_1() as (cluster, leader):
        cluster.storages[hung].sync_s = inf
        await trio.sleep(10)
        with pytest.raises(error):
            await call(leader.change_members, Remove(3))
        assert len(leader.newest_members) == 3


@pytest.mark.parametrize("unreachable", [1, 2], ids=["from a follower", "from a hung disk"])
async def test_follower_learns_from_any_reachable_peer(autojump_clock, unreachable):
    async with led_by_1() as (cluster, leader):
        cluster.network.cut |= {(1, 3), (3, unreachable)}
        await submit(leader, put("missed"))
        await trio.sleep(0.3)
        cluster.storages[1].sync_s = inf
        submit_without_waiting(leader)
        cluster.network.cut.remove((1, 3))
        await cluster.until(lambda: cluster.nodes[3].space.get(b"missed"), within_s=2)


async def test_leader_serves_a_forwarded_offer_even_if_a_later_lease_renewal_arrives_first(autojump_clock):
    async with led_by_1() as (cluster, leader):
        await submit(leader, Offer((LeaseGrant(7, 60_000),)))
        post, delayed = cluster.network.post, []

        def delay_offers(envelopes):
            for envelope in envelopes:
                is_offer = isinstance(envelope.message, Forward) and envelope.message.kind == Kind.SUBMIT
                (delayed.extend if is_offer else post)([envelope])

        cluster.network.post = delay_offers
        results = submit_without_waiting(cluster.nodes[2], forward=True)
        await call(cluster.nodes[2].renew, 7)
        post(delayed)
        assert await cluster.until(lambda: results) == [[2]]


@pytest.mark.parametrize("pause_s", [0, 0.3])
async def test_large_offer_retried_while_in_flight_is_proposed_once(autojump_clock, pause_s):
    async with led_by_1() as (cluster, leader):
        set_syncs(cluster, 1)
        batch, results = pack_batch(b"client", 0, 0, [pack_offer(1, put("k", "v" * 300_000))]), []
        for _ in range(3):
            leader.submit(batch, results.append)
            if pause_s:
                await trio.sleep(pause_s)
        await cluster.until(lambda: results == [[1]] * 3)
        assert (leader.counters.offers_proposed, leader.parts.admission.waiting_bytes) == (1, 0)


@pytest.mark.parametrize("number", [long(1), 2])
async def test_slow_disks_do_not_make_congestion_control_throttle_large_writes(autojump_clock, number):
    async with led_by_1() as (cluster, leader):
        set_syncs(cluster, 1)
        await submit(leader, put("k"))
        batch, results = pack_batch(b"", 0, 0, [pack_offer(1, put("k", "v" * 500_000))]), []
        for _ in range(30):
            cluster.nodes[number].submit(batch, results.append, forward=True)
        await cluster.until(lambda: leader.space.revision == 31, within_s=4.5)


async def test_overdue_tick_runs_only_once_even_if_the_timer_is_not_rescheduled(autojump_clock):
    async with led_by_1() as (_cluster, leader):
        now = trio.current_time()
        leader._tick_at, leader._tick_late_at = now + leader.config.tick_interval_s, now
        leader._tick = tick = Mock(wraps=leader._tick)
        leader.wake()
        leader._turn()
        leader._turn()
        assert tick.call_count == 1
