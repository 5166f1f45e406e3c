"""The end of a large lease takes little memory, delays no later write, and survives a crash at any point."""

import tracemalloc

import msgpack
import pytest
import trio

from journal.limits import Limits
from journal.offers import Adjust, LeaseGrant, LeaseRevoke, Offer, Put
from journal.repair.rebuild import mark, rebuild
from journal.snapshots.records import walk
from journal.space import Space
from journal.storage.memory import MemoryStorage
from journal.storage.records import BINDING, CURRENT, HISTORY
from tests.journal.node.cluster import Cluster, put, submit

KB = 1024
COUNT, SIZE = 200, 20 * KB
KEYS = [b"cache/%03d" % number for number in range(COUNT)]
FILLED = COUNT + 1
"""The revision at which the lease has all its keys."""


class Disk(MemoryStorage):
    """A disk on which a write takes 10 ms. It notes the size of the largest."""

    largest = 0
    hangs_until = None

    async def write(self, writes, *, sync):
        if self.hangs_until is not None:
            await self.hangs_until.wait()
        self.largest = max(self.largest, sum(len(value or b"") for _key, value in writes))
        await trio.sleep(0.01)
        await super().write(writes, sync=sync)

    def old_versions(self):
        return sum(1 for _record in self.iterate(HISTORY, b"w"))


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr("journal.space.moves.KEPT_BYTES_MAX", 3 * SIZE)
    monkeypatch.setattr("journal.space.moves.BATCH_BYTES", 2 * SIZE)


def value(key):
    return key.ljust(SIZE, b".")


@pytest.fixture
async def cluster(nursery):
    """One node, just restarted, whose lease 1 has ``KEYS``."""
    cluster = Cluster(nursery, 1)
    cluster.storages[1] = Disk()
    await cluster.start()
    await submit(await cluster.leader(), Offer((LeaseGrant(1, 3_600_000),)))
    for key in KEYS:
        await submit(cluster.nodes[1], Offer((Put(key, value(key), 1),)))
    await trio.sleep(2)
    await cluster.kill(1)
    await cluster.start()
    await cluster.leader()
    return cluster


async def revoke(cluster):
    assert await submit(cluster.nodes[1], Offer((LeaseRevoke(1),))) == [FILLED + 1]


def versions(disk):
    return list(walk(disk, families=(BINDING, CURRENT, HISTORY)))


def check_history(space):
    assert [space.get(key) for key in KEYS] == [None] * COUNT
    assert all(space.get(key, FILLED).value == value(key) for key in KEYS)


async def test_lease_ends_in_little_memory_and_in_small_batches(autojump_clock, cluster):
    disk = cluster.storages[1]
    assert cluster.nodes[1].space.leases[1].value_bytes > COUNT * SIZE, "a restart keeps the size"
    tracemalloc.start()
    try:
        await revoke(cluster)
        _now, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < COUNT * SIZE / 4
    await cluster.until(lambda: disk.old_versions() == COUNT)
    assert disk.largest < 8 * SIZE
    assert cluster.nodes[1].space.lease_table.value_bytes == 0


async def test_reads_and_writes_go_on_while_old_values_move(autojump_clock, cluster):
    node, disk = cluster.nodes[1], cluster.storages[1]
    await revoke(cluster)
    await submit(node, put("other"))
    assert disk.old_versions() < COUNT / 10
    while node.parts.writer.flushed < node.space.applied:
        check_history(node.space)
        await trio.sleep(0.2)
    check_history(node.space)


@pytest.mark.parametrize("is_behind", [False, True])
async def test_fold_waits_once_too_much_is_queued_behind_the_moves(
    autojump_clock, cluster, monkeypatch, is_behind
):
    cluster.nodes[1].parts.disk_space._is_disk_behind = lambda: is_behind
    monkeypatch.setattr("journal.node.disk.writer.QUEUED_BYTES_MAX", 20 * SIZE)
    node, disk = cluster.nodes[1], cluster.storages[1]
    await revoke(cluster)
    for number in range(40):
        await submit(node, put(f"new/{number}", "v" * SIZE))
    assert disk.largest < 30 * SIZE and disk.old_versions() == COUNT


