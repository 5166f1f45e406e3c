"""A node's *position* (process start id, fsync count), as its peers record it, distinguishes a data directory
restored from an old copy from one that only crashed."""

import random
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from journal.limits import Limits
from journal.paxos.messages import Reached
from journal.program.logs import get_logger
from journal.repair.old_copies import OLD_COPY, STARTS_KEPT, STARTS_KNOWN, StoragePositions, holds
from journal.repair.rebuild import mark, rebuild
from journal.storage.memory import MemoryStorage
from journal.storage.records import KNOWN, STARTS, number_key
from journal.types import NodeId

from .cluster import Cluster, put, running, submit

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)
MEMBERS = (ONE, TWO, THREE)
NOTE = [(b"x", b"any")]


class Folder:
    """A node's storage, which a test starts, writes to, copies and restores."""

    def __init__(self, node: NodeId = ONE) -> None:
        self.node = node
        self.storage = MemoryStorage()
        self.starts = 0

    def start(self) -> StoragePositions:
        self.starts += 1
        self.positions = StoragePositions(
            self.storage, self.node, 1000 * self.node + self.starts, get_logger()
        )
        self.storage.write_now([self.positions.start_write()], sync=True)
        self.positions.begun()
        return self.positions

    def write(self, times: int = 1) -> Reached:
        """Sync ``times`` batches; return the start id and fsync count that the node then reports to peers."""
        for _ in range(times):
            self.storage.write_now(NOTE, sync=True)
        self.positions.advance()
        return self.positions.reached[self.node]

    def crash(self) -> None:
        self.storage = self.storage.crashed()


@pytest.mark.parametrize(
    ("reported", "held"),
    [
        ((7, 10), True),  # the last batch before the second start
        ((7, 11), False),  # the first run never got this far: an older copy was restored
        ((8, 11), True),
        ((8, 20), True),
        ((8, 21), False),  # ahead of the current position
        ((9, 15), False),  # a run that this storage never had
        ((6, 3), True),  # before the oldest recorded start
    ],
)
def test_rollback_check_passes_only_if_this_disk_made_the_reported_fsync_in_the_reported_process_run(
    reported: tuple[int, int], held: bool
) -> None:
    assert holds(((7, 5), (8, 10)), 20, *reported) is held


def test_restored_copy_is_detected_by_an_fsync_reported_after_the_copy_was_taken() -> None:
    folder = Folder()
    folder.start()
    folder.write(3)
    copy = folder.storage.crashed()
    reported = folder.write()  # one batch is enough
    assert folder.positions.rollback_evidence([reported]) is None

    folder.storage = copy
    assert folder.start().rollback_evidence([reported]) == reported
    folder.write(100)  # it now has more batches, but in another run
    assert folder.positions.rollback_evidence([reported]) == reported
    text = folder.positions.describe(reported, TWO)
    assert "node 2 has seen it further ahead (at a batch 5 that this copy lacks)" in text
    assert "synod member replace 1 NEW=HOST:PORT" in text


def test_rollback_of_a_running_vm_is_detected_by_its_reported_fsync_count() -> None:
    folder = Folder()
    folder.start()
    reported = folder.write(9)
    folder.storage.synced -= 3
    assert folder.positions.rollback_evidence([reported]) == reported


def test_second_of_two_concurrently_running_copies_is_detected() -> None:
    first, second = Folder(), Folder()
    first.start()
    first.write(4)
    second.storage, second.starts = first.storage.crashed(), 7
    first.start()
    second.start()
    reported = first.write(2)
    second.write(5)
    assert first.positions.rollback_evidence([reported]) is None
    assert second.positions.rollback_evidence([reported]) == reported


def test_crash_is_never_mistaken_for_a_restore_from_an_old_copy() -> None:
    """A node reports only fsyncs that have completed, so a power loss cannot undo one."""
    rng = random.Random(4)
    folder, reported = Folder(), []
    folder.start()
    for _ in range(500):
        match rng.randrange(4):
            case 0:
                folder.storage.write_now(NOTE, sync=False)
            case 1:
                folder.storage = folder.storage.crashed(rng.randint(0, folder.storage.unsynced_batches))
                folder.start()
            case 2:  # it crashes before its start is durable, having announced nothing
                folder.storage = folder.storage.crashed()
                silent = StoragePositions(folder.storage, ONE, rng.getrandbits(64), get_logger())
                silent.advance()
                assert ONE not in silent.reached
                folder.start()
            case _:
                reported.append(folder.write(rng.randint(0, 3)))
        assert folder.positions.rollback_evidence(reported) is None
    assert folder.starts > STARTS_KEPT  # positions older than the recorded starts are assumed valid


def test_peers_fsync_counts_are_persisted_and_reported_back_to_them() -> None:
    folder = Folder()
    folder.start()
    positions = folder.positions
    here, there = Reached(TWO, 5, 10), Reached(TWO, 5, 12)
    assert len(positions.hear([here, Reached(ONE, 1, 99), Reached(NodeId(4), 1, 1)], MEMBERS)) == 1
    assert positions.hear([here], MEMBERS) == []  # nothing new: an idle cluster writes nothing
    folder.storage.write_now(positions.hear([there], MEMBERS), sync=True)
    assert positions.hear([here], MEMBERS) == []  # an outdated position
    assert positions.reached[TWO] == there and set(positions.reached) == {ONE, TWO}

    folder.crash()
    positions = folder.start()
    assert positions.known_of(TWO) == (there,) and positions.reached[TWO] == there
    assert positions.known_of(THREE) == ()

    for start in range(6, 10):
        positions.hear([Reached(TWO, start, 20 + start)], MEMBERS)
    assert len(positions.known_of(TWO)) == STARTS_KNOWN
    folder.storage.write_now(positions.follow([ONE, THREE]), sync=True)
    assert positions.known_of(TWO) == () and set(positions.reached) == {ONE}
    assert folder.storage.get(number_key(KNOWN, TWO)) is None


