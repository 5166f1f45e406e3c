"""What a restore expects of a compressing disk is true of btrfs."""

import os
import subprocess
from functools import partial

import pytest
import trio

from agent.backups import room
from agent.volumes import archive
from agent.volumes.store import VolumeError

pytestmark = pytest.mark.system

MIB = 1 << 20


@pytest.fixture
def disk(tmp_path):
    image, point = tmp_path / "image", tmp_path / "disk"
    point.mkdir()
    image.touch()
    os.truncate(image, 200 * MIB)
    subprocess.run(["mkfs.btrfs", "-q", image], check=True)
    subprocess.run(["mount", "-o", "loop,compress=zstd", image, point], check=True)
    yield point
    subprocess.run(["umount", "-l", point], check=True)
    image.unlink()


@pytest.mark.parametrize("is_text", [True, False])
async def test_a_snapshot_larger_than_the_disk_is_refused_only_if_it_does_not_fit(disk, tmp_path, is_text):
    (source := tmp_path / "source").mkdir()
    with (source / "rows").open("wb") as file:
        for number in range(250):
            file.write(b"order %09d\n" % number * (MIB // 16) if is_text else os.urandom(MIB))
    needed_bytes = await room.needed_bytes(partial(archive.pack, source), str(disk))
    require_room = partial(room.require_room_in_place, str(disk), partial(archive.pack, disk), needed_bytes)
    if is_text:
        await require_room()
        await trio.run_process(["sh", "-c", f"cp {source}/rows {disk} && sync -f {disk}"])
    else:
        with pytest.raises(VolumeError, match="has room for"):
            await require_room()
    (source / "rows").unlink()
