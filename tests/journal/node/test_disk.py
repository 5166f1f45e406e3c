"""Damaged records and full disks under whole nodes, on virtual time."""

from dataclasses import replace
from functools import partial

import pytest
import trio
from trio.testing import MockClock

from journal.commits import outcome_head
from journal.errors import ChangeRefused, Overloaded, RecordDamaged, SpaceFull, StorageFailed, Unavailable
from journal.limits import Limits
from journal.model.retention import KEY, Retention
from journal.model.workload import Workload
from journal.node import Node
from journal.node.disk import capacity
from journal.node.disk.writer import SPACE_RECORDS_ALONE
from journal.offers import Delete, DeleteRange, Offer, Put
from journal.paxos.changes import AddLearner
from journal.repair.rebuild import check_space, is_key_space_damage, mark, needs_rebuild, rebuild
from journal.repair.scrub import Scrub
from journal.space import Space
from journal.space.spans import is_sentinel, read_spans
from journal.storage import Write
from journal.storage.memory import MemoryStorage
from journal.storage.records import (
    ACCEPTED,
    CURRENT,
    IDENTIFIER,
    MEMBERSHIP,
    MEMBERSHIP_COPY,
    PROMISED,
    PROMISED_COPY,
    SPACE_FAMILIES,
    SPANS,
    STATE,
    family_end,
    number_of,
)
from journal.types import NodeId, Revision, Slot
from tests.journal.node.cluster import Cluster, barrier, endpoint_of, put, running, submit
from tests.support.journal.timers import timers as timers

OFTEN = Limits(scrub_interval_s=1, scrub_records_per_step=1_000)


def storage_of(cluster: Cluster, node: int) -> MemoryStorage:
    storage = cluster.storages[node]
    assert isinstance(storage, MemoryStorage)
    return storage


def damage(storage: MemoryStorage, key: bytes, byte: int = -1) -> bytes:
    """Flip a bit; return the original record."""
    sealed = storage.get(key)
    assert sealed is not None, key
    spoiled = bytearray(sealed)
    spoiled[byte] ^= 4
    storage.write_now([(key, bytes(spoiled))], sync=True)
    return sealed


def keys_of(storage: MemoryStorage, family: bytes) -> list[bytes]:
    return [key for key, _value in storage.iterate(family, family_end(family)) if not is_sentinel(key)]


async def fill(cluster: Cluster, count: int = 12) -> Node:
    leader = await cluster.leader()
    for number in range(count):
        await submit(leader, put(f"key {number % 5}", f"value {number}"))
    await cluster.converge()
    await trio.sleep(0.5)  # until the fold results are on disk
    return leader


def holds(storage: MemoryStorage, key: bytes, value: bytes) -> bool:
    return storage.get(key) == value


async def test_scrub_repairs_a_damaged_entry_from_peers(autojump_clock: object) -> None:
    async with running(3, OFTEN) as cluster:
        leader = await fill(cluster)
        for number in (1, 2, 3):
            storage = storage_of(cluster, number)
            slot = keys_of(storage, ACCEPTED)[2 * number]
            intact = damage(storage, slot)
            await cluster.until(partial(holds, storage, slot, intact))
        assert leader.status().health == "ok"


async def test_scrub_repairs_a_missing_entry(autojump_clock: object) -> None:
    async with running(3, OFTEN) as cluster:
        await fill(cluster)
        storage = storage_of(cluster, 2)
        key = keys_of(storage, ACCEPTED)[cluster.limits.window_slots_max + 3]  # after the fence
        intact = storage.get(key)
        storage.write_now([(key, None)], sync=True)
        await cluster.until(lambda: storage.get(key) == intact)


async def test_damaged_entry_is_not_served_and_raises_an_alarm_until_repaired(autojump_clock: object) -> None:
    async with running(3) as cluster:
        leader = await fill(cluster)
        number = int(leader.config.node)
        storage = storage_of(cluster, number)
        await cluster.until(lambda: leader.parts.care.scrub.passes)  # only a reader will find it from here on
        damage(storage, keys_of(storage, ACCEPTED)[4])
        others = [node for node in cluster.storages if node != number]
        for other in others:
            cluster.network.cut |= {(number, other), (other, number)}
        with pytest.raises(RecordDamaged):
            leader._log.read(leader.space.slots.first, leader.space.applied, 1)
            for slot in range(1, leader.space.applied + 1):
                leader._log.read(Slot(slot), Slot(slot), 1)
        await cluster.until(lambda: "damaged log records wait" in leader.status().health)
        cluster.network.cut.clear()
        await cluster.until(lambda: "damaged" not in leader.status().health)


