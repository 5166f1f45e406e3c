"""Catching up by snapshot, for nodes that are behind the trimmed log."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from journal.commits import interest
from journal.entries import NOOP
from journal.errors import RevisionCompacted, Unavailable
from journal.limits import Limits
from journal.node import Node
from journal.offers import DeleteRange, LeaseGrant, Offer, Put
from journal.paxos.effects import Effects
from journal.paxos.messages import (
    AcceptedValue,
    Envelope,
    Learn,
    Learned,
    SnapshotAsk,
    SnapshotChunk,
    SnapshotMessage,
    Trimmed,
)
from journal.space.spans import LAST_SENTINEL
from journal.storage import Write
from journal.storage.log import LogStore, trimmed_slot
from journal.storage.memory import MemoryStorage
from journal.storage.records import ACCEPTED, PROMISED, SPACE_FAMILIES, STAGED, TRANSFER, family_end
from journal.types import Ballot, NodeId, Revision, Slot
from tests.harness.sets import in_ci
from tests.journal.space.world import listed_keys

from .cluster import Cluster, barrier, put, running, submit, submit_somewhere
from .test_node import SlowDisk, call

pytestmark = pytest.mark.slow

SMALL = Limits(
    log_slots_retained=8,
    log_reach_bytes=3_300,
    snapshot_chunk_bytes_max=600,
    snapshot_step_records=7,
    log_trim_step_slots=5,
    snapshot_idle_s=20.0,
)


def slots_of(cluster: Cluster, number: int, family: bytes) -> list[int]:
    keys = [key for key, _value in cluster.storages[number].iterate(family, family_end(family))]
    return [int.from_bytes(key[1:], "big") for key in keys if len(key) == 9]


async def load(cluster: Cluster, count: int, client: bytes = b"c", first: int = 1) -> list[int]:
    revisions: list[int] = []
    for sequence in range(first, first + count):
        offer = put(f"key{sequence % 37:03}", f"value {sequence}" * 3, label=f"label {sequence}")
        [verdict] = await submit_somewhere(cluster, offer, client=client, first=sequence)
        assert isinstance(verdict, int)
        revisions.append(verdict)
    return revisions


async def compact(cluster: Cluster, revision: int) -> None:
    leader = await cluster.leader()
    await call(leader.compact, Revision(revision))


async def trimmed(cluster: Cluster) -> None:
    """Wait until every running node has trimmed its log as far as it may, also on disk."""

    def is_trimmed(number: int) -> bool:
        space = cluster.nodes[number].space
        needed = Revision(space.versions.log_needed_after(space.compacted) + 1)
        first = space.slots.of_revision(needed) if needed <= space.revision else Slot(space.applied + 1)
        first = min(first, Slot(space.applied - SMALL.log_slots_retained + 1))
        return (
            space.slots.first == first
            and not space.is_compacting
            and slots_of(cluster, number, ACCEPTED)[0] == first
        )

    await cluster.until(lambda: all(is_trimmed(number) for number in cluster.nodes))


@asynccontextmanager
async def one_behind(*, limits: Limits = SMALL, count: int = 60) -> AsyncIterator[tuple[Cluster, list[int]]]:
    """Yield three nodes. Node 3 is down, and the others have since committed, compacted and trimmed."""
    async with running(3, limits) as cluster:
        revisions = await load(cluster, 20)
        await cluster.converge()
        await cluster.kill(3)
        revisions += await load(cluster, count, first=21)
        await compact(cluster, revisions[-10])
        revisions += await load(cluster, 5, first=21 + count)
        await trimmed(cluster)
        yield cluster, revisions


async def test_index_of_live_keys_is_built_again_after_an_installation(autojump_clock: object) -> None:
    async with one_behind() as (cluster, _revisions):
        await submit_somewhere(cluster, Offer((DeleteRange(b"key001", b"key036"),)), client=b"d", first=1)
        await cluster.start(3)
        await cluster.converge()
        await trio.sleep(1)
        assert cluster.storages[3].get(LAST_SENTINEL), "the old index has lost its sentinels, so it must go"
        assert listed_keys(cluster.nodes[3].space) == [b"key000", b"key036"]


def seen(cluster: Cluster, kinds: type | tuple[type, ...] = SnapshotMessage) -> list[Envelope]:  # type: ignore[assignment]
    """Return a list that will fill with the snapshot messages that are sent."""
    sent: list[Envelope] = []
    post = cluster.network.post

    def noting(envelopes: Any) -> None:
        sent.extend(envelope for envelope in envelopes if isinstance(envelope.message, kinds))
        post(envelopes)

    cluster.network.post = noting  # type: ignore[method-assign]
    return sent


def assert_same_state(cluster: Cluster, one: int, other: int) -> None:
    """Assert that two nodes have the same state: every key at every readable revision, leases, sessions."""
    left, right = cluster.nodes[one].space, cluster.nodes[other].space
    assert (left.applied, left.chain, left.compacted) == (right.applied, right.chain, right.compacted)
    assert left.revision == right.revision
    for at in range(left.compacted, left.revision + 1):
        assert left.scan(b"", b"", at, 1000, 1 << 20) == right.scan(b"", b"", at, 1000, 1 << 20)
    assert {lease: (found.ttl_ms, found.keys) for lease, found in left.leases.items()} == {
        lease: (found.ttl_ms, found.keys) for lease, found in right.leases.items()
    }
    assert left.sessions == right.sessions


# -- transfer ------------------------------------------------------------------------------------


async def test_a_node_too_far_behind_gets_a_snapshot_while_the_cluster_serves(
    autojump_clock: MockClock,
) -> None:
    async with one_behind(count=120) as (cluster, revisions):
        messages = seen(cluster)
        await cluster.start(3)
        late = cluster.nodes[3]
        revisions += await load(cluster, 100, first=len(revisions) + 1)
        await cluster.until(lambda: late.parts.catch_up.fetched == 1)
        await cluster.converge()
        assert_same_state(cluster, 1, 3)
        kinds = {type(envelope.message) for envelope in messages}
        assert kinds == {Trimmed, SnapshotAsk, SnapshotChunk}
        sizes = [len(e.message.records) for e in messages if isinstance(e.message, SnapshotChunk)]
        assert len(sizes) > 5 and max(sizes) <= SMALL.snapshot_chunk_bytes_max
        assert revisions == list(range(1, len(revisions) + 1))
        # No staged data remains.
        await cluster.until(lambda: late.parts.catch_up.is_idle)
        await trio.sleep(1)
        storage = cluster.storages[3]
        assert storage.get(TRANSFER) is None
        assert not list(storage.iterate(STAGED, family_end(STAGED)))
        # It serves reads, and votes.
        assert await barrier(late) == late.space.revision
        await cluster.kill(1)
        await load(cluster, 3, first=len(revisions) + 1)


async def test_one_snapshot_is_enough_however_long_it_takes_to_install(autojump_clock: MockClock) -> None:
    """The source keeps the slots after the snapshot until the node has caught up. Otherwise the node would
    find them trimmed and fetch another snapshot, repeatedly, for as long as the load lasts."""
    limits = replace(
        SMALL,
        log_slots_retained=60,
        learn_bytes_max=2_000,
        learned_bytes_max=1_000,
        snapshot_chunk_bytes_max=10_000,
        snapshot_idle_s=2.0,
    )
    async with running(3, limits, retain_revisions=16) as cluster:
        await load(cluster, 20)
        await cluster.kill(3)
        await load(cluster, 150, first=21)
        await cluster.until(lambda: all(node.space.slots.first > 21 for node in cluster.nodes.values()))
        slow = cluster.storages[3] = SlowDisk()
        slow.delay_s = 0.03
        await cluster.start(3)
        late = cluster.nodes[3]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load, cluster, 100_000, b"c", 171)
            await cluster.until(lambda: late.parts.catch_up.fetched, within_s=60)
            before, slow.delay_s = late.space.applied, 0.0
            await cluster.until(lambda: late.space.applied > before + 200 or late.parts.catch_up.fetched > 1)
            nursery.cancel_scope.cancel()
        assert late.parts.catch_up.fetched == 1


async def test_node_installing_a_snapshot_never_serves_an_unchosen_value_as_learned(
    autojump_clock: MockClock,
) -> None:
    async with one_behind() as (cluster, _revisions):
        here = cluster.storages[3]
        assert isinstance(here, MemoryStorage)
        slow = cluster.storages[3] = SlowDisk()
        slow.delay_s = 0.03
        slow.write_now(list(here.iterate(b"", None)), sync=True)
        log = LogStore(slow, SMALL)
        chosen = slots_of(cluster, 3, ACCEPTED)[-1]
        ballot = Ballot(1, NodeId(3))
        never = AcceptedValue(Slot(chosen + 1), ballot, NOOP + b"never chosen")
        slow.write_now(log.writes_for(Effects(accepted=[never])), sync=True)
        learned = seen(cluster, Learned)
        await cluster.start(3)
        late = cluster.nodes[3]
        question = Envelope(NodeId(2), NodeId(3), Learn(never.slot, Slot(never.slot + 9)))
        asked = 0
        while not late.parts.catch_up.fetched:
            if late.parts.catch_up.is_installing:
                cluster.network.post([question])
                asked += 1
            await trio.sleep(0.01)
        await trio.sleep(1)
        assert asked > 10
        told = [entry for e in learned if e.sender == 3 for entry in e.message.entries]  # type: ignore[union-attr]
        assert never not in told


async def test_tails_behind_an_installed_snapshot_get_revision_compacted(autojump_clock: MockClock) -> None:
    async with one_behind() as (cluster, _revisions):
        await cluster.start(3)
        late = cluster.nodes[3]
        woken: list[bool] = []
        late.tails.wait(late.space.revision, lambda: woken.append(True))
        behind = late.space.revision
        watch = late.tails.watch(interest([b"no such key"]), lambda: woken.append(False), behind)
        watch.take()
        watch.delivered()
        await cluster.until(lambda: late.parts.catch_up.fetched)
        assert sorted(woken) == [False, True]
        first = watch.take()
        assert first is not None, "the skipped revisions may have changed its keys"
        with pytest.raises(RevisionCompacted):
            late.tails.read(Revision(first - 1), 1 << 20)
        with pytest.raises(RevisionCompacted):
            late.tails.read(behind, 1 << 20)
        await cluster.converge()
        oldest = late.space.slots.oldest_tail
        with pytest.raises(RevisionCompacted):
            late.tails.read(Revision(oldest - 1), 1 << 20)
        after = oldest
        while after < late.space.revision:
            after = late.tails.read(after, 1 << 20).last
        # Reads of retained history from before the snapshot still work.
        assert late.space.get(b"key001", late.space.compacted) is not None
        assert late.space.slots.chain_at(late.space.applied) == cluster.nodes[1].space.chain


async def test_a_new_node_starts_from_a_snapshot(autojump_clock: MockClock) -> None:
    from journal.paxos.changes import AddLearner, Promote

    from .cluster import endpoint_of
    from .test_members import change

    async with one_behind() as (cluster, _revisions):
        await cluster.start(3)
        await cluster.join(4)
        await change(cluster, AddLearner(NodeId(4), endpoint_of(4)))
        await change(cluster, Promote(NodeId(4)))
        await cluster.converge()
        assert cluster.nodes[4].parts.catch_up.fetched == 1
        assert_same_state(cluster, 1, 4)
        assert [m.node for m in cluster.nodes[4].status().members] == [1, 2, 3, 4]
        # The snapshot's memberships survive a restart.
        await cluster.kill(4)
        await cluster.start(4)
        await load(cluster, 3, client=b"after")
        await cluster.converge()
        assert [m.node for m in cluster.nodes[4].status().members] == [1, 2, 3, 4]


async def test_offer_deduplication_and_leases_survive_a_snapshot(autojump_clock: MockClock) -> None:
    async with running(3, SMALL) as cluster:
        await load(cluster, 20)
        await cluster.converge()
        await cluster.kill(3)
        once = Offer(mutations=(Put(b"once", b"1"),))
        [first] = await submit_somewhere(cluster, once, client=b"careful", first=7)
        await submit_somewhere(
            cluster, Offer(mutations=(LeaseGrant(5, 600_000), Put(b"leased", b"x", 5))), client=b"l", first=1
        )
        revisions = await load(cluster, 120, first=21)
        await compact(cluster, revisions[-1])
        await trimmed(cluster)
        await cluster.start(3)
        await cluster.until(lambda: cluster.nodes[3].parts.catch_up.fetched)
        await cluster.converge()
        assert_same_state(cluster, 1, 3)
        late = cluster.nodes[3]
        leader = await cluster.leader()
        if leader is not late:
            await cluster.until(lambda: 3 in leader.parts.leader_state.alive(trio.current_time()))
            await call(leader.transfer_leadership, NodeId(3))
        assert await cluster.until(lambda: cluster.leader_now()) is late
        # The node knows the offer only from the snapshot, and still deduplicates its retry.
        assert await submit(late, once, client=b"careful", first=7) == [first]
        assert late.outcome(b"careful", 7) == first
        assert await call(late.keep_alive, 5) == 600_000
        record = late.space.get(b"once")
        assert record is not None and record.version == 1
        await cluster.converge()


@pytest.mark.long
async def test_without_the_dedupe_table_an_offer_would_be_applied_twice(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: a snapshot without the sessions."""
    import journal.snapshots.install
    import journal.snapshots.records
    from journal.storage.records import SESSION

    families = tuple(family for family in journal.snapshots.records.FAMILIES if family != SESSION)
    monkeypatch.setattr(journal.snapshots.records, "FAMILIES", families)
    monkeypatch.setattr(journal.snapshots.records.walk, "__defaults__", (b"", families))
    with pytest.RaisesGroup(AssertionError, flatten_subgroups=True, allow_unwrapped=True):
        await test_offer_deduplication_and_leases_survive_a_snapshot(autojump_clock)


