"""A staging volume in the agent's directory, on a disk whose free room the test sets."""

import os
from functools import partial

import pytest

from agent.backups import staging
from agent.backups.restic import Origin
from agent.volumes import archive
from agent.volumes.directories import DirectoryStore
from agent.volumes.keeper import VolumeKeeper
from agent.volumes.store import Found, VolumeError

MIB = 1 << 20
ORIGIN = Origin(runtime="process", labels={})


@pytest.mark.parametrize(
    ("old_mib", "free_mib", "fits"), [(8, 10, True), (0, 10, False), (0, 20, True), (8, 4, False)]
)
@pytest.mark.parametrize("known_mib", [8, 0])
async def test_a_snapshot_is_staged_only_if_its_second_copy_will_fit_too(
    tmp_path, monkeypatch, old_mib, free_mib, fits, known_mib
):
    for name, mib in (("old", old_mib), ("new", 8), ("agent", 0)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").write_bytes(os.urandom(mib * MIB))
    folder = tmp_path / "agent"
    keeper = VolumeKeeper(None, DirectoryStore(folder, "here"), folder, "c", "here", *[None] * 5)
    looks = iter(range(free_mib * MIB, -99 * MIB, -MIB))  # one for each MiB that is unpacked
    monkeypatch.setattr(staging, "_disk_usage", lambda _directory: (next(looks), 0))
    monkeypatch.setattr(staging, "spare_bytes", lambda free, _capacity: free)
    stage, read = staging.Staging(keeper, b"run"), partial(archive.pack, tmp_path / "new")

    assert await stage.unpack(read, known_mib * MIB, ORIGIN, Found(directory=str(tmp_path / "old"))) == fits
    await staging.remove_unused(keeper, [b"run"])
    assert await stage.origin() == (ORIGIN if fits else None)
    await staging.remove_unused(keeper, [])
    assert not any(folder.glob("*/*"))


@pytest.mark.parametrize("is_readable", [True, False])
async def test_small_files_count_by_their_blocks_before_old_data_is_deleted(
    tmp_path, monkeypatch, is_readable
):
    for number in range(100):
        (tmp_path / str(number)).write_text("x")
    export = partial(archive.pack, tmp_path)
    needed = await archive.piped(export, archive.require_whole)
    assert needed == 101 * 4096
    monkeypatch.setattr(staging, "_disk_usage", lambda _directory: (1, 0))
    monkeypatch.setattr(staging, "_tree_bytes", lambda _directory: needed if is_readable else None)
    await staging.require_room_in_place(Found(), export, needed + 1)
    with pytest.raises(VolumeError, match="has room for"):
        await staging.require_room_in_place(Found(), export, needed + 2)