@pytest.mark.parametrize("moved", [1, COUNT // 2, COUNT - 10])
async def test_crash_during_the_moves_loses_nothing(autojump_clock, cluster, moved):
    disk = cluster.storages[1]
    before = versions(disk)
    await revoke(cluster)
    await cluster.until(lambda: disk.old_versions() >= moved)
    await cluster.kill(1)
    assert disk.old_versions() < COUNT
    assert versions(disk) == before, "a snapshot has no version of the future"
    await cluster.start()
    await cluster.until(lambda: cluster.nodes[1].space.revision > FILLED)
    check_history(cluster.nodes[1].space)
    await cluster.until(lambda: disk.old_versions() == COUNT)
    check_history(Space.load(disk))


async def test_snapshot_for_a_client_waits_for_the_moves(autojump_clock, cluster):
    parts = []
    await revoke(cluster)
    cluster.nodes[1].read_snapshot(1, b"", parts.append)
    await cluster.until(lambda: parts)
    assert parts[0].header.revision == FILLED + 1


async def test_rebuild_writes_the_end_of_a_lease_in_small_batches(autojump_clock, cluster, monkeypatch):
    monkeypatch.setattr("journal.repair.replay.BYTES_PER_BATCH", 2 * SIZE)
    disk = cluster.storages[1]
    await revoke(cluster)
    await cluster.until(lambda: disk.old_versions() == COUNT)
    await cluster.kill(1)
    before = versions(disk)
    await mark(disk)
    await rebuild(disk, Limits())
    assert versions(disk) == before and disk.largest < 8 * SIZE


async def compute(node, times):
    """Submit small offers, each of which stores a result of ``SIZE``."""
    await submit(node, Offer((Put(b"k", msgpack.packb({"rest": bytes(SIZE)})),)))
    for _ in range(times):
        await submit(node, Offer((Adjust(b"k", {"n": 1}, {}, {}),)))


async def test_computed_values_wait_for_a_slow_disk_only_within_a_limit(autojump_clock, nursery, monkeypatch):
    monkeypatch.setattr("journal.node.disk.writer.QUEUED_BYTES_MAX", 10 * SIZE)
    cluster = Cluster(nursery, 3)
    cluster.storages |= {number: Disk() for number in (1, 2, 3)}
    await cluster.start()
    leader = await cluster.leader()
    slow = leader.config.node % 3 + 1
    cluster.storages[slow].hangs_until = recovered = trio.Event()
    await compute(leader, 40)
    queued = sum(len(value or b"") for _key, value in cluster.nodes[slow].parts.writer.space_writes)
    recovered.set()
    await cluster.converge()
    assert queued < 15 * SIZE


async def test_rebuild_writes_computed_values_in_small_batches(autojump_clock, nursery, monkeypatch):
    monkeypatch.setattr("journal.repair.replay.BYTES_PER_BATCH", 2 * SIZE)
    cluster = Cluster(nursery, 1)
    cluster.storages[1] = disk = Disk()
    await cluster.start()
    await compute(await cluster.leader(), 40)
    await cluster.kill(1)
    disk.largest = 0
    await mark(disk)
    await rebuild(disk, Limits())
    assert disk.largest < 8 * SIZE


@pytest.mark.parametrize("is_leader", [True, False])
async def test_one_offer_overwrites_many_large_values_in_small_batches(autojump_clock, nursery, is_leader):
    cluster = Cluster(nursery, 3, Limits(late_bytes=1, log_reach_bytes=1))
    cluster.storages = {number: Disk() for number in cluster.storages}
    await cluster.start()
    leader = await cluster.leader()
    for key in KEYS:
        await submit(leader, Offer((Put(key, value(key)),)))
    await trio.sleep(2)
    number = next(number for number, node in cluster.nodes.items() if (node is leader) == is_leader)
    disk = cluster.storages[number]
    disk.largest = 0
    await submit(leader, Offer(tuple(Put(key, b"") for key in KEYS)))
    await cluster.until(lambda: disk.old_versions() == COUNT)
    assert disk.largest < 8 * SIZE


async def test_moves_pause_while_the_disk_is_behind(autojump_clock, cluster):
    node, disk = cluster.nodes[1], cluster.storages[1]
    node.parts.disk_space._is_disk_behind = lambda: True
    await trio.sleep(1)
    await revoke(cluster)
    await submit(node, put("other"))
    await trio.sleep(5)
    assert disk.old_versions() == 0
    check_history(node.space)
    node.parts.disk_space._is_disk_behind = lambda: False
    await cluster.until(lambda: disk.old_versions() == COUNT)
