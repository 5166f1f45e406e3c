"""The space-reserving file (ballast) on a real small disk, where another program takes every free byte."""

from contextlib import closing
from unittest.mock import Mock

import pytest
import trio

from journal.errors import DiskFull
from journal.program import node
from journal.storage import ballast
from journal.storage.leveldb import LevelDBStorage
from journal.storage.sizing import MIB
from tests.support.small_disk import VALUE, small_disk, use_up

pytestmark = pytest.mark.system


@pytest.fixture
def disk(tmp_path):
    with small_disk(tmp_path / "disk", 64):
        yield tmp_path / "disk"


@pytest.fixture
def neighbour(disk, monkeypatch):
    """A program that fills the disk whenever the node tests for one. Clear ``side_effect`` to stop it."""
    sleep = Mock(side_effect=lambda _seconds: use_up(disk))
    monkeypatch.setattr(ballast, "time", Mock(sleep=sleep))
    return sleep


@pytest.fixture
def storage(disk, neighbour):
    with closing(LevelDBStorage(disk / "node")) as storage:
        storage.write_now([(b"a", VALUE)], sync=True)
        ballast.Ballast(disk / "node").resize(4 * MIB)
        use_up(disk)
        yield storage


def test_compaction_uses_reserved_space_only_after_another_program_stops_filling_the_disk(
    disk, storage, neighbour
):
    assert not storage.reclaim(b"a", b"b", is_empty=False)
    assert ballast.Ballast(disk / "node").size == 4 * MIB - ballast.PROBE_BYTES
    neighbour.side_effect = None
    assert storage.reclaim(b"a", b"b", is_empty=False)


def test_opening_leveldb_uses_reserved_space_only_after_another_program_stops_filling_the_disk(
    disk, storage, neighbour
):
    storage.close()
    with pytest.raises(DiskFull):
        LevelDBStorage(disk / "node")
    assert ballast.Ballast(disk / "node").size >= 4 * MIB - ballast.PROBE_BYTES
    neighbour.side_effect = None
    with closing(LevelDBStorage(disk / "node")) as reopened:
        assert reopened.get(b"a") == VALUE


def test_write_that_hit_a_full_disk_succeeds_after_reopening(disk, storage, neighbour):
    neighbour.side_effect = None
    storage.reclaim(b"a", b"b", is_empty=False)  # with an empty log, opening needs almost no space
    (disk / "gap").write_bytes(VALUE)
    use_up(disk)
    with pytest.raises(DiskFull):
        storage.write_now([(b"b", 2 * VALUE)], sync=True)
    storage.close()
    (disk / "gap").unlink()
    with closing(LevelDBStorage(disk / "node")) as reopened:
        reopened.write_now([(b"b", 2 * VALUE)], sync=True)
        assert reopened.get(b"b") == 2 * VALUE


def test_own_writes_are_not_mistaken_for_another_program_filling_the_disk(disk, storage, neighbour):
    neighbour.side_effect = lambda _seconds: storage.write_now([(b"b", VALUE[:100_000])], sync=True)
    assert storage.reclaim(b"a", b"b", is_empty=False)


async def test_reserved_space_survives_an_hour_of_restart_attempts_on_a_disk_that_keeps_filling(
    disk, neighbour, monkeypatch, autojump_clock
):
    async def open_folder(*_):
        LevelDBStorage(disk / "node").close()

    await open_folder()
    ballast.Ballast(disk / "node").resize(8 * MIB)
    use_up(disk)
    monkeypatch.setattr(node, "_run_and_rejoin", open_folder)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node._run_and_wait_for_space, Mock(dir=disk / "node"), Mock())
        await trio.sleep(3600)
        assert nursery.child_tasks and ballast.Ballast(disk / "node").size > 3 * MIB
        (disk / "rubbish").unlink()
    assert trio.current_time() <= 3600 + node.NO_SPACE_RETRY_S