# -- interruptions ---------------------------------------------------------------------------------


class Lossy:
    """Drops the snapshot messages for which ``lose`` returns true."""

    def __init__(self, cluster: Cluster, lose: Callable[[Envelope], bool]) -> None:
        post = cluster.network.post
        self.lose = lose
        self.lost = 0

        def some(envelopes: Any) -> None:
            kept = []
            for envelope in envelopes:
                if isinstance(envelope.message, SnapshotMessage) and self.lose(envelope):
                    self.lost += 1
                else:
                    kept.append(envelope)
            post(kept)

        cluster.network.post = some  # type: ignore[method-assign]


async def test_snapshot_transfer_completes_despite_lost_and_duplicated_messages(
    autojump_clock: MockClock,
) -> None:
    async with one_behind() as (cluster, _revisions):
        count = 0

        def lose(envelope: Envelope) -> bool:
            nonlocal count
            count += 1
            if count % 5 == 0:
                cluster.network.post_in(3, [envelope])  # late, once more
            return count % 3 == 0

        lossy = Lossy(cluster, lose)
        await cluster.start(3)
        await cluster.until(lambda: cluster.nodes[3].parts.catch_up.fetched, within_s=200)
        await cluster.converge()
        assert_same_state(cluster, 1, 3)
        assert lossy.lost > 5