async def test_tail_over_a_missing_entry_fails_and_the_entry_is_repaired(
    autojump_clock: object,
) -> None:
    """Regression: the node searched its log for the missing entry in an endless loop."""
    async with running(3) as cluster:
        await fill(cluster)
        node = cluster.nodes[2]
        await cluster.until(lambda: node.parts.care.scrub.passes)  # only a reader will find it from here on
        storage = storage_of(cluster, 2)
        key = keys_of(storage, ACCEPTED)[cluster.limits.window_slots_max + 3]  # after the fence
        intact = storage.get(key)
        storage.write_now([(key, None)], sync=True)
        node.tails.reload(node._log)  # nothing is in memory
        outcome = node.space.slots.outcome(number_of(key))
        assert outcome is not None
        before = outcome_head(outcome).before
        with pytest.raises(RecordDamaged, match="it is missing"):
            node.tails.read(before, 1)
        await cluster.until(lambda: storage.get(key) == intact)
        assert node.tails.read(before, 1).commits


@pytest.mark.parametrize("is_lost", [False, True])
async def test_leader_keeps_running_if_it_reads_a_damaged_entry_to_name_a_conflicting_offer(
    autojump_clock: object, is_lost: bool
) -> None:
    async with running(3) as cluster:
        leader = await fill(cluster)
        await cluster.until(lambda: leader.parts.care.scrub.passes)
        storage = storage_of(cluster, int(leader.config.node))
        key = keys_of(storage, ACCEPTED)[cluster.limits.window_slots_max + 3]  # after the fence
        intact = storage.get(key)
        if is_lost:
            storage.write_now([(key, None)], sync=True)
        else:
            damage(storage, key)
        leader.tails.reload(leader._log)
        for revision in range(1, 8):
            leader.tails.label_of(Revision(revision))
        await cluster.until(partial(holds, storage, key, intact or b""))
        assert leader.status().role == "leader"


async def test_lagging_peer_catches_up_past_an_entry_missing_at_the_leader(autojump_clock: object) -> None:
    async with running(3) as cluster:
        leader = await fill(cluster)
        number = int(leader.config.node)
        await cluster.until(lambda: leader.parts.care.scrub.passes)
        lagging = next(node for node in cluster.storages if node != number)
        await cluster.kill(lagging)
        await fill(cluster)
        storage = storage_of(cluster, number)
        keys = keys_of(storage, ACCEPTED)[-6::2]
        storage.write_now([(key, None) for key in keys], sync=True)
        cluster.network.cut.add((lagging, 6 - number - lagging))  # it can ask only the leader
        await cluster.start(lagging)
        await cluster.converge()
        await cluster.until(lambda: all(storage.get(key) for key in keys))


async def test_a_lagging_peer_gets_past_a_damaged_entry_of_the_leader(autojump_clock: object) -> None:
    async with running(3) as cluster:
        leader = await fill(cluster)
        number = int(leader.config.node)
        lagging = next(node for node in cluster.storages if node != number)
        await cluster.kill(lagging)
        await fill(cluster)
        for key in keys_of(storage_of(cluster, number), ACCEPTED)[-6::2]:
            damage(storage_of(cluster, number), key)
        await cluster.start(lagging)
        await cluster.converge()


@pytest.mark.parametrize("family", [IDENTIFIER, PROMISED, PROMISED_COPY])
async def test_scrub_rewrites_a_damaged_promise_or_slot_checksum_record(
    autojump_clock: object, family: bytes
) -> None:
    async with running(3, OFTEN) as cluster:
        await fill(cluster)
        storage = storage_of(cluster, 2)
        key = keys_of(storage, family)[0]
        intact = damage(storage, key)
        await cluster.until(lambda: storage.get(key) == intact)


