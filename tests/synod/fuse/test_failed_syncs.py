"""Failed fsyncs under the storage layer, without a node: nothing is retried, and nothing is lost."""

import errno
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

from journal.errors import StorageFailed
from journal.storage.leveldb import LevelDBStorage
from journal.util.files import sync_path
from synod.chaos.fuse.disk import LOG_FILES, FuseDisk, forbidden_operations, without_merges
from tests.support.waiting import until

pytestmark = pytest.mark.system


MIB = 1 << 20


def test_fuse_disk_detects_a_retried_fsync(disks: Callable[[int], dict[int, FuseDisk]]) -> None:
    """An fsync that is retried after a failure reports success, but the disk records the retry."""
    [disk] = disks(1).values()
    handle = os.open(disk.folder / "file", os.O_CREAT | os.O_RDWR)
    try:
        os.write(handle, b"data")
        disk.fail("sync", errno.EIO, times=1)
        with pytest.raises(OSError, match="Input/output"):
            os.fsync(handle)
        os.fsync(handle)
    finally:
        os.close(handle)
    assert disk.look()["after_failed_sync"] == ["sync file"]


@pytest.mark.parametrize("first", ["write", "reclaim"])
def test_concurrent_write_and_space_reclaim_both_fail_on_one_failed_fsync_without_a_retry(
    disks, first
) -> None:
    [disk] = disks(1).values()
    with closing(LevelDBStorage(disk.folder / "data")) as storage, ThreadPoolExecutor() as threads:
        calls = {
            "write": partial(storage.write_now, [(b"key", b"")], sync=True),
            "reclaim": partial(storage.reclaim, b"a", b"z", is_empty=False),
        }
        syncs = disk.look()["counts"]["sync"]
        disk.fail("sync", files=LOG_FILES, times=1, slow_s=1.0)
        failing = threads.submit(calls.pop(first))
        until(lambda: disk.look()["counts"]["sync"] > syncs, "the sync begins")
        for call in (*calls.values(), failing.result):
            with pytest.raises(StorageFailed, match="Input/output"):
                call()
        assert disk.look()["counts"]["sync"] == syncs + 1


def test_storage_stops_growing_its_disk_reserve_file_after_a_failed_fsync(disks) -> None:
    [disk] = disks(1).values()
    with closing(LevelDBStorage(disk.folder / "data")) as storage, ThreadPoolExecutor() as threads:
        disk.fail("sync", files=LOG_FILES, times=1)
        growth = threads.submit(storage.adjust_ballast, 0)
        until((disk.folder / "data/BALLAST").exists, "the ballast grows")
        with pytest.raises(StorageFailed, match="Input/output"):
            storage.write_now([(b"key", b"")], sync=True)
        growth.result()
    assert forbidden_operations(disk.look(), "data") == []


def test_leveldb_compaction_that_outlasts_a_failed_fsync_is_not_a_retry_and_loses_nothing(disks) -> None:
    [disk] = disks(1).values()
    folder = disk.folder / "data"
    folder.mkdir()
    sync_path(disk.folder)
    for number in range(4):  # each open turns the log into a table; four tables trigger a compaction
        with closing(LevelDBStorage(folder)) as storage:
            storage.write_now([(b"a", b""), (b"key/%d" % number, b"kept")], sync=True)
    disk.fail("write", 0, files="*.ldb", slow_s=3.0)
    disk.fail("sync", files=LOG_FILES, times=1)
    with closing(LevelDBStorage(folder)) as storage:
        # LevelDB starts no compaction after an error.
        until(lambda: len(list(folder.glob("*.ldb"))) > 4, "the merge has begun its table")
        for _ in range(2):
            with pytest.raises(StorageFailed):
                storage.write_now([(b"refused", b"")], sync=True)
        until(lambda: "sync MANIFEST" in str(disk.look()["after_failed_sync"]), "the merge ends")
    assert forbidden_operations(disk.look(), "data") == []

    disk.lose_power()
    with closing(LevelDBStorage(folder)) as storage:
        assert [value for _, value in storage.iterate(b"key/", None)] == [b"kept"] * 4
        disk.heal()
        disk.fail("sync", files=LOG_FILES, times=1)
        with pytest.raises(StorageFailed):
            storage.write_now([(b"refused", b"")], sync=True)
    LevelDBStorage(folder).close()
    assert forbidden_operations(disk.look(), "data"), "opening it again is no merge"


@pytest.mark.parametrize(
    "operation", ["sync 000017.log", "write 000019.log", "write SYNCED", "sync data", "write 000020.dbtmp"]
)
def test_fsync_retry_check_ignores_leveldb_compaction_but_not_a_retry_write_or_reopen(operation: str) -> None:
    merge = ["write MANIFEST-000015", "sync data", "sync MANIFEST-000015", "write LOG", "write 000018.ldb"]
    assert without_merges([*merge, operation, *merge, operation], "data", "000017.log") == [operation] * 2


@pytest.mark.parametrize("failed_file", ["000018.ldb", "MANIFEST-000015", "data"])
def test_fsync_retry_check_reports_a_compaction_that_syncs_the_failed_file_again(failed_file: str) -> None:
    merge = ["sync 000018.ldb", "sync data", "sync MANIFEST-000015"]
    assert without_merges(merge, "data", failed_file) == [f"sync {failed_file}"]
    report = {"failed_file": failed_file, "failed_syncs": 1, "after_failed_sync": ["sync 000019.log", *merge]}
    assert forbidden_operations(report, "data") == [f"sync {failed_file}"]


@pytest.mark.parametrize("keep", ["nothing", "torn"])
@pytest.mark.parametrize("target", ["table", "manifest", "directory"])
def test_a_failed_sync_of_any_file_stops_writes_and_loses_nothing(disks, monkeypatch, target, keep) -> None:
    monkeypatch.setattr("journal.storage.leveldb._drawn_write_buffer_bytes", lambda: MIB // 8)
    [disk] = disks(1).values()
    folder, acknowledged = disk.folder / "data", {}
    folder.mkdir()
    sync_path(disk.folder)

    def write(count: int) -> None:
        for _ in range(count):
            batch = [(b"%d" % len(acknowledged), os.urandom(20_000))]
            storage.write_now(batch, sync=True)
            acknowledged.update(batch)

    with closing(LevelDBStorage(folder)) as storage:
        write(10)
        disk.fail_sync_of(target, "data")
        for count in (100, 1):
            with pytest.raises(StorageFailed, match="Input/output"):
                write(count)
    assert forbidden_operations(disk.look(), "data") == []
    disk.lose_power(keep)
    disk.heal()
    with closing(LevelDBStorage(folder)) as storage:
        assert acknowledged.items() <= dict(storage.iterate(b"", None)).items()


def test_a_hung_sync_returns_when_the_disk_is_healed(disks) -> None:
    [disk] = disks(1).values()
    (disk.folder / "file").write_bytes(b"data")
    disk.hang()
    with ThreadPoolExecutor() as threads:
        threads.submit(sync_path, disk.folder / "file")
        until(lambda: disk.look()["counts"].get("sync"), "the sync begins")
        unsynced_bytes = disk.look()["unsynced_bytes"]
        disk.heal()
    assert (unsynced_bytes, disk.look()["unsynced_bytes"]) == (4, 0)