async def test_interrupted_transfer_resumes_where_it_stopped(autojump_clock: MockClock) -> None:
    async with one_behind() as (cluster, _revisions):
        asks: list[bytes] = []
        broken = False

        def lose(envelope: Envelope) -> bool:
            nonlocal broken
            if isinstance(envelope.message, SnapshotAsk):
                asks.append(envelope.message.after)
                if len(asks) == 4 and not broken:
                    broken = True
            return broken and isinstance(envelope.message, SnapshotMessage)

        Lossy(cluster, lose)
        await cluster.start(3)
        late = cluster.nodes[3]
        await cluster.until(lambda: broken)
        await trio.sleep(8)
        assert late.parts.catch_up._fetch is not None
        broken = False
        await cluster.until(lambda: late.parts.catch_up.fetched)
        assert asks.count(b"") == 1, "the transfer started only once"
        assert asks == sorted(asks)
        await cluster.converge()
        assert_same_state(cluster, 1, 3)


async def test_transfer_restarts_if_the_sender_has_released_the_idle_snapshot(
    autojump_clock: MockClock,
) -> None:
    async with one_behind() as (cluster, _revisions):
        asks: list[bytes] = []
        broken = False

        def lose(envelope: Envelope) -> bool:
            nonlocal broken
            if isinstance(envelope.message, SnapshotAsk):
                asks.append(envelope.message.after)
                broken = broken or len(asks) == 4
            return broken and not isinstance(envelope.message, Trimmed)

        lossy = Lossy(cluster, lose)
        await cluster.start(3)
        await cluster.until(lambda: broken)
        await trio.sleep(SMALL.snapshot_idle_s + 5)
        assert all(node.parts.snapshots.peers_views.open == 0 for node in cluster.nodes.values())
        asks.clear()
        lossy.lose = lambda envelope: False
        await cluster.until(lambda: cluster.nodes[3].parts.catch_up.fetched, within_s=120)
        await cluster.converge()
        assert_same_state(cluster, 1, 3)


