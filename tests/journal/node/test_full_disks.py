"""A minority of full disks is tolerated like a minority of dead nodes: the policy, and whole nodes."""

from contextlib import suppress
from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio

from journal.client import LOCAL, connect
from journal.connection_local import LocalConnection, LocalConnector
from journal.errors import ChangeRefused, JournalError, Overloaded, SpaceFull, Unavailable
from journal.limits import Limits
from journal.model.retention import KEY, Retention
from journal.model.workload import Workload
from journal.node import Node
from journal.node.disk import resting
from journal.node.disk.full_disks import Plan, compaction, plan, snapshot_makes_room
from journal.offers import Delete, DeleteRange, Offer, Put
from journal.paxos.changes import AddLearner, MemberChange, Promote, Remove
from journal.paxos.config import PeerProgress
from journal.paxos.messages import Heartbeat, HeartbeatReply
from journal.rpc.peers.codec import pack_message, unpack_message
from journal.types import Ballot, NodeId, Revision, Slot
from tests.journal.node.cluster import ByEndpoint, Cluster, barrier, endpoint_of, put, running, submit
from tests.journal.node.test_disk import RESERVE, fill, hold_back, set_free_bytes, storage_of
from tests.support.journal.timers import timers as timers

SMALL = Limits(disk_reserve_bytes=RESERVE, window_slots_max=4)
TRIMMING = replace(SMALL, log_slots_retained=1, snapshot_idle_s=2.0)
PLENTY = 1 << 30

HAS_SPACE = PeerProgress(Slot(1_000), 0.0)
FULL = HAS_SPACE._replace(full=True)
BEHIND = HAS_SPACE._replace(chosen=Slot(500))
UNHEARD = HAS_SPACE._replace(chosen=Slot(0))
NOT_STORING = FULL._replace(chosen=Slot(500), rests=True)
NOT_STORING_LONGER = NOT_STORING._replace(chosen=Slot(100))


@pytest.mark.parametrize(
    ("voters", "members", "expected"),
    [
        (1, [FULL], Plan(1)),
        (2, [HAS_SPACE, FULL], Plan(2)),
        (3, [HAS_SPACE, HAS_SPACE, FULL], Plan(None, (3,))),
        (3, [HAS_SPACE, UNHEARD, NOT_STORING], Plan(None, (3,))),
        (3, [FULL, HAS_SPACE, HAS_SPACE], Plan(1, hands_over=True, is_temporary=True)),
        (3, [FULL, FULL, HAS_SPACE], Plan(1)),
        (3, [HAS_SPACE, None, FULL], Plan(3)),
        (3, [HAS_SPACE, None, NOT_STORING], Plan(3)),
        (3, [HAS_SPACE, FULL, NOT_STORING], Plan(2, (3,))),
        (3, [HAS_SPACE, BEHIND, FULL], Plan(3, is_temporary=True)),
        (3, [HAS_SPACE, BEHIND, NOT_STORING], Plan(None, (3,))),
        (3, [HAS_SPACE, NOT_STORING, NOT_STORING_LONGER], Plan(2, (3,))),
        (3, [HAS_SPACE, HAS_SPACE, HAS_SPACE, FULL], Plan(None, (4,))),
        (3, [HAS_SPACE, FULL, FULL, HAS_SPACE], Plan(2)),
        (5, [HAS_SPACE, HAS_SPACE, HAS_SPACE, FULL, NOT_STORING], Plan(None, (4, 5))),
        (5, [HAS_SPACE, HAS_SPACE, None, NOT_STORING_LONGER, NOT_STORING], Plan(4, (4,))),
    ],
)
def test_leader_continues_without_full_nodes_if_a_quorum_has_space_and_otherwise_refuses_offers(
    voters: int, members: list[PeerProgress | None], expected: Plan
) -> None:
    alive = {NodeId(number): peer for number, peer in enumerate(members, 1) if peer is not None}
    assert plan(NodeId(1), alive, frozenset(map(NodeId, range(1, voters + 1))), 128) == expected


@pytest.mark.parametrize(
    ("snapshot", "size", "expected"), [(20, 500, True), (35, 500, False), (20, 100, False), (0, 500, False)]
)
def test_full_node_fetches_a_snapshot_only_if_it_fits_and_frees_enough_space(
    snapshot: int, size: int, expected: bool
) -> None:
    assert snapshot_makes_room(snapshot, free_bytes=45, size_bytes=size, reserve_bytes=100) == expected