@pytest.mark.parametrize("key", [STARTS, number_key(KNOWN, TWO)])
def test_damaged_record_of_fsync_counts_is_discarded_at_startup(key: bytes) -> None:
    """Rollback detection is a second line of defence, so the node continues without the record."""
    folder = Folder()
    folder.start()
    folder.storage.write_now(folder.positions.hear([Reached(TWO, 5, 10)], MEMBERS), sync=True)
    folder.storage.write_now([(key, b"damaged")], sync=True)
    folder.crash()
    assert folder.start().rollback_evidence([Reached(ONE, 1001, 2)]) is None


async def test_node_restored_from_an_old_copy_stops_participating_and_the_others_continue(
    autojump_clock: MockClock,
) -> None:
    """The node learns of its rollback from the leader's heartbeat, since this transport has no handshake."""
    async with running(3) as cluster:
        leader = await cluster.leader()
        number = next(number for number in cluster.nodes if number != leader.config.node)
        await submit(leader, put("a"))
        copy = memory(cluster, number).crashed()
        await submit(leader, put("b"))
        await trio.sleep(1)
        await cluster.kill(number)
        cluster.storages[number] = copy
        await cluster.start(number)
        old = cluster.nodes[number]
        await cluster.until(lambda: old.disowned)
        assert OLD_COPY in old.status().health and "synod member replace" in old.status().health
        assert old.alarms()[0].name == "disowned"
        await submit(leader, put("c"))

        await cluster.kill(number)  # the state survives a restart
        await cluster.start(number)
        assert cluster.nodes[number].disowned == old.disowned


async def test_leader_whose_vm_was_rolled_back_stops_participating_and_is_replaced(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        leader = await cluster.leader()
        for number in range(5):
            await submit(leader, put(f"{number}"))
        await trio.sleep(1)
        memory(cluster, int(leader.config.node)).synced -= 3
        await cluster.until(lambda: leader.disowned)
        await submit(await cluster.leader(other_than=leader.config.node), put("b"))


async def test_every_member_persists_the_fsync_counts_of_all_others(autojump_clock: MockClock) -> None:
    """The fsync counts of peers that a node cannot reach arrive in the leader's heartbeats."""
    async with running(3) as cluster:
        leader = await cluster.leader()
        one, other = (node for node in cluster.nodes.values() if node is not leader)
        numbers = int(one.config.node), int(other.config.node)
        cluster.network.cut |= {numbers, numbers[::-1]}
        await submit(leader, put("a"))
        await trio.sleep(0.5)
        reported = Reached(other.config.node, 0, memory(cluster, numbers[1]).synced)
        assert one.known_of(other.config.node)[-1].batches == reported.batches

        for number in cluster.storages:  # power loss
            await cluster.kill(number)
            cluster.storages[number] = memory(cluster, number).crashed(99)
        await cluster.start()
        assert cluster.nodes[numbers[0]].known_of(other.config.node)[-1].batches == reported.batches
        await submit(await cluster.leader(), put("b"))
        await trio.sleep(5)
        assert not any(node.disowned for node in cluster.nodes.values())


async def test_an_idle_cluster_writes_nothing(autojump_clock: MockClock) -> None:
    """Storing a peer's fsync count must not cause an fsync, which the peers would then store in turn."""
    async with running(3) as cluster:
        await submit(await cluster.leader(), put("a"))
        await trio.sleep(2)
        synced = [memory(cluster, number).synced for number in cluster.storages]
        batches = [node.parts.writer.batches for node in cluster.nodes.values()]
        await trio.sleep(60)
        assert [memory(cluster, number).synced for number in cluster.storages] == synced
        assert [node.parts.writer.batches for node in cluster.nodes.values()] == batches


def memory(cluster: Cluster, number: int) -> MemoryStorage:
    storage = cluster.storages[number]
    assert isinstance(storage, MemoryStorage)
    return storage


async def test_fsyncs_of_a_key_space_rebuild_do_not_hide_a_rollback():
    storage = MemoryStorage()
    await storage.write([StoragePositions(storage, 1, 77, Mock()).start_write()], sync=True)
    await mark(storage)
    await rebuild(storage, Limits())
    positions = StoragePositions(storage, 1, 78, Mock())
    assert storage.synced == 3
    assert [bool(positions.rollback_evidence([Reached(1, 77, batches)])) for batches in (1, 2, 3)] == [
        False,
        True,
        True,
    ]


async def test_finishing_a_rebuild_begun_by_an_older_version_does_not_hide_a_rollback():
    storage = MemoryStorage()
    await mark(storage)
    await storage.write([StoragePositions(storage, 1, 77, Mock()).start_write()], sync=True)
    await rebuild(storage, Limits())
    assert StoragePositions(storage, 1, 78, Mock()).rollback_evidence([Reached(1, 77, storage.synced)])