async def test_damaged_chunk_is_rejected(autojump_clock: MockClock) -> None:
    async with one_behind() as (cluster, _revisions):
        post = cluster.network.post
        damaged = 0

        def damage(envelopes: Any) -> None:
            nonlocal damaged
            out = []
            for envelope in envelopes:
                message = envelope.message
                if isinstance(message, SnapshotChunk) and damaged < 6:
                    damaged += 1
                    flipped = bytearray(message.records)
                    flipped[damaged * 37 % len(flipped)] ^= 0x10
                    message = replace(message, records=bytes(flipped))
                out.append(envelope._replace(message=message))
            post(out)

        cluster.network.post = damage  # type: ignore[method-assign]
        await cluster.start(3)
        await cluster.until(lambda: cluster.nodes[3].parts.catch_up.fetched, within_s=120)
        assert damaged == 6
        await cluster.converge()
        assert_same_state(cluster, 1, 3)


async def test_a_record_damaged_on_the_senders_disk_is_not_sent(autojump_clock: MockClock) -> None:
    async with one_behind() as (cluster, _revisions):
        storage = cluster.storages[1]
        assert isinstance(storage, MemoryStorage)
        key = b"kkey005"
        sealed = storage.get(key)
        assert sealed is not None
        storage.write_now([(key, sealed[:-1] + b"\xff")], sync=True)
        senders = seen(cluster, SnapshotChunk)
        await cluster.start(3)
        await cluster.until(lambda: cluster.nodes[3].parts.catch_up.fetched, within_s=120)
        assert senders[-1].sender == 2
        assert cluster.nodes[3].space.get(b"key005") is not None


