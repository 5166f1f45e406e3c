"""A staging volume in the agent's directory, on a disk whose free room the test sets."""

import os
from functools import partial
from types import SimpleNamespace

import pytest

from agent.backups import room, staging
from agent.volumes import archive
from agent.volumes.directories import DirectoryStore
from agent.volumes.keeper import VolumeKeeper
from agent.volumes.store import Found, VolumeError

MIB = 1 << 20


@pytest.mark.parametrize(
    ("runtime", "old_mib", "free_mib", "fits"),
    [
        ("docker", 8, 10, True),
        ("docker", 0, 10, False),
        ("docker", 0, 20, True),
        ("docker", 8, 4, False),
        ("process", 0, 10, True),
        ("process", 8, 4, False),
    ],
)
@pytest.mark.parametrize("known_mib", [8, 0])
async def test_a_snapshot_is_staged_only_if_its_second_copy_will_fit_too(
    tmp_path, monkeypatch, runtime, old_mib, free_mib, fits, known_mib
):
    for name, mib in (("old", old_mib), ("new", 8), ("agent", 0)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").write_bytes(os.urandom(mib * MIB))
    folder = tmp_path / "agent"
    keeper = VolumeKeeper(None, DirectoryStore(folder, "here"), folder, "c", "here", *[None] * 5)
    looks = iter(range(free_mib * MIB, -99 * MIB, -MIB))  # one for each MiB that is unpacked
    monkeypatch.setattr(room, "_disk_usage", lambda _directory: (next(looks), 0))
    monkeypatch.setattr(staging, "spare_bytes", lambda free, _capacity: free)
    stage, read = staging.Staging(keeper, staging.name_of(b"run")), partial(archive.pack, tmp_path / "new")

    present = Found(directory=str(tmp_path / "old"))
    assert await stage.unpack(read, known_mib * MIB, runtime, present) == fits
    assert await staging.remove_unused(keeper, [b"run"]) == fits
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
    monkeypatch.setattr(room, "_disk_usage", lambda _directory: (1, 0))
    monkeypatch.setattr(room, "_compresses", lambda _directory: False)
    monkeypatch.setattr(room, "_tree_bytes", lambda _directory: needed if is_readable else None)
    await room.require_room_in_place("", export, needed + 1)
    with pytest.raises(VolumeError, match="has room for"):
        await room.require_room_in_place("", export, needed + 2)


@pytest.mark.parametrize(
    ("kind", "options", "text", "needed_mib"),
    [
        ("zfs", "rw", True, 0),
        ("btrfs", "rw,compress=zstd:3", True, 0),
        ("btrfs", "rw,compress=zstd:3", False, 4),
        ("btrfs", "rw", True, 4),
    ],
)
async def test_a_snapshot_counts_as_compressed_only_where_the_disk_compresses(
    tmp_path, monkeypatch, kind, options, text, needed_mib
):
    (tmp_path / "file").write_bytes(b"row\n" * MIB if text else os.urandom(4 * MIB))
    mounts = [("/", "zfs", "rw"), (tmp_path.parent, kind, options), (tmp_path / "below", "ext4", "rw")]
    listed = [SimpleNamespace(mountpoint=point, fstype=name, opts=opts) for point, name, opts in mounts]
    monkeypatch.setattr("psutil.disk_partitions", lambda **_: listed)
    assert round(await room.needed_bytes(partial(archive.pack, tmp_path), str(tmp_path)) / MIB) == needed_mib


async def test_deleting_frees_a_linked_file_once(tmp_path):
    (tmp_path / "below").mkdir()
    (tmp_path / "file").write_bytes(os.urandom(MIB))
    (tmp_path / "below/link").hardlink_to(tmp_path / "file")
    assert await room.tree_bytes(str(tmp_path)) // MIB == 1
    assert await room.tree_bytes(str(tmp_path / "absent")) is None
