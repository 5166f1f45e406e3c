"""The scrubber detects missing records, and does not report ones that were legitimately deleted."""

from collections import Counter

import pytest
import trio
from trio.testing import MockClock

from journal.errors import RecordDamaged
from journal.limits import Limits
from journal.offers import Delete, LeaseGrant, Offer, Put
from journal.repair.scrub import Scrub
from journal.repair.scrub_pace import SAVE_S
from journal.storage.memory import MemoryStorage
from journal.storage.records import (
    ACCEPTED,
    BINDING,
    CURRENT,
    ENDED,
    HISTORY,
    IDENTIFIER,
    OUTCOME,
    RECENT,
    family_end,
    number_key,
    with_checksum,
)
from journal.types import Revision
from tests.journal.node.cluster import Cluster, put, running, submit
from tests.support.journal.node_calls import call

LIMITS = Limits(
    log_slots_retained=8,
    log_reach_bytes=1_500,
    log_trim_step_slots=5,
    scrub_interval_s=1,
    scrub_records_per_step=97,
)


def sweep(storage: MemoryStorage) -> list[RecordDamaged]:
    scrub, errors = Scrub(storage), []
    while not scrub.passes:
        errors += scrub.step(31)
    return errors


async def run_workload(cluster: Cluster) -> MemoryStorage:
    """Create, update, delete and recreate keys, with a lease, a mid-slot compaction and log trimming."""
    leader = await cluster.leader()
    for number in range(60):
        name = b"key%d" % (number % 11)
        mutation = Delete(name) if number % 7 == 3 else Put(name, b"%d" % number)
        await submit(
            leader, Offer((mutation,)), put(f"once{number}"), Offer((Delete(b"key%d" % (number % 5)),))
        )
    await submit(leader, Offer((LeaseGrant(7, 60_000), Put(b"bound", b"1", 7))))
    await call(leader.compact, Revision(100))
    for number in range(12):
        await submit(leader, put(f"key{number % 3}", "again"), put(f"later{number}"))
    await cluster.until(lambda: not leader.is_compacting and leader.space.slots.first > 1)
    await trio.sleep(1)
    storage = cluster.storages[1]
    assert isinstance(storage, MemoryStorage)
    return storage


async def test_scrub_reports_nothing_on_intact_storage_during_compaction(autojump_clock: MockClock) -> None:
    async with running(1, LIMITS) as cluster:
        await run_workload(cluster)
        node = cluster.nodes[1]
        passes = node.parts.care.scrub.passes
        await cluster.until(lambda: node.parts.care.scrub.passes > passes + 1)
        assert node.parts.care.found == 0 and not cluster.failures


async def test_scrub_does_not_report_a_deleted_key_as_missing_if_only_part_of_its_slot_is_compacted(
    autojump_clock: MockClock,
) -> None:
    async with running(1, LIMITS) as cluster:
        leader = await cluster.leader()
        await submit(leader, put("gone"))
        deleted, _other = await submit(leader, Offer((Delete(b"gone"),)), put("stays"))
        assert isinstance(deleted, int)
        await call(leader.compact, Revision(deleted))
        await cluster.until(lambda: not leader.is_compacting)
        await trio.sleep(1)
        storage = cluster.storages[1]
        assert isinstance(storage, MemoryStorage) and storage.get(CURRENT + b"gone") is None
        assert sweep(storage) == []


@pytest.mark.slow
@pytest.mark.parametrize("family", [IDENTIFIER, ACCEPTED, OUTCOME, HISTORY, ENDED, BINDING, RECENT, CURRENT])
async def test_scrub_detects_missing_records(autojump_clock: MockClock, family: bytes) -> None:
    async with running(1, LIMITS) as cluster:
        storage = await run_workload(cluster)
        compacted = cluster.nodes[1].space.compacted
        await cluster.kill(1)
    detected: Counter[bool] = Counter()
    assert sweep(storage) == []
    for key, sealed in list(storage.iterate(family, family_end(family))):
        storage.write_now([(key, None)], sync=True)
        reported = {error.key for error in sweep(storage)}
        storage.write_now([(key, sealed)], sync=True)
        if family == ENDED:  # the report names either the missing version or a missing recent page
            assert {older[:1] for older in reported} <= {HISTORY, ENDED}
        else:
            assert reported <= {key}
        detected[bool(reported)] += 1
        if family in (ACCEPTED, OUTCOME):
            assert reported, key
        if family == CURRENT and int.from_bytes(sealed[12:20], "big") > compacted + 3:
            assert reported, key  # it was changed since the compaction
    if family in (IDENTIFIER, RECENT, BINDING):
        assert not detected[True], "no other record implies these"
    else:
        assert detected[True] > (2 if family in (ENDED, HISTORY) else 5)
    assert sweep(storage) == []
    # If both records of a slot are lost, the outcome record reveals it.
    if family == IDENTIFIER:
        slot = next(iter(storage.iterate(ACCEPTED, family_end(ACCEPTED))))[0][1:]
        storage.write_now([(ACCEPTED + slot, None), (IDENTIFIER + slot, None)], sync=True)
        assert [error.key for error in sweep(storage)] == [ACCEPTED + slot]


async def load_keys(cluster: Cluster, count: int) -> None:
    leader = await cluster.leader()
    await submit(leader, Offer(tuple(Put(b"%05d" % key, b"value") for key in range(count))))
    await cluster.kill(1)
    await cluster.start(1)


async def test_pass_over_a_store_too_large_for_its_pauses_ends_in_time(autojump_clock: MockClock) -> None:
    async with running(1, Limits(scrub_records_per_step=2, scrub_pass_s_max=10)) as cluster:
        await load_keys(cluster, 1_000)  # with a pause after each step, they take minutes
        began = trio.current_time()
        await cluster.until(lambda: cluster.nodes[1].parts.care.scrub.passes, within_s=10)
        assert trio.current_time() - began > 3


async def test_pass_ends_although_the_node_keeps_restarting(autojump_clock: MockClock) -> None:
    async with running(1, Limits(scrub_records_per_step=2)) as cluster:
        await load_keys(cluster, 300)
        for _start in range(6):
            await trio.sleep(SAVE_S + 2)
            if cluster.nodes[1].parts.care.scrub.passes:
                break
            await cluster.kill(1)
            await cluster.start(1)
        else:
            pytest.fail("no pass has ended")
        assert _start > 1


def test_pass_gets_beyond_a_log_that_grows_faster_than_it_is_checked() -> None:
    storage = MemoryStorage()
    scrub = Scrub(storage)
    for slot in range(0, 100, 10):
        keys = [number_key(ACCEPTED, slot + more) for more in range(10)]
        storage.write_now([(key, with_checksum(key, b"")) for key in keys], sync=True)
        assert not scrub.step(3)
    assert scrub.passes or scrub.cursor >= family_end(ACCEPTED)