async def test_snapshot_damaged_on_the_receivers_disk_is_not_installed(autojump_clock: MockClock) -> None:
    async with one_behind() as (cluster, _revisions):
        storage = cluster.storages[3]
        assert isinstance(storage, MemoryStorage)
        done = False

        def damage(batch: list[Write], _sync: bool) -> None:
            nonlocal done
            for index, (key, value) in enumerate(batch):
                if key == STAGED + b"kkey003" and value is not None and not done:
                    done = True
                    batch[index] = (key, value[:-1] + b"\xff")

        storage.on_write = damage
        await cluster.start(3)
        await cluster.until(lambda: cluster.nodes[3].parts.catch_up.fetched, within_s=120)
        assert done
        await cluster.converge()
        assert_same_state(cluster, 1, 3)


# -- crashes ---------------------------------------------------------------------------------------


def _has(found: list[Envelope], count: int) -> bool:
    return len(found) >= count


async def until_caught_up(cluster: Cluster, late: Node) -> None:
    """Wait until ``late`` has caught up and has no staged data left."""
    others = [node for node in cluster.nodes.values() if node is not late]
    await cluster.until(
        lambda: (
            late.space.applied >= max(node.space.applied for node in others) and late.parts.catch_up.is_idle
        ),
        within_s=300,
    )


async def crash_at(cluster: Cluster, number: int, write: int, *, power: bool) -> bool:
    """Start node ``number`` and crash it before batch ``write`` is stored; return whether it got that far."""
    storage = cluster.storages[number]
    assert isinstance(storage, MemoryStorage)
    count = 0
    reached = trio.Event()

    def on_write(_batch: list[Write], _sync: bool) -> None:
        nonlocal count
        count += 1
        if count >= write:
            reached.set()
            from journal.errors import StorageFailed

            raise StorageFailed("crashed here")

    storage.on_write = on_write
    await cluster.start(number)
    node = cluster.nodes[number]
    ended = cluster.ended[number]
    with trio.move_on_after(60):
        while not ended.is_set() and not (node.parts.catch_up.fetched and node.parts.catch_up.is_idle):  # noqa: ASYNC110
            await trio.sleep(0.01)
    if not ended.is_set():
        await cluster.kill(number)
    cluster.storages[number] = storage.crashed(0 if power else storage.unsynced_batches)
    return reached.is_set()


async def put_back(cluster: Cluster, number: int, storage: MemoryStorage) -> None:
    """Restore a stopped node's earlier storage. Its peers forget its later fsyncs, so that they do not detect
    the rollback and make it stop voting."""
    others = [NodeId(other) for other in cluster.nodes if other != number]
    for _ in range(2):  # the second pass forgets positions that were in flight during the first
        for other in others:
            node = cluster.nodes[other]
            node.parts.writer.space(node.parts.course.follow(others), 0.0)
        await trio.sleep(1)
    cluster.storages[number] = storage.crashed(0)