LOW = HAS_SPACE._replace(compact_to=90, for_room=90)
FULL_WITH_HISTORY = FULL._replace(compact_to=90, for_room=90)


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        ([HAS_SPACE, HAS_SPACE, LOW], 0),
        ([HAS_SPACE, HAS_SPACE, FULL_WITH_HISTORY], 0),
        ([FULL_WITH_HISTORY, HAS_SPACE, HAS_SPACE], 0),
        ([HAS_SPACE, HAS_SPACE, LOW, LOW], 0),
        ([HAS_SPACE, LOW._replace(compact_to=5, for_room=5), LOW], 0),
        ([HAS_SPACE, HAS_SPACE, LOW._replace(for_room=60)], 30),
        ([HAS_SPACE, LOW, LOW], 90),
        ([HAS_SPACE, LOW], 90),
        ([HAS_SPACE, LOW, NOT_STORING], 90),
        ([HAS_SPACE, BEHIND, FULL_WITH_HISTORY], 90),
    ],
)
def test_leader_compacts_only_if_history_exceeds_its_size_limit_or_no_quorum_has_free_space(
    members: list[PeerProgress], expected: int
) -> None:
    alive = {NodeId(number): peer for number, peer in enumerate(members, 1)}
    voters = frozenset(map(NodeId, (1, 2, 3)))
    assert compaction(alive, voters, 5, plan(NodeId(1), alive, voters, 128)) == expected


def test_full_disk_fields_round_trip_on_the_wire() -> None:
    ballot = Ballot(1, NodeId(1))
    for message in (
        Heartbeat(ballot, Slot(1), 1, (), (NodeId(2),), 5_000),
        HeartbeatReply(ballot, 1, Slot(1), True),
        HeartbeatReply(ballot, 1, Slot(1), True, rests=True, compact_to=9, for_room=4),
    ):
        assert unpack_message(pack_message(message), NodeId(1), NodeId(2)).message == message


def followers(cluster: Cluster, leader: Node) -> list[int]:
    return [number for number in cluster.nodes if number != leader.config.node]


