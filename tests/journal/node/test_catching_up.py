"""Catching up and compaction use bounded memory and do not block commits."""

from collections.abc import Callable, Iterator

import pytest
import trio
from trio.testing import MockClock

from journal.limits import Limits
from journal.node.disk.maintenance import QUIET_BYTES
from journal.paxos.core import Paxos
from journal.snapshots.records import walk
from journal.space import Space, unstored
from journal.storage.memory import MemoryStorage
from journal.storage.records import HISTORY, OUTCOME, SWEPT, verify_checksum
from journal.storage.state import read_state
from journal.types import Slot

from .cluster import put, running, submit
from .test_node import SlowDisk
from .test_snapshots import SMALL, compact, load, one_behind, trimmed

pytestmark = pytest.mark.slow

BYTES = 5_000
LEARNING = Limits(learn_bytes_max=4 * BYTES, learned_bytes_max=8 * BYTES)


async def _learned_at_most(monkeypatch: pytest.MonkeyPatch) -> int:
    """Let a node learn 60 entries while it folds one per turn; return the peak backlog in bytes."""
    async with running(3, LEARNING) as cluster:
        leader = await cluster.leader()
        await cluster.converge()
        late = max(number for number in cluster.nodes if number != leader.config.node)
        await cluster.kill(late)
        for number in range(60):
            await submit(leader, put("big", chr(97 + number % 26) * BYTES))
        await cluster.start(late)
        node = cluster.nodes[late]
        node.parts.folding.work_max = 1
        await cluster.until(lambda: node.parts.core._positions)  # its start record is durable
        peak = 0

        def fold(now: float) -> None:
            nonlocal peak
            peak = max(peak, node.parts.folding.bytes)
            original(now)

        original = node._fold
        monkeypatch.setattr(node, "_fold", fold)
        # Slow its disk too: entries that are folded but not stored also count.
        node.parts.writer.storage = disk = SlowDisk()
        disk.delay_s = 0.05
        await cluster.converge()
        await cluster.until(lambda: node.parts.folding.bytes == 0)
        return peak


