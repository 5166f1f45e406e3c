"""A restore over a process's volume: real directories and a stand-in for restic, with faults on the way."""

import errno
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from agent.backups import restoring, staging
from agent.backups.restic import Origin
from agent.backups.work import Order, Site
from agent.host import trees
from agent.host.folder import volume_directory
from agent.volumes import archive, directories
from agent.volumes.keeper import VolumeKeeper
from agent.volumes.store import VolumeError
from cluster.records import DockerVolume
from cluster.records.backups import Action, BackupPlan, BackupReport, BackupRun, Snapshot

PLAN = BackupPlan(volume="data", repository="/r", secret="restic", series="ours")
RUN = BackupRun(action=Action.RESTORE, plan=PLAN, created_at=0, overwrite=True, is_cleared=True)
SNAPSHOT = Snapshot(id="saved", created_at=0, series="ours", size=1)


class Killed(BaseException):
    """Ends a run as the agent's death would."""


@pytest.fixture
async def machine(tmp_path, monkeypatch):
    """The volume has the file ``old``, and its snapshot has ``new``."""
    folder, saved = tmp_path / "agent", tmp_path / "saved"
    for directory in (folder, saved):
        directory.mkdir()
    journal, store = AsyncMock(history=""), directories.DirectoryStore(folder, "here")
    keeper = VolumeKeeper(journal, store, folder, "c", "here", {}, *[None] * 4)
    keeper.report = AsyncMock()
    monkeypatch.setattr(restoring, "Table", lambda *_: AsyncMock())
    monkeypatch.setattr(staging, "spare_bytes", lambda free, _capacity: free)
    await store.create("data", DockerVolume())
    data = volume_directory(folder, "data")
    (data / "old").touch()
    (saved / "new").touch()
    restic = SimpleNamespace(
        snapshots=AsyncMock(return_value={SNAPSHOT: Origin(runtime="process", labels={})}),
        with_sizes=AsyncMock(return_value=[SNAPSHOT]),
        read=lambda _snapshot, send: archive.pack(saved, send),
    )

    async def restore():
        """Go on from the last report that reached the journal."""
        written = journal.put.call_args
        order = Order(
            journal, b"run", RUN, BackupReport.unpack(written.args[1]) if written else BackupReport()
        )
        await restoring.Restore(Site(keeper, *[None] * 6), order, AsyncMock(return_value=restic)).do()
        return order.report

    def files():
        assert not keeper.is_partial("data")
        return sorted(path.name for path in data.iterdir())

    return SimpleNamespace(keeper=keeper, saved=saved, restore=restore, files=files)


async def test_a_snapshot_that_could_be_unpacked_is_not_copied_again(machine, monkeypatch):
    monkeypatch.setattr(machine.keeper.store, "export", AsyncMock(side_effect=VolumeError("too deep")))
    assert not (await machine.restore()).warning and machine.files() == ["new"]
    assert not await staging.remove_unused(machine.keeper, [])


async def test_a_disk_too_full_for_the_marks_note_does_not_stop_a_restore(machine, monkeypatch):
    def write_bytes(path, _note):
        path.touch()
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(staging, "spare_bytes", lambda *_: 0)
    monkeypatch.setattr(Path, "write_bytes", write_bytes)
    await machine.restore()
    assert machine.files() == ["new"]


@pytest.mark.parametrize("has_room", [True, False])
async def test_old_data_that_cannot_be_deleted_is_only_a_warning(machine, monkeypatch, has_room):
    def delete(directory):
        if (directory / "data/old").exists():
            raise PermissionError("immutable")
        trees.remove(directory)

    monkeypatch.setattr(directories, "_delete", delete)
    monkeypatch.setattr(staging, "spare_bytes", lambda free, _capacity: free * has_room)
    assert "old data is left in" in (await machine.restore()).warning and machine.files() == ["new"]
    await machine.keeper.mark(staging.STAGING + "f" * 32)
    with pytest.raises(VolumeError, match="immutable"):
        await staging.remove_unused(machine.keeper, [])
    assert machine.keeper.staging_volumes() == {staging.old_data_of(b"run")}


@pytest.mark.parametrize("renames", [0, 1, 2])
async def test_an_agent_that_is_killed_among_the_renames_completes_them(machine, monkeypatch, renames):
    rename, done = Path.rename, []

    def until_killed(source, target):
        if len(done) < renames:
            done.append(rename(source, target))
        if len(done) == renames:
            raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", until_killed)
        with pytest.raises(Killed):
            await machine.restore()
    trees.remove(machine.saved)
    await machine.restore()
    assert machine.files() == ["new"] and not await staging.remove_unused(machine.keeper, [])


async def test_old_data_that_cannot_be_moved_stays_in_use(machine, monkeypatch):
    def refuse(_source, _target):
        raise OSError("busy")

    monkeypatch.setattr(Path, "rename", refuse)
    with pytest.raises(VolumeError, match="busy"):
        await machine.restore()
    assert machine.files() == ["old"]