async def test_scrub_finds_every_damaged_record(autojump_clock: object) -> None:
    async with running(1) as cluster:
        await fill(cluster)
        storage = storage_of(cluster, 1)
        await cluster.kill(1)
        scrub = Scrub(storage)
        for key, intact in list(storage.iterate(b"", None)):
            if intact:
                damage(storage, key)
                found: list[RecordDamaged] = []
                passes = scrub.passes
                while scrub.passes == passes:
                    found += scrub.step(7)
                assert [error.key for error in found] == [key]
                storage.write_now([(key, intact)], sync=True)


@pytest.mark.slow
@pytest.mark.parametrize("family", SPACE_FAMILIES, ids=lambda family: family.decode())
async def test_damaged_key_space_record_stops_the_node_and_is_rebuilt_from_the_log(
    autojump_clock: object, family: bytes
) -> None:
    async with running(3, OFTEN) as cluster:
        await fill(cluster)
        storage = storage_of(cluster, 2)
        keys = keys_of(storage, family)
        if not keys:  # no lease, say: nothing to damage
            return
        damage(storage, keys[len(keys) // 2])
        await cluster.ended[2].wait()
        error = cluster.failures[2]
        assert isinstance(error, RecordDamaged) and is_key_space_damage(error)
        await mark(storage)
        folded, stood = await rebuild(storage, Limits())
        assert folded == stood > 10
        assert not needs_rebuild(storage)
        await cluster.start(2)
        await cluster.converge()
        leader = await cluster.leader()
        await submit(leader, put("after"))
        await cluster.converge()


async def test_damaged_index_of_live_keys_is_rebuilt_while_the_node_runs(autojump_clock: object) -> None:
    async with running(1, OFTEN) as cluster:
        node = await fill(cluster)
        await submit(node, Offer((DeleteRange(b"key 0", b"key 3"),)))
        await cluster.until(lambda: not node.is_compacting and not node.parts.writer.space_writes)
        storage = storage_of(cluster, 1)
        for count, key in enumerate(keys_of(storage, SPANS), 1):
            damage(storage, key)
            await cluster.until(lambda count=count: node.parts.care.found == count)  # type: ignore[misc]
            await trio.sleep(3)
            assert node.parts.care.found == count and not cluster.failures
            assert [span.keys for span in read_spans(storage)] == [[b"key 3", b"key 4"]]


async def test_key_space_rebuild_learns_from_peers_after_a_damaged_log_entry(autojump_clock: object) -> None:
    async with running(3) as cluster:
        await fill(cluster)
        storage = storage_of(cluster, 3)
        await cluster.kill(3)
        damage(storage, STATE)
        damage(storage, keys_of(storage, ACCEPTED)[5])
        await mark(storage)
        folded, stood = await rebuild(storage, Limits())
        assert (folded, stood > 10) == (5, True)
        await cluster.start(3)
        await cluster.converge()


async def test_key_space_without_its_state_record_is_not_treated_as_empty(autojump_clock: object) -> None:
    async with running(1) as cluster:
        await fill(cluster)
        await cluster.kill(1)
        storage = storage_of(cluster, 1)
        check_space(storage)
        check_space(MemoryStorage())
        storage.write_now([(STATE, None)], sync=True)
        with pytest.raises(RecordDamaged):
            check_space(storage)
        await mark(storage)
        await rebuild(storage, Limits())
        check_space(storage)
        await cluster.start(1)
        leader = await cluster.leader()
        assert leader.space.get(b"key 1") is not None


class FailingStorage(MemoryStorage):
    """Storage that fails after a given number of writes."""

    def __init__(self, intact: MemoryStorage, writes: int) -> None:
        super().__init__()
        self.write_now(list(intact.iterate(b"", None)), sync=True)
        self.left = writes
        self.on_write = self.count

    def count(self, _batch: object, _sync: bool) -> None:
        self.left -= 1
        if self.left < 0:
            raise StorageFailed("the machine is gone")


async def test_key_space_rebuild_restarts_after_a_crash(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("journal.repair.rebuild.RECORDS_PER_BATCH", 30)
    async with running(1) as cluster:
        await fill(cluster, 40)
        await cluster.kill(1)
        spoiled = storage_of(cluster, 1)
        state = spoiled.get(STATE)
        damage(spoiled, keys_of(spoiled, CURRENT)[0])
        await mark(spoiled)
        writes = 0
        while True:
            storage = FailingStorage(spoiled, writes)
            try:
                await rebuild(storage, Limits(learn_bytes_max=200))
            except StorageFailed:
                again = storage.crashed(10**9)
                assert needs_rebuild(again)
                await rebuild(again, Limits())
                assert again.get(STATE) == state
                writes += 1
            else:
                assert storage.get(STATE) == state
                break
        assert writes > 5


async def test_node_restarted_with_damaged_unfolded_entries_recovers_them_from_peers(
    autojump_clock: object,
) -> None:
    async with running(3) as cluster:
        leader = await fill(cluster)
        other = next(number for number in cluster.storages if number != leader.config.node)
        await cluster.kill(other)
        storage = storage_of(cluster, other)
        # As if it had crashed before folding anything: it has only accepted values.
        writes: list[Write] = [(key, None) for family in SPACE_FAMILIES for key in keys_of(storage, family)]
        storage.write_now(writes, sync=True)
        for key in keys_of(storage, ACCEPTED)[::2]:
            damage(storage, key)
        await cluster.start(other)
        await cluster.converge()
        assert not cluster.nodes[other].parts.core.lost


async def test_damaged_membership_copy_is_repaired(autojump_clock: object) -> None:
    async with running(3, OFTEN) as cluster:
        leader = await fill(cluster)
        done = trio.Event()
        leader.change_members(AddLearner(NodeId(4), endpoint_of(4)), lambda _result: done.set())
        await done.wait()
        await cluster.converge()
        await trio.sleep(0.5)
        storage = storage_of(cluster, 1)
        for family in (MEMBERSHIP, MEMBERSHIP_COPY):
            [key] = keys_of(storage, family)
            intact = damage(storage, key)
            await cluster.until(partial(holds, storage, key, intact))


# -- full disks ----------------------------------------------------------------------------

RESERVE = 200_000
SMALL = Limits(disk_reserve_bytes=RESERVE)


def set_free_bytes(storage: MemoryStorage, free: int) -> None:
    """Shrink the disk so that ``free`` bytes are left."""
    storage.capacity_bytes = storage.size_bytes() + free


async def test_majority_of_full_disks_refuses_only_offers_that_add_data(autojump_clock: object) -> None:
    async with running(3, SMALL) as cluster:
        leader = await fill(cluster)
        storage = storage_of(cluster, int(leader.config.node))
        set_free_bytes(storage_of(cluster, leader.config.node % 3 + 1), RESERVE - 1)
        await cluster.until(lambda: "disk of node" in leader.status().health)
        set_free_bytes(storage, RESERVE - 1)
        await cluster.until(lambda: "data are refused" in leader.status().health)
        with pytest.raises(SpaceFull) as refused:
            await submit(leader, put("more"))
        assert refused.value.node == leader.config.node
        assert leader.space.get(b"more") is None
        # Deletes, compaction and reads go on.
        [revision] = await submit(leader, Offer(mutations=(Delete(b"key 1"),)))
        assert isinstance(revision, int)
        assert await barrier(leader) >= revision
        compacted = trio.Event()
        leader.compact(leader.space.revision, lambda _result: compacted.set())
        await compacted.wait()
        # It recovers by itself.
        set_free_bytes(storage, 1 << 30)
        await cluster.until(lambda: "refused" not in leader.status().health)
        await submit(leader, put("more"))


async def test_disk_that_fills_between_periodic_measurements_is_detected(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A fast journal can write more in one second than the reserve holds."""
    monkeypatch.setattr("journal.repair.disk_repair.SPACE_CHECK_INTERVAL_S", 3_600.0)
    async with running(1, SMALL) as cluster:
        leader = await cluster.leader()
        storage = storage_of(cluster, 1)
        set_free_bytes(storage, 2 * RESERVE)
        with pytest.raises(SpaceFull):
            for number in range(400):
                await submit(leader, put(f"key {number}", "v" * 1_000))
                await trio.sleep(leader.config.tick_interval_s)
        assert (storage.free_bytes() or 0) > RESERVE / 2


async def test_retry_of_an_accepted_offer_is_answered_on_a_full_disk(autojump_clock: object) -> None:
    async with running(1, SMALL) as cluster:
        leader = await cluster.leader()
        first = await submit(leader, put("a"), client=b"c")
        set_free_bytes(storage_of(cluster, 1), 10_000)
        await cluster.until(lambda: leader.parts.care.is_full)
        assert await submit(leader, put("a"), client=b"c") == first
        with pytest.raises(SpaceFull):
            await submit(leader, put("a"), client=b"c", first=2)


async def test_full_voter_blocks_writes_only_while_the_quorum_needs_it(autojump_clock: object) -> None:
    async with running(3, SMALL) as cluster:
        leader = await fill(cluster)
        other, third = (number for number in cluster.storages if number != leader.config.node)
        await cluster.kill(third)
        await trio.sleep(2)
        set_free_bytes(storage_of(cluster, other), RESERVE - 1)
        await cluster.until(lambda: f"disk of node {other} full" in leader.status().health)
        assert "disk full" in cluster.nodes[other].status().health
        with pytest.raises(SpaceFull):
            await submit(leader, put("more"))
        await cluster.start(third)
        await cluster.until(lambda: "refused" not in leader.status().health)
        await submit(leader, put("more"))


class Stops(Workload):
    def is_urgent(self, key: bytes, *, exists: bool) -> bool:
        return exists and key.startswith(b"task")


async def test_full_disk_accepts_a_bounded_amount_of_writes_to_keys_declared_urgent(
    autojump_clock: object,
) -> None:
    async with running(1, SMALL, workload=Stops()) as cluster:
        leader = await cluster.leader()
        await submit(leader, put("task 1"), put("other"))
        set_free_bytes(storage_of(cluster, 1), RESERVE - 1)
        await cluster.until(lambda: leader.parts.care.is_full)
        for refused in ("other", "task 2"):
            with pytest.raises(SpaceFull):
                await submit(leader, put("task 1"), put(refused))
        taken = 0
        with pytest.raises(SpaceFull):
            while taken < 100:
                await submit(leader, put("task 1", "v" * 1_000))
                taken += 1
        assert 5 < taken <= RESERVE / 16 / 1_000
        await submit(leader, Offer((Put(KEY, Retention().pack()),)))
        leader.compact(leader.space.revision, lambda _result: None)
        await cluster.until(lambda: leader.space.compacted)
        await submit(leader, put("task 1", "v" * 1_000))


async def test_full_disk_with_a_history_limit_gives_a_retryable_error_first_and_space_full_later(
    autojump_clock: object,
) -> None:
    async with running(1, SMALL, bounds_history=True) as cluster:
        leader = await cluster.leader()
        await submit(leader, put("first"))
        set_free_bytes(storage_of(cluster, 1), RESERVE - 1)
        await cluster.until(lambda: leader.parts.care.is_full)
        with pytest.raises(Overloaded, match="disk_reserve_bytes"):
            await submit(leader, put("more"))
        await trio.sleep(capacity.RETRYABLE_FOR_S)
        with pytest.raises(SpaceFull):
            await submit(leader, put("more"))


async def hold_back(cluster: Cluster, number: int) -> Node:
    """Delete more than fits on the disk of node ``number``; return the leader."""
    leader = await cluster.leader()
    for index in range(20):
        await submit(leader, put(f"big {index}", "v" * 50_000))
    await submit(leader, put("small"))
    await trio.sleep(1)
    set_free_bytes(storage_of(cluster, number), 2 * RESERVE)
    await trio.sleep(2)
    await submit(leader, Offer((DeleteRange(b"big ", b"big!"),)))
    await cluster.until(lambda: cluster.nodes[number].parts.writer.is_holding_back)
    return leader


@pytest.mark.parametrize("way_out", ["compaction", "space"])
async def test_a_deletion_that_does_not_fit_waits_in_memory_and_survives_a_crash(
    autojump_clock: object, way_out: str
) -> None:
    async with running(1, SMALL) as cluster:
        await hold_back(cluster, 1)
        await cluster.kill(1)
        storage = storage_of(cluster, 1)
        await cluster.start(1)
        leader = await cluster.leader()
        await barrier(leader)
        await cluster.until(lambda: "data are refused" in leader.status().health)
        assert leader.parts.writer.is_holding_back
        assert leader.space.get(b"big 3") is None and leader.space.get(b"big 3", at=20) is not None
        with pytest.raises(Unavailable, match="disk is full"):
            leader.read_snapshot(1, b"", lambda _part: None)
        with pytest.raises(ChangeRefused, match="synod compact"):
            leader.change_members(AddLearner(NodeId(2), endpoint_of(2)), lambda _result: None)
        if way_out == "compaction":
            leader.compact(leader.space.revision, lambda _result: None)
        else:
            set_free_bytes(storage, 1 << 30)
        await cluster.until(lambda: leader.parts.writer.flushed == leader.space.applied)
        await cluster.until(
            lambda: "data are refused" not in leader.status().health and not leader.is_compacting
        )
        await submit(leader, put("more"))
        assert not cluster.failures
        assert len(keys_of(storage, CURRENT)) <= 2 or way_out == "space", "the tombstones are swept"


async def test_follower_without_space_for_a_deletion_still_learns_the_compaction_that_frees_space(
    autojump_clock: object,
) -> None:
    async with running(3, replace(SMALL, learned_bytes_max=2_000, learn_bytes_max=1_000)) as cluster:
        leader = await cluster.leader()
        number = leader.config.node % 3 + 1
        for index in range(20):
            await submit(leader, put(f"big {index}", "v" * 50_000))
        await trio.sleep(1)
        set_free_bytes(storage_of(cluster, number), 2 * RESERVE)
        await cluster.kill(number)
        await submit(leader, Offer((DeleteRange(b"big ", b"big!"),)))
        for index in range(60):
            await submit(leader, put(f"later {index}", "v" * 200))
        await cluster.start(number)
        follower = cluster.nodes[number]
        await cluster.until(lambda: follower.parts.writer.is_holding_back)
        leader.compact(leader.space.revision, lambda _result: None)
        await cluster.until(lambda: follower.space.compacted and not follower.parts.writer.is_holding_back)


async def test_leader_refuses_deletes_if_a_full_follower_in_its_quorum_holds_too_many_in_memory(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(capacity, "HELD_BYTES_MAX", 500_000)
    async with running(2, SMALL) as cluster:
        leader = await hold_back(cluster, (await cluster.leader()).config.node % 2 + 1)
        await trio.sleep(1)
        with pytest.raises(SpaceFull):
            await submit(leader, Offer((Delete(b"small"),)))
        leader.compact(leader.space.revision, lambda _result: None)
        await trio.sleep(1)
        await submit(leader, Offer((Delete(b"small"),)))


async def test_disk_without_any_space_stops_the_node_at_once(autojump_clock: object) -> None:
    async with running(3, SMALL) as cluster:
        leader = await fill(cluster)
        number = int(leader.config.node)
        set_free_bytes(storage_of(cluster, number), 10)
        with pytest.raises(Exception):  # noqa: B017  # unknown, or no leader: it depends on the moment
            await submit(leader, put("x" * 200))
        await cluster.ended[number].wait()
        assert isinstance(cluster.failures[number], StorageFailed)
        assert (await cluster.leader(other_than=number)).config.node != number


async def test_large_fold_result_is_written_at_once_and_a_small_one_waits_for_a_log_write(
    autojump_clock: MockClock,
) -> None:
    """Nothing else triggers a write here: there is no further slot, and the next flush is an hour away."""
    async with running(1, flush_interval_s=3600.0) as cluster:
        leader = await cluster.leader()
        await submit(leader, put("first"))
        await trio.sleep(5)
        batches = leader.parts.writer.batches
        await submit(leader, put("small"))
        await trio.sleep(5)
        assert leader.parts.writer.batches == batches + 1, "one write for the log, and none for the space"
        assert leader.parts.writer.flushed < leader.space.applied
        await submit(leader, *(put(f"large/{number}") for number in range(SPACE_RECORDS_ALONE)))
        await trio.sleep(5)
        assert leader.parts.writer.flushed == leader.space.applied
        stored = Space.load(leader.parts.writer.storage)
        assert (stored.applied, stored.chain) == (leader.space.applied, leader.space.chain)


async def test_single_node_still_serves_a_keys_latest_value_after_a_restart_with_a_damaged_log_entry(
    autojump_clock: MockClock,
) -> None:
    async with running(1) as cluster:
        leader = await cluster.leader()
        for offer in (put("key", "1"), put("key", "2"), put("other"), put("another")):
            await submit(leader, offer)
        await cluster.kill(1)
        storage = storage_of(cluster, 1)
        damage(storage, keys_of(storage, ACCEPTED)[1])
        await cluster.start(1)
        record = (await cluster.leader()).space.get(b"key")
        assert record is not None and record.value == b"2"
