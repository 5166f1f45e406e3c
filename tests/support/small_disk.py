"""Small disks, and ways to fill them."""

import errno
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from journal.errors import SpaceFull
from journal.sync import SyncJournal

VALUE = os.urandom(256 * 1024)  # LevelDB would compress anything else away


@contextmanager
def small_disk(folder: Path, mib: int) -> Iterator[Callable[[int], None]]:
    """Mount a file system of ``mib`` MiB; yields what makes it larger."""
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mib}m", "tmpfs", str(folder)], check=True)

    def grow(grown: int) -> None:
        subprocess.run(["mount", "-o", f"remount,size={grown}m", str(folder)], check=True)

    try:
        yield grow
    finally:
        subprocess.run(["umount", "-l", str(folder)], check=True)


@contextmanager
def small_ext4(folder: Path, mib: int, inodes: int, root_percent: int = 0) -> Iterator[None]:
    """Mount a file system on a block device: there the kernel counts what each process writes."""
    folder.mkdir()
    image = folder.with_suffix(".img")
    make = ["/sbin/mkfs.ext4", "-q", "-b", "4096", "-m", str(root_percent), "-N", str(inodes)]
    make += [str(image), f"{mib}M"]
    subprocess.run(make, check=True, capture_output=True)
    subprocess.run(["mount", "-o", "loop", str(image), str(folder)], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", str(folder)], check=True)
        image.unlink()


def use_up(folder: Path) -> None:
    """Be another program that writes until the disk has no byte left."""
    with (folder / "rubbish").open("ab", buffering=0) as rubbish, pytest.raises(OSError) as full:
        while True:
            rubbish.write(VALUE)
    assert full.value.errno == errno.ENOSPC


def is_taken(journal: SyncJournal, key: bytes, value: bytes = b"1") -> bool:
    """Put a key; whether it was taken, not refused for the sake of a full disk."""
    try:
        journal.put(key, value)
    except SpaceFull:
        return False
    return True


def churn(journal: SyncJournal, values: int) -> None:
    """Write history, and no data."""
    for number in range(values):
        journal.put(b"job/%d" % number, VALUE)
        journal.delete(b"job/%d" % number)


def free_mib(folder: Path) -> int:
    return shutil.disk_usage(folder).free >> 20


def is_filled(journal: SyncJournal, folder: Path, left_mib: int) -> bool:
    """Take all but ``left_mib``, as another program would; return whether the node has noticed.

    Ask again until it has: the node may still be giving space back.
    """
    with (folder / "rubbish").open("ab") as rubbish:
        rubbish.write(bytes(max(0, free_mib(folder) - left_mib) << 20))
    return not is_taken(journal, b"probe")
