"""Disk usage, space reclamation and the space-reserving file (ballast), on a real LevelDB."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from itertools import pairwise
from unittest.mock import Mock

import pytest
import trio

from journal.errors import StorageFailed
from journal.node.disk.capacity import DiskUsage
from journal.node.disk.full_disks import EMERGENCY_FRACTION
from journal.node.disk.reclaim import Reclaimer
from journal.space import MISSING, Space
from journal.storage.ballast import Ballast
from journal.storage.leveldb import LevelDBStorage
from journal.storage.records import CURRENT, SPANS, family_end
from journal.storage.sizing import (
    MIB,
    ballast_bytes,
    merge_bytes,
    next_ballast_bytes,
    step_bytes,
    table_bytes,
    top_bytes_max,
)
from journal.storage.usage import split
from tests.support.waiting import until

KEYS = [b"a%08d" % number for number in range(200)]


@pytest.fixture
def storage(tmp_path):
    with closing(LevelDBStorage(tmp_path / "db")) as storage:
        for key in KEYS:
            storage.write_now([(key, os.urandom(100_000))], sync=False)
        assert storage.reclaim(b"a", b"b", is_empty=False)
        yield storage


def test_split_divides_a_key_range_into_contiguous_pieces_of_bounded_size(storage):
    pieces = list(split(storage, b"a", b"b", 2 * MIB))
    assert (pieces[0][0], pieces[-1][1]) == (b"a", b"b")
    assert all(one[1] == following[0] for one, following in pairwise(pieces))
    assert all(0 < storage.bytes_in(*piece) <= 4 * MIB for piece in pieces)


def test_garbage_pinned_by_a_view_is_reclaimed_after_the_view_closes(storage):
    with closing(storage.view()):
        storage.write_now([(key, None) for key in KEYS[:-1]], sync=False)
        storage.reclaim(b"a", KEYS[-1], is_empty=True)
        assert storage.size_bytes() > 18 * MIB
    storage.reclaim(b"a", KEYS[-1], is_empty=True)
    assert storage.size_bytes() < MIB
    assert [key for key, _value in storage.iterate(b"a", b"b")] == KEYS[-1:]


async def test_tables_pinned_by_an_iterator_are_deleted_without_further_writes(storage):
    reading = storage.iterate(b"a", b"b")
    next(reading)
    storage.write_now([(key, None) for key in KEYS], sync=False)
    storage.reclaim(b"a", b"b", is_empty=True)
    storage.delete_obsolete_tables()
    assert len(list(reading)) == len(KEYS) - 1
    assert storage.bytes_in(b"a", b"b") < MIB and storage.size_bytes() > 18 * MIB
    await reclaim_until(storage, lambda: storage.size_bytes() < MIB, is_quiet=True)


async def test_busy_leader_reclaims_deleted_keys_while_a_peer_lacks_disk_space_for_a_snapshot(storage):
    for value in (os.urandom(100_000), None):
        storage.write_now([(CURRENT + key, value) for key in KEYS], sync=False)
        if value:
            storage.reclaim(b"a", b"z", is_empty=False)
    garbage = partial(storage.bytes_in, CURRENT, family_end(CURRENT))
    assert garbage() > 18 * MIB
    await reclaim_until(storage, lambda: garbage() < MIB, is_quiet=False, replaced_bytes=garbage())


async def test_keys_are_merged_once_if_the_index_of_live_keys_cannot_know_their_deletion_markers(storage):
    for value in (os.urandom(10_000), None):
        storage.write_now([(CURRENT + key, value) for key in KEYS], sync=False)
        if value:
            storage.reclaim(b"a", b"z", is_empty=False)
    garbage = partial(storage.bytes_in, CURRENT, family_end(CURRENT))
    assert garbage() > MIB
    await reclaim_until(storage, lambda: garbage() < MIB, is_quiet=False, needs_merge=True)


async def test_old_records_of_the_index_of_live_keys_are_reclaimed_with_the_deleted_keys(storage):
    storage.write_now([(SPANS + key, os.urandom(10_000)) for key in KEYS], sync=False)
    storage.reclaim(b"a", b"z", is_empty=False)
    storage.write_now([(SPANS + key, None) for key in KEYS], sync=False)
    garbage = partial(storage.bytes_in, SPANS, family_end(SPANS))
    assert garbage() > MIB
    await reclaim_until(storage, lambda: garbage() < MIB, is_quiet=True, replaced_bytes=8 * MIB)


@pytest.mark.parametrize("is_low", [False, True])
async def test_manual_compaction_waits_while_leveldb_is_behind_unless_space_is_low(storage, is_low):
    steps, answers = [], iter([True, True, False])
    storage.is_behind = lambda: next(answers)
    storage.reclaim = lambda *_range, is_empty: steps.append("merge") or True

    async def sleep_until(_deadline):
        steps.append("wait")

    env = Mock(clock=Mock(now=lambda: 0.0, sleep_until=sleep_until))
    await Reclaimer(env, storage, Mock(is_low=is_low), Mock(), Mock())._merge([(b"a", b"b")], is_empty=False)
    assert steps == (["merge"] if is_low else ["wait", "wait", "merge"])


async def test_quiet_node_flushes_no_write_buffer_while_leveldb_is_behind(autojump_clock, nursery):
    disk = Mock(is_behind=lambda: True)
    env = Mock(clock=Mock(now=trio.current_time, sleep_until=trio.sleep_until))
    reclaimer = Reclaimer(env, disk, Mock(is_low=False), Mock(), Mock())
    reclaimer.surveyed(is_quiet=True)
    nursery.start_soon(reclaimer.run)
    await trio.sleep(60)
    disk.delete_obsolete_tables.assert_not_called()


async def reclaim_until(storage, holds, *, is_quiet, replaced_bytes=0, needs_merge=False):
    room = Mock(surveyed=DiskUsage(), is_low=False, snapshots_cleared=0, has_resting_peer=True)
    space = Space(MISSING)
    space.versions.live.needs_merge = needs_merge
    reclaimer = Reclaimer(Mock(), storage, room, Mock(replaced_bytes=replaced_bytes), space)
    reclaimer.surveyed(is_quiet=is_quiet)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reclaimer.run)
        await trio.to_thread.run_sync(until, holds)
        nursery.cancel_scope.cancel()


def test_leveldb_log_is_fsynced_before_a_manual_compaction_and_after_each_write_during_it(
    storage, monkeypatch
):
    """Otherwise a power loss could keep a later batch, in the new log file, and lose an earlier one."""
    steps, sync_logs, merge = [], storage._sync_logs, storage._merge

    def merge_beside_a_write(*asked):
        steps.append("write")
        storage.write_now([(b"z", b"")], sync=False)
        steps.append("merge")
        return merge(*asked)

    monkeypatch.setattr(storage, "_sync_logs", lambda: (steps.append("sync"), sync_logs()))
    monkeypatch.setattr(storage, "_merge", merge_beside_a_write)
    storage.reclaim(b"a", b"b", is_empty=False)
    assert steps == ["sync", "write", "sync", "merge"]


def test_space_reserving_file_shrinks_only_to_half_when_another_program_fills_the_disk():
    sizes = [100]
    for _ in range(10):
        sizes.append(next_ballast_bytes(sizes[-1], wanted=100, free=0, reserve=60))
    assert sizes[:4] == [100, 75, 50, 50] and sizes[-1] == 50
    assert next_ballast_bytes(50, wanted=100, free=60, reserve=60) == 60
    assert next_ballast_bytes(50, wanted=100, free=1_000, reserve=60) == 100


@pytest.mark.parametrize("capacity_mib", [80, 96, 256, 400, 1023, 1024, 100_000])
def test_free_space_reserve_exceeds_what_any_one_leveldb_compaction_writes(capacity_mib):
    capacity = capacity_mib * MIB
    assert merge_bytes(capacity) > max(step_bytes(capacity), top_bytes_max(capacity))


def test_write_waits_while_a_manual_compaction_leaves_levels_0_and_1_oversized(storage, monkeypatch):
    sizes, was_written = [0, 1 << 40, 1 << 40], []

    def top_bytes():
        was_written.append(storage.get(b"z") is not None)
        return sizes.pop()

    def merge_beside_a_write(_start, _stop):
        storage.write_now([(b"z", b"")], sync=False)
        return True

    monkeypatch.setattr(storage, "_top_bytes", top_bytes)
    monkeypatch.setattr(storage, "_merge", merge_beside_a_write)
    assert storage.reclaim(b"a", b"b", is_empty=False)
    assert was_written == [False] * 3 and storage.get(b"z") == b""


@pytest.mark.parametrize("mib", [96, 100, 112, 128, 256, 1_024, 100_000])
def test_space_kept_for_a_full_disk_suffices_to_compact_leveldb_levels_0_and_1(mib: int) -> None:
    capacity = mib * MIB
    left = ballast_bytes(capacity, capacity // 2) + merge_bytes(capacity) * EMERGENCY_FRACTION
    assert left >= top_bytes_max(capacity) + 2 * table_bytes(capacity)


def test_space_reserving_file_does_not_grow_after_a_failed_fsync(tmp_path, monkeypatch):
    with closing(LevelDBStorage(tmp_path)) as storage:
        monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError("Input/output error")))
        for _ in range(2):
            with pytest.raises(StorageFailed):
                storage.write_now([(b"key", b"")], sync=True)
            storage.adjust_ballast(0)
    assert Ballast(tmp_path).size == 0


def test_resizing_the_space_reserving_file_during_an_fsync_leaves_its_growth_to_later_writes(
    tmp_path, monkeypatch
):
    free, sizes = [], []
    with closing(LevelDBStorage(tmp_path)) as storage:
        monkeypatch.setattr(os, "fsync", lambda _directory: free.append(storage.adjust_ballast(0)))
        for _ in range(3):
            storage.write_now([(b"key", b"")], sync=True)
            sizes.append(Ballast(tmp_path).size)
    assert free[0] > 0
    assert sizes == [0, MIB, 2 * MIB]


def test_space_reserving_file_stops_growing_while_a_write_is_waiting(tmp_path, monkeypatch):
    def allocate_while_a_write_waits(*piece):
        monkeypatch.undo()
        writes.append(threads.submit(storage.write_now, [(b"key", b"")], sync=True))
        until(lambda: storage._is_writer_waiting, "the write begins")
        os.posix_fallocate(*piece)

    writes = []
    with closing(LevelDBStorage(tmp_path)) as storage, ThreadPoolExecutor() as threads:
        monkeypatch.setattr(os, "posix_fallocate", allocate_while_a_write_waits)
        storage.adjust_ballast(0)
        writes[0].result()
        assert Ballast(tmp_path).size == 2 * MIB
        storage.adjust_ballast(0)
        assert Ballast(tmp_path).size == ballast_bytes(storage.capacity_bytes(), 0)


def test_shrink_never_grows_the_space_reserving_file(tmp_path):
    ballast = Ballast(tmp_path)
    ballast.resize(3 * MIB)
    ballast.shrink(MIB)
    ballast.shrink(2 * MIB)
    assert ballast.size == MIB


def test_growing_the_space_reserving_file_is_not_retried_on_a_full_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "posix_fallocate", Mock(side_effect=[OSError("No space left on device")]))
    with closing(LevelDBStorage(tmp_path)) as storage:
        storage.adjust_ballast(0)
        storage.write_now([(b"key", b"")], sync=True)
    assert os.posix_fallocate.call_count == 1
