"""Power loss under real nodes and a recorded load: on all nodes at once, on one, and with torn writes."""

from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from journal.storage.leveldb import WRITE_BUFFER_BYTES_MAX, LevelDBStorage
from journal.util.files import sync_path
from synod.chaos.fuse.disk import FuseDisk
from tests.harness.sets import long
from tests.synod.chaos.conftest import Chaos
from tests.synod.fuse.cluster import DEADLINE_S, FuseCluster

pytestmark = pytest.mark.system


SKIPS_SYNCS = """
import sys
from itertools import count
from journal.storage.leveldb import LevelDBStorage
whole, number = LevelDBStorage.write_now, count()
LevelDBStorage.write_now = lambda self, writes, *, sync: whole(self, writes, sync=sync and next(number) < 40)
from synod.cli.app import run
sys.exit(run(sys.argv[1:]))
"""
"""A node with a planted bug: after 40 synced writes, it acknowledges writes without fsync."""

BULK = WRITE_BUFFER_BYTES_MAX // 2**20 + 2
"""The number of 1 MiB batches that makes LevelDB start a new log file."""


def lose_power(c: Chaos, *nodes: int, keep: str, seed: int = 0) -> int:
    """Cut the power of these nodes and restart them; return the number of unsynced bytes."""
    assert isinstance(c.cluster, FuseCluster)
    c.note(f"the power of nodes {nodes} goes; of what was not synced there is left: {keep}")
    lost = c.cluster.lose_power(*nodes, keep=keep, seed=seed)
    c.restart(*nodes)
    return lost


def storm(c: Chaos, more_seeds: tuple[int, ...]) -> int:
    """Cut the power repeatedly under load, and return the total of unsynced bytes."""
    c.start_client("ann")
    c.start_client("bob")
    c.progress()
    lost = lose_power(c, 1, 2, 3, keep="nothing")
    c.progress()
    lost += lose_power(c, c.leader(), keep="nothing")
    c.progress()
    lost += lose_power(c, 1, 2, 3, keep="torn", seed=1)
    c.progress()
    lost += lose_power(c, c.follower(), keep="torn", seed=2)
    for seed in more_seeds:
        c.progress(15)
        lost += lose_power(c, 1, 2, 3, keep="torn", seed=seed)
    c.progress()
    lost += lose_power(c, 1, 2, 3, keep="nothing")
    c.progress(15)
    return lost


@pytest.mark.parametrize("more_seeds", [(), long((3, 4))])
def test_power_loss_loses_no_acknowledged_write(stormy: Callable[..., Chaos], more_seeds) -> None:
    c = stormy()
    assert storm(c, more_seeds) > 0, "there was nothing to lose: it tests too little"
    assert c.finish().counts["accepted"] > 200


def test_history_check_detects_a_node_that_skips_fsync_before_a_power_loss(
    stormy: Callable[..., Chaos],
) -> None:
    c = stormy(("-c", SKIPS_SYNCS), nodes=1)
    ann = c.start_client("ann")
    c.progress(100)
    ann.stop(DEADLINE_S)  # otherwise the client itself would detect the rollback and refuse to continue
    lose_power(c, 1, keep="nothing")
    with pytest.raises(AssertionError, match="history check: VIOLATED"):
        c.finish()


def test_power_loss_just_after_log_rotation_keeps_both_log_files(
    disks: Callable[[int], dict[int, FuseDisk]],
) -> None:
    """LevelDB fsyncs a new log file's contents, but neither its directory entry (see ``_sync_directory``)
    nor the end of the previous log file (see ``_is_last_batch_of_log``)."""
    [disk] = disks(1).values()
    folder = disk.folder / "data"
    folder.mkdir()
    sync_path(disk.folder)
    trio.run(fill_a_log_and_begin_another, folder, disk)
    disk.heal()
    disk.lose_power()
    storage = LevelDBStorage(folder, create=False)
    try:
        assert storage.get(b"before") == b"1"
        assert storage.get(b"after") == b"2"
        written = sum(1 for _ in storage.iterate(b"bulk/", b"bulk0"))
        assert written == BULK, "a batch is gone, and one after it is there"
    finally:
        storage.close()


async def fill_a_log_and_begin_another(folder: Path, disk: FuseDisk) -> None:
    storage = LevelDBStorage(folder)
    await storage.write([(b"before", b"1")], sync=True)
    sync_path(folder)
    logs = logs_in(folder)
    disk.fail("sync", 0, files="*.ldb", slow_s=3.0)  # delays the fsyncs of the manifest and the directory
    value = bytes(range(256)) * 4096
    for number in range(BULK):
        await storage.write([(b"bulk/%d" % number, value)], sync=False)
    assert logs_in(folder) - logs, "no other log file was begun"
    await storage.write([(b"after", b"2")], sync=True)
    disk.fail("sync", 5)  # from here on, nothing more becomes durable
    storage.close()


def logs_in(folder: Path) -> set[Path]:
    return set(folder.glob("*.log"))