@pytest.mark.parametrize(
    ("power", "stride"), in_ci(1, [(True, 5), (True, 1), (False, 1)]), ids=["some", "power lost", "killed"]
)
async def test_receiver_catches_up_after_a_crash_at_any_write_of_the_transfer(
    autojump_clock: MockClock, power: bool, stride: int
) -> None:
    """The receiver crashes once before each write of the transfer, and catches up after every restart."""
    async with one_behind() as (cluster, _revisions):
        before = cluster.storages[3]
        assert isinstance(before, MemoryStorage)
        step = 1
        phases: set[str] = set()
        while True:
            await put_back(cluster, 3, before)
            crashed = await crash_at(cluster, 3, step, power=power)
            storage = cluster.storages[3]
            if storage.get(TRANSFER) is not None:
                from journal.snapshots.fetch import read_transfer

                transfer = read_transfer(storage)
                assert transfer is not None
                phases.add(transfer.phase.name)
            await cluster.start(3)
            late = cluster.nodes[3]
            await until_caught_up(cluster, late)
            assert_same_state(cluster, 1, 3)
            await cluster.kill(3)
            if not crashed:
                break
            step += stride
        assert step > 20
        assert phases >= {"INSTALLING", "CLEARING"}
        assert "FETCHING" in phases or power, "what is staged is not synced"


async def test_receiver_catches_up_after_the_sender_crashes_mid_transfer(autojump_clock: MockClock) -> None:
    async with one_behind() as (cluster, _revisions):
        before = cluster.storages[3]
        assert isinstance(before, MemoryStorage)
        for chunk in (1, 2, 4, 7):
            await put_back(cluster, 3, before)
            chunks = seen(cluster, SnapshotChunk)
            await cluster.start(3)
            await cluster.until(partial(_has, chunks, chunk))
            sender = int(chunks[-1].sender)
            await cluster.kill(sender)
            await trio.sleep(1)
            await cluster.start(sender)
            late = cluster.nodes[3]
            await until_caught_up(cluster, late)
            await cluster.converge()
            assert_same_state(cluster, 1, 3)
            await cluster.kill(3)


async def test_node_installing_a_snapshot_votes_but_does_not_campaign(autojump_clock: MockClock) -> None:
    """The other nodes fail during a long installation. The node must neither lead nor block another
    leader."""
    async with one_behind(count=120) as (cluster, _revisions):
        storage = cluster.storages[3]
        assert isinstance(storage, MemoryStorage)
        write = storage.write

        async def slow(writes: Any, *, sync: bool) -> None:
            if late.parts.catch_up.is_installing:
                await trio.sleep(1)
            await write(writes, sync=sync)

        storage.write = slow  # type: ignore[method-assign]
        await cluster.start(3)
        late = cluster.nodes[3]
        await cluster.until(lambda: late.parts.catch_up.is_installing)
        old = late.space.revision
        assert 0 < old < 30
        assert await barrier(late, linearizable=False) == old, "readers see the old state meanwhile"
        assert late.space.get(b"key001") is not None
        leader = await cluster.leader()
        await cluster.kill(3 - int(leader.config.node))
        await submit_somewhere(cluster, put("meanwhile"), client=b"m", first=1)
        await cluster.kill(int(leader.config.node))
        await trio.sleep(10)
        assert late.parts.catch_up.is_installing
        assert "installing a snapshot of revision" in late.status().health or not cluster.leader_now()
        assert late.status().role != "leader"
        assert late.space.get(b"key001") is not None
        await cluster.start(1, 2)
        await cluster.until(lambda: late.parts.catch_up.fetched, within_s=200)
        await load(cluster, 3, client=b"after")
        await cluster.converge()
        assert_same_state(cluster, 1, 3)


async def test_promise_never_decreases_during_a_snapshot_installation(autojump_clock: MockClock) -> None:
    async with one_behind(count=120) as (cluster, _revisions):
        await cluster.start(3)
        late = cluster.nodes[3]
        promised: list[Any] = []
        ballots: list[Any] = []

        def watch() -> bool:
            ballots.append(late.parts.core.ballot)
            sealed = cluster.storages[3].get(PROMISED)
            promised.append(sealed[4:] if sealed else b"")
            return bool(late.parts.catch_up.fetched)

        await cluster.until(watch)
        assert ballots == sorted(ballots) and promised == sorted(promised)
        await cluster.converge()