async def rest(cluster: Cluster, number: int, *, free: int = RESERVE // 3) -> Node:
    """Fill the disk of node ``number``, and wait until it stops storing entries."""
    node = cluster.nodes[number]
    set_free_bytes(storage_of(cluster, number), free)
    await cluster.until(lambda: node.parts.core.disk_state.rests)
    await trio.sleep(0.5)
    return node


async def write(leader: Node, count: int, size: int = 10) -> None:
    for index in range(count):
        await submit(leader, put(f"bulk {index}", "v" * size))
        await trio.sleep(0.05)


async def change(cluster: Cluster, leader: Node, wanted: MemberChange) -> Revision | JournalError:
    results: list[Revision | JournalError] = []
    leader.change_members(wanted, results.append)
    await cluster.until(lambda: results)
    return results[0]


@pytest.mark.parametrize("by_snapshot", [False, True])
async def test_cluster_continues_without_a_full_node_which_catches_up_later(
    autojump_clock: object, by_snapshot: bool
) -> None:
    async with running(3, TRIMMING) as cluster:
        leader = await fill(cluster)
        number = followers(cluster, leader)[0]
        node, storage = cluster.nodes[number], storage_of(cluster, number)
        set_free_bytes(storage, RESERVE - 1)
        await cluster.until(lambda: f"node {number} full: the others go on" in leader.status().health)
        await trio.sleep(5)
        assert ("disk_full", "disk full: fault tolerance is reduced", False) in node.status().alarms
        assert [(alarm.name, alarm.is_about_peer) for alarm in leader.alarms()] == [("disk_full", True)]
        await write(leader, 30, 8_000)
        assert node.parts.core.disk_state.rests and (storage.free_bytes() or 0) > RESERVE / 4
        assert "disk full" in node.not_ready() and all(alarm.name != "catching_up" for alarm in node.alarms())
        if by_snapshot:
            leader.compact(leader.space.revision, lambda _result: None)
            await cluster.until(lambda: leader.space.slots.first > node.space.applied + 1)
        set_free_bytes(storage, PLENTY)
        await cluster.converge()
        await cluster.until(lambda: {leader.status().health, node.status().health} == {"ok"})
        assert node.counters.snapshots_installed == by_snapshot and not cluster.failures


async def test_full_node_that_stopped_storing_entries_refuses_reads_at_once(autojump_clock: object) -> None:
    async with running(3, SMALL) as cluster:
        leader = await fill(cluster)
        node = await rest(cluster, followers(cluster, leader)[0])
        await write(leader, 3)
        with pytest.raises(Unavailable, match="is full"):
            await barrier(node)
        with pytest.raises(Unavailable, match="is full"):
            await barrier(node, linearizable=False)
        with pytest.raises(Unavailable, match="is full"), trio.fail_after(5):
            async with LocalConnection("here", lambda: node).tail(Revision(0), ()) as messages:
                async for _message in messages:
                    pass


async def test_client_that_knows_only_a_full_lagging_node_is_redirected_to_the_others(
    autojump_clock: object,
) -> None:
    async with running(3, SMALL) as cluster:
        leader = await fill(cluster)
        number = followers(cluster, leader)[0]
        await rest(cluster, number)
        await write(leader, 3)
        async with connect([endpoint_of(number)], connector=LocalConnector(ByEndpoint(cluster))) as journal:
            assert await journal.get(b"bulk 2", consistency=LOCAL, timeout_s=0.5)
        async with (
            connect([endpoint_of(number)], connector=LocalConnector(ByEndpoint(cluster))) as journal,
            journal.tail(0) as tail,
        ):
            with trio.fail_after(5):
                while tail.revision < leader.space.revision:
                    await anext(tail)


async def test_low_disk_space_triggers_compaction_on_two_of_three_nodes_but_not_on_one(
    autojump_clock: object,
) -> None:
    async with running(3, SMALL) as cluster:
        leader = await fill(cluster)
        await submit(leader, Offer((Put(KEY, Retention(disk_percent=10).pack()),)))
        for number, compacted in zip(followers(cluster, leader), (0, 2), strict=True):
            disk_space = cluster.nodes[number].parts.disk_space
            disk_space.surveyed = disk_space.surveyed._replace(compact_to=2, for_room=2)
            await trio.sleep(3)
            assert leader.space.compacted == compacted


@pytest.mark.parametrize(("free", "timeout_s"), [(PLENTY, 30), (RESERVE - 1, 15)])
async def test_history_is_not_compacted_when_one_node_is_low_on_space_and_another_is_briefly_down(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch, free: int, timeout_s: int
) -> None:
    monkeypatch.setattr("journal.node.disk.capacity.ABSENCE_S", 30)
    async with running(3, SMALL) as cluster:
        leader = await fill(cluster)
        await submit(leader, Offer((Put(KEY, Retention(disk_percent=10).pack()),)))
        low, absent = followers(cluster, leader)
        set_free_bytes(storage_of(cluster, low), free)
        disk_space = cluster.nodes[low].parts.disk_space
        disk_space.surveyed = disk_space.surveyed._replace(compact_to=2, for_room=2)
        await cluster.kill(absent)
        for _ in range(timeout_s - 2):
            await trio.sleep(1)
            with suppress(Overloaded):  # clients retry after that, and not after SpaceFull
                await submit(leader, put("more"))
        assert leader.space.compacted == 0
        await trio.sleep(4)
        assert leader.space.compacted == 2


async def test_unread_history_is_kept_at_first_when_one_follower_is_full_and_the_other_is_down(
    autojump_clock: object,
) -> None:
    reader = Mock(Workload, wraps=Workload(), **{"unread_after.return_value": 1})
    async with running(3, SMALL, workload=reader) as cluster:
        leader = await fill(cluster)
        await submit(leader, Offer((Put(KEY, Retention(revisions=1, disk_percent=10).pack()),)))
        low, absent = followers(cluster, leader)
        set_free_bytes(storage_of(cluster, low), RESERVE - 1)
        await cluster.kill(absent)
        await trio.sleep(13)
        assert leader.space.compacted <= 1
        await trio.sleep(4)
        assert leader.space.compacted > 1


async def test_leader_with_a_full_disk_transfers_leadership_and_returns_a_retryable_error(
    autojump_clock: object,
) -> None:
    async with running(3, SMALL) as cluster:
        first = await fill(cluster)
        cluster.network.cut |= {(first.config.node, number) for number in followers(cluster, first)}
        set_free_bytes(storage_of(cluster, first.config.node), RESERVE - 1)
        first.parts.disk_space.record_measurement(*first.parts.disk_space.measure())
        with pytest.raises(Overloaded):
            await submit(first, put("more"))
        cluster.network.cut.clear()
        second = await cluster.leader(other_than=first.config.node)
        await trio.sleep(20)
        await submit(second, put("more"))


async def test_full_node_resumes_storing_entries_when_the_quorum_needs_it(autojump_clock: object) -> None:
    async with running(3, SMALL) as cluster:
        leader = await fill(cluster)
        number, other = followers(cluster, leader)
        await rest(cluster, number)
        await write(leader, 30)
        await cluster.kill(leader.config.node)
        leader = await cluster.leader()
        assert leader.config.node == other
        await trio.sleep(2)
        with pytest.raises(SpaceFull):
            await submit(leader, put("more"))
        with trio.fail_after(10):
            await submit(leader, Offer((Delete(b"key 1"),)))


async def test_follower_too_full_to_catch_up_still_confirms_the_leader_and_its_reads(
    autojump_clock: object,
) -> None:
    async with running(3, SMALL) as cluster:
        leader = await fill(cluster)
        number, other = followers(cluster, leader)
        await rest(cluster, number, free=RESERVE // 10)
        await write(leader, 30, 5_000)
        await cluster.kill(other)
        await trio.sleep(10)
        assert await barrier(leader) == leader.space.revision and not cluster.failures
        with pytest.raises(SpaceFull):
            await submit(leader, put("more"))


async def test_nodes_elect_a_leader_even_if_all_are_too_full_to_store_entries(autojump_clock: object) -> None:
    async with running(3, SMALL) as cluster:
        await fill(cluster)
        for number in (1, 2, 3):
            await cluster.kill(number)
            set_free_bytes(storage_of(cluster, number), RESERVE // 3)
        await cluster.start()
        assert all(node.parts.core.disk_state.rests for node in cluster.nodes.values())
        with trio.fail_after(20):
            await submit(await cluster.leader(), Offer((Delete(b"key 1"),)))


async def test_node_full_of_since_deleted_data_recovers_by_snapshot(autojump_clock: object) -> None:
    async with running(3, TRIMMING) as cluster:
        leader = await fill(cluster)
        await write(leader, 20, 20_000)
        await trio.sleep(1)
        node = await rest(cluster, followers(cluster, leader)[0])
        await write(leader, 10, 20_000)
        await trio.sleep(5)
        assert not node.counters.snapshot_received_bytes, "it would not fit"
        await submit(leader, Offer((DeleteRange(b"bulk ", b"bulk!"),)))
        leader.compact(leader.space.revision, lambda _result: None)
        await cluster.until(lambda: all(alarm.name != "disk_full" for alarm in node.alarms()))
        await cluster.converge()
        assert not cluster.failures


async def test_full_node_abandons_a_snapshot_that_does_not_fit_and_its_peers_still_trim_their_logs(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(3, replace(TRIMMING, snapshot_chunk_bytes_max=5_000)) as cluster:
        leader = await fill(cluster)
        number = followers(cluster, leader)[0]
        node = await rest(cluster, number)
        await write(leader, 30, 12_000)
        leader.compact(leader.space.revision, lambda _result: None)
        await trio.sleep(5)
        monkeypatch.setattr("tests.journal.node.cluster.LATENCY_S", 0.02)
        set_free_bytes(storage_of(cluster, number), RESERVE * 3 // 2)
        await cluster.until(lambda: node.parts.disk_space.snapshots_cleared)
        await trio.sleep(1)
        received = node.counters.snapshot_received_bytes
        await trio.sleep(25)
        assert (storage_of(cluster, number).free_bytes() or 0) > RESERVE * 1.4
        assert node.counters.snapshot_received_bytes == received, "it still would not fit"
        assert "disk full" in node.not_ready() and f"node {number} full" in leader.status().health
        revision = leader.space.applied
        await write(leader, 10)
        leader.compact(leader.space.revision, lambda _result: None)
        others = [cluster.nodes[other] for other in cluster.nodes if other != number]
        await cluster.until(lambda: all(other.space.slots.first > revision + 5 for other in others))
        set_free_bytes(storage_of(cluster, number), PLENTY)
        await cluster.converge()
        assert not cluster.failures


async def test_node_stops_storing_entries_before_writes_waiting_for_disk_space_exhaust_memory(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resting, "UNSTORED_BYTES_MAX", 20_000)
    async with running(3, SMALL) as cluster:
        node = cluster.nodes[followers(cluster, await cluster.leader())[0]]
        leader = await hold_back(cluster, node.config.node)
        await trio.sleep(1)
        assert not node.parts.core.disk_state.rests
        await write(leader, 10, 5_000)
        assert node.parts.core.disk_state.rests and not node.parts.care.is_full


async def test_membership_change_and_transfer_do_not_rely_on_a_node_too_full_to_store_entries(
    autojump_clock: object,
) -> None:
    async with running(3, SMALL) as cluster:
        leader = await fill(cluster)
        number, other = followers(cluster, leader)
        await cluster.join(4)
        assert isinstance(await change(cluster, leader, AddLearner(NodeId(4), endpoint_of(4))), int)
        await cluster.converge()
        await rest(cluster, 4)
        assert leader.status().health == "ok", "a learner adds no fault tolerance"
        await rest(cluster, number)
        for wanted in (Promote(NodeId(4)), Remove(NodeId(other))):
            refusal = await change(cluster, leader, wanted)
            assert isinstance(refusal, ChangeRefused) and "is full" in str(refusal)
        with pytest.raises(Unavailable, match="is full"):
            leader.transfer_leadership(NodeId(number), lambda _result: None)
        assert isinstance(await change(cluster, leader, Remove(NodeId(number))), int)
