"""What a node's background work, start and memory cost does not grow with the journal's past."""

import sys
import tracemalloc
from unittest.mock import Mock

import trio
from structlog.testing import capture_logs

from journal.limits import Limits
from journal.node.disk.maintenance import COPY_ROUND_S
from journal.node.lease.clock import LeaseClock
from journal.offers import Delete, LeaseGrant, LeaseRevoke, Offer, Put
from journal.repair.scrub import LOOKUPS_PER_RECORD, SCRUB_BYTES_PER_STEP, Scrub
from journal.space import Space
from journal.space.copies import piece_key
from journal.storage.records import ENDED, SPANS, family_end
from journal.storage.state import read_state
from journal.storage.usage import Usage
from tests.journal.node.cluster import put, running, submit
from tests.journal.space.world import World
from tests.support.work import calls_during

RECORDS_PER_STEP = Limits().scrub_records_per_step


def lookups_by_scrub_step(world: World) -> list[list[int]]:
    """Return, for each step of a pass, the sizes of the records that it looked up."""
    world.flush()
    scrub, steps = Scrub(world.storage), []

    def get(key: bytes) -> bytes | None:
        value = world.storage.get(key)
        steps[-1].append(len(value or b""))
        return value

    while not scrub.passes:
        steps.append([])
        assert not scrub.verify_next(Mock(get=get, iterate=world.storage.iterate), RECORDS_PER_STEP)
    return steps


def test_scrub_step_ends_after_many_lookups() -> None:
    world = World()
    for slot in range(RECORDS_PER_STEP):
        world.offer(Offer(tuple(Put(b"%d/%d" % (slot, key), b"") for key in range(50))))
    assert max(map(len, lookups_by_scrub_step(world))) <= LOOKUPS_PER_RECORD * RECORDS_PER_STEP + 60


def test_scrub_step_ends_after_looking_up_large_entries() -> None:
    world = World()
    for _ in range(RECORDS_PER_STEP):
        world.offer(Offer((Put(b"key", bytes(SCRUB_BYTES_PER_STEP // 8)),)))
    assert max(map(sum, lookups_by_scrub_step(world))) < 1.5 * SCRUB_BYTES_PER_STEP


def test_ended_leases_leave_no_room_that_each_tick_would_scan() -> None:
    world, clock, leases = World(), LeaseClock(10_000), range(1, 2_001)
    clock.lead(0.0)
    for offers in (
        [Offer((LeaseGrant(lease, 60_000),)) for lease in leases],
        [Offer((LeaseRevoke(lease),)) for lease in leases[2:]],
    ):
        for first in range(0, len(offers), 500):
            world.offer(*offers[first : first + 500])
        for _ in range(100):
            clock.tick(world.space.leases, 0.0)
    for table in (world.space.leases, clock._deadlines):
        assert list(table) == [1, 2] and sys.getsizeof(table) < 10_000


def test_start_takes_few_calls_and_little_memory_for_each_past_client() -> None:
    world, clients = World(), 500
    for number in range(clients):
        world.offer(put("key"), client=b"%016d" % number)
    world.compact(world.space.revision)
    world.flush()
    assert calls_during(lambda: Space.load(world.storage)) < 11 * clients
    tracemalloc.start()
    try:
        space = Space.load(world.storage)
        size, _peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert space.sessions == clients and size < 1_000 * clients


def test_trimmed_lists_of_superseded_versions_count_as_garbage() -> None:
    world = World(log_reach_bytes=500)
    for _ in range(40):
        world.offer(put("key"))
    world.flush()
    before = dict(world.storage.iterate(ENDED, family_end(ENDED)))
    world.compact(30)
    world.flush()
    world.compact_all(100)
    world.trim_step(100)
    world.flush()
    trimmed = {key for key in before if world.storage.get(key) is None}
    state = read_state(world.storage)
    assert state is not None and 0 < len(trimmed) < len(before)
    ranges = Usage(world.storage, Mock(), state).removed()
    assert {key for key in before for start, stop in ranges if start <= key < stop} == trimmed


async def test_node_logs_the_build_of_a_missing_index_but_not_later_reindexing(autojump_clock) -> None:
    def index_events() -> list[str]:
        return [line["event"] for line in lines if line["event"].startswith("index.")]

    async def come_and_go() -> None:
        node = await cluster.leader()
        keys = [b"%d/%d" % (node.space.revision, number) for number in range(600)]
        await submit(node, *(Offer((Put(key, b""),)) for key in keys))
        await submit(node, *(Offer((Delete(key),)) for key in keys))
        await cluster.until(lambda: not node.is_compacting)

    with capture_logs() as lines:
        async with running(1) as cluster:
            await come_and_go()
            await cluster.kill(1)
            assert not index_events()
            await cluster.storages[1].write([(SPANS, None)], sync=True)
            await cluster.start(1)
            await cluster.until(index_events)
            await come_and_go()
    assert index_events() == ["index.building", "index.built"]


async def test_node_copies_a_busy_span_once_a_round_and_drops_the_copy_when_its_disk_fills(
    autojump_clock,
) -> None:
    keys = [b"%03d" % number for number in range(40)]
    async with running(1) as cluster:
        node, storage = await cluster.leader(), cluster.storages[1]
        await submit(node, *(Offer((Put(key, b""),)) for key in keys))
        await submit(node, *(Offer((Delete(key),)) for key in keys[::2]))
        await cluster.until(lambda: storage.get(piece_key(keys[1])))
        copies, end = set(), trio.current_time() + 2 * COPY_ROUND_S
        while trio.current_time() < end:
            await submit(node, *(Offer((Put(key, b""),)) for key in keys[1:6:2]))
            await trio.sleep(0.1)
            copies.add(storage.get(piece_key(keys[1])))
        assert 2 <= len(copies) <= 4
        storage.free_bytes = lambda: 10_000
        await cluster.until(lambda: not storage.get(piece_key(keys[1])))