# -- without a key space ---------------------------------------------------------------------------


def lose_space(storage: MemoryStorage) -> None:
    """Delete the key space, as when a damaged one cannot be rebuilt because the log was trimmed."""
    gone = [key for family in SPACE_FAMILIES for key, _value in storage.iterate(family, family_end(family))]
    storage.write_now([(key, None) for key in gone], sync=True)


async def test_node_with_a_lost_key_space_and_a_trimmed_log_fetches_a_snapshot(
    autojump_clock: MockClock,
) -> None:
    async with running(3, SMALL) as cluster:
        revisions = await load(cluster, 100)
        await compact(cluster, revisions[80])
        await trimmed(cluster)
        await cluster.converge()
        await cluster.kill(3)
        storage = cluster.storages[3]
        assert isinstance(storage, MemoryStorage)
        last = trimmed_slot(storage)
        assert last > 30
        lose_space(storage)
        await cluster.start(3)
        late = cluster.nodes[3]
        # It has forgotten its accepted values in the trimmed slots, so it must know that they are chosen.
        assert late.parts.core.chosen >= last
        with pytest.raises(Unavailable, match="cannot serve reads yet"):
            await barrier(late, linearizable=False)
        await load(cluster, 30, first=61)
        await cluster.until(lambda: late.parts.catch_up.fetched == 1)
        await load(cluster, 30, first=91)
        await cluster.converge()
        assert_same_state(cluster, 1, 3)


async def test_trimmed_slots_are_never_proposed_again(autojump_clock: MockClock) -> None:
    """One node has lost its key space, and a lagging node could win an election with its vote."""
    async with one_behind(count=120) as (cluster, _revisions):
        history = cluster.nodes[1].space
        await cluster.kill(1)
        await cluster.kill(2)
        storage = cluster.storages[1]
        assert isinstance(storage, MemoryStorage)
        lose_space(storage)
        # Nodes 1 and 3 are a quorum. Neither can make progress, and they must not choose old slots again.
        await cluster.start(1, 3)
        await trio.sleep(30)
        for number in (1, 3):
            node = cluster.nodes.get(number)
            assert node is None or node.space.applied <= SMALL.window_slots_max + 25
        await cluster.start(2)
        await cluster.until(lambda: len(cluster.nodes) == 3, within_s=60)
        await cluster.until(lambda: cluster.nodes[1].parts.catch_up.fetched, within_s=120)
        await load(cluster, 3, client=b"after")
        await cluster.converge()
        assert_same_state(cluster, 1, 2)
        assert history.applied <= cluster.nodes[1].space.applied
        assert cluster.nodes[2].space.slots.chain_at(history.applied) == history.chain


async def test_node_without_a_key_space_keeps_fetching_across_restarts(autojump_clock: MockClock) -> None:
    async with running(3, SMALL) as cluster:
        revisions = await load(cluster, 60)
        await compact(cluster, revisions[40])
        await trimmed(cluster)
        await cluster.kill(3)
        storage = cluster.storages[3]
        assert isinstance(storage, MemoryStorage)
        lose_space(storage)
        for step in (2, 5, 9, 14, 30):
            await crash_at(cluster, 3, step, power=False)
        await cluster.start(3)
        await cluster.until(lambda: not cluster.nodes[3].parts.catch_up.is_installing)
        await cluster.converge()
        assert_same_state(cluster, 1, 3)


@pytest.mark.parametrize("slow_count", [1, 2])
async def test_receiver_switches_from_a_slow_sender_but_not_back_to_one_already_found_slow(
    autojump_clock, slow_count
):
    async def post_late(envelope):
        await trio.sleep(8)
        post([envelope])

    def delay_chunks(envelopes):
        for envelope in envelopes:
            is_chunk = isinstance(envelope.message, SnapshotChunk)
            if is_chunk and sources[-1:] != [envelope.sender]:
                sources.append(envelope.sender)
            if is_chunk and envelope.sender in sources[:slow_count]:
                cluster.nursery.start_soon(post_late, envelope)
            else:
                post([envelope])

    async with one_behind() as (cluster, _revisions):
        sources, post, cluster.network.post = [], cluster.network.post, delay_chunks
        await cluster.start(3)
        await trio.sleep(20)
        assert sorted(sources) == [1, 2]
        assert cluster.nodes[3].parts.catch_up.fetched == (slow_count == 1)