async def test_learned_but_unfolded_bytes_are_bounded(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    peak = await _learned_at_most(monkeypatch)
    # Entries requested before the limit was reached still arrive.
    assert LEARNING.learned_bytes_max <= peak <= LEARNING.learned_bytes_max + 3 * LEARNING.learn_bytes_max


async def test_unfolded_bytes_exceed_the_limit_if_backpressure_is_disabled(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        Paxos, "_is_backlogged", property(lambda _self: False, lambda _self, _value: None), raising=False
    )
    assert await _learned_at_most(monkeypatch) > 40 * BYTES


class SlowReads(MemoryStorage):
    """Storage whose background reads take five seconds."""

    delay_s = 5.0
    reading = 0

    async def aside[T](self, job: Callable[[], T]) -> T:
        SlowReads.reading += 1
        await trio.sleep(self.delay_s)
        return await super().aside(job)


async def test_commits_continue_while_a_snapshot_is_read(autojump_clock: MockClock) -> None:
    """Background reads take 5 s here: for the snapshot, the scrubber and the free-space measurement."""
    async with one_behind() as (cluster, _revisions):
        for number in (1, 2):
            cluster.storages[number].__class__ = SlowReads
        leader = await cluster.leader()
        ballot = leader.parts.core.ballot
        SlowReads.reading = 0
        await cluster.start(3)
        await cluster.until(
            lambda: any(node.parts.snapshots.peers_views.open for node in cluster.nodes.values())
        )
        for number in range(30):
            began = trio.current_time()
            await submit(leader, put(f"meanwhile{number}"))
            assert trio.current_time() - began < 0.5
            await trio.sleep(0.2)
        assert SlowReads.reading > 2
        assert (await cluster.leader()).parts.core.ballot == ballot
        SlowReads.delay_s = 0.0
        await cluster.until(lambda: cluster.nodes[3].parts.catch_up.fetched, within_s=120)
        await cluster.converge()


async def test_compaction_progresses_under_load(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Under load, fold results are queued for the disk at every tick. Some compacted records are deleted
    anyway, but no more until those deletions have been submitted."""
    monkeypatch.setattr("journal.node.disk.maintenance.COMPACT_RECORDS_PER_STEP", 1)
    monkeypatch.setattr("journal.node.disk.maintenance.COMPACT_STEPS_PER_TURN", 2)
    async with running(1, SMALL) as cluster:
        revisions = await load(cluster, 90)
        await compact(cluster, revisions[-1])
        node = cluster.nodes[1]
        maintenance, writer = node.parts.maintenance, node.parts.writer
        assert maintenance.is_compacting
        queued: list[int] = []
        for _tick in range(3):
            writer.space([(b"x", None)], 0.0)  # stands for a fold's result
            for _ in range(2):
                before = len(writer.space_writes)
                maintenance.advance(0.0)
                queued.append(len(writer.space_writes) - before)
            await writer.write_rest()
            writer.flush()
            await writer.write_rest()
        assert all(queued[::2]) and not any(queued[1::2]), queued
        await cluster.until(lambda: not node.is_compacting)


async def test_values_held_only_in_the_log_are_copied_to_the_key_space_only_when_idle(
    autojump_clock: MockClock,
) -> None:
    """Values that exist only in the log must be copied out before it is trimmed. Under load that waits,
    because most are overwritten soon."""
    async with running(3, SMALL) as cluster:
        revisions = await load(cluster, 90)
        node = await cluster.leader()
        maintenance, writer, late = node.parts.maintenance, node.parts.writer, node.space.versions.unstored
        await writer.write_rest()
        settled = late.settled
        await compact(cluster, revisions[-1])
        for _tick in range(200):
            writer.logged_bytes += QUIET_BYTES + 1
            maintenance.advance(0.0)
            await writer.write_rest()
        assert late.settled == settled and late.has_unsettled(node.space.compacted)
        await cluster.until(lambda: not late.has_unsettled(node.space.compacted))
        await cluster.until(lambda: node.space.slots.first > settled + 1)


async def test_an_idle_node_leaves_little_of_the_log_to_replay_at_its_next_start(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not under load, when most values are overwritten soon; nor on a low disk, since it takes space."""
    async with running(3) as cluster:
        node = await cluster.leader()
        for number in range(60):
            await submit(node, put(f"key-{number % 30}", str(number)))
        maintenance, writer, storage = node.parts.maintenance, node.parts.writer, node.space.reader

        async def replayed() -> int:
            writer.flush()
            await writer.write_rest()
            return len(unstored.read_unstored(storage, read_state(storage))[0])

        await trio.sleep(1)
        assert await replayed() == 30
        monkeypatch.setattr(unstored, "IDLE_BYTES", 5 * unstored.SLOT_BYTES)
        monkeypatch.setattr(unstored, "IDLE_STEP_BYTES", 2 * unstored.SLOT_BYTES)
        writer.logged_bytes += QUIET_BYTES + 1
        maintenance.advance(0.0)
        with monkeypatch.context() as low:
            low.setattr(type(node.parts.disk_space), "is_low", True)
            await trio.sleep(1)
            assert await replayed() == 30
        maintenance.advance(0.0)
        assert await replayed() == 28
        await trio.sleep(5)
        assert 3 <= await replayed() <= 7
        restarted = Space.load(storage)
        assert [restarted.get(b"key-%d" % key).value for key in range(30)] == [
            b"%d" % n for n in range(30, 60)
        ]


class Starts:
    """A reader that records the start key of each iteration."""

    def __init__(self, storage: MemoryStorage) -> None:
        self.get = storage.get
        self.starts: list[bytes] = []
        self._storage = storage

    def iterate(
        self, start: bytes, stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        self.starts.append(start)
        return self._storage.iterate(start, stop, reverse=reverse)


async def test_storage_scans_start_after_compacted_and_trimmed_key_ranges(autojump_clock: MockClock) -> None:
    """LevelDB visits every tombstone in an iteration's path, and a million of them take seconds."""
    async with running(3, SMALL) as cluster:
        revisions = await load(cluster, 60)
        await compact(cluster, revisions[-1])
        await trimmed(cluster)
        storage = cluster.storages[1]
        assert isinstance(storage, MemoryStorage)
        reader = Starts(storage)
        list(walk(reader))
        swept = storage.get(SWEPT)
        assert swept is not None
        [history] = [start for start in reader.starts if start[:1] == HISTORY]
        assert history == verify_checksum(SWEPT, swept) > HISTORY
        reader.starts.clear()
        space = cluster.nodes[1].space
        first = space.slots.first
        space.reader = reader
        space.slots.restore()
        assert space.slots.first == first > 1
        [outcome] = [start for start in reader.starts if start[:1] == OUTCOME]
        assert Slot(int.from_bytes(outcome[1:], "big")) == first
