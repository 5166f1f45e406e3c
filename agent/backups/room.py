"""Checks that a snapshot fits on the disk of the volume that it replaces."""

import os
import shutil
import stat
import zlib
from contextlib import suppress
from functools import partial
from pathlib import Path

import psutil
import trio

from agent.host.trees import BLOCK_BYTES, entries
from agent.volumes import archive
from agent.volumes.archive import piped
from agent.volumes.store import Export, Send, VolumeError
from cluster.syntax.sizes import size

SAMPLE_BYTES = 32 * 1024
"""Of each piece of a snapshot, to estimate how well it compresses."""


async def disk_usage(directory: str) -> tuple[int, int]:
    """Return the free and the total bytes."""
    return await trio.to_thread.run_sync(_disk_usage, directory)


async def tree_bytes(directory: str) -> int | None:
    """Return about how much deleting a directory frees; None if it cannot be read."""
    return await trio.to_thread.run_sync(_tree_bytes, directory, abandon_on_cancel=True)


async def compresses(directory: str) -> bool:
    """Say whether a directory's file system may store files in less than their size."""
    return await trio.to_thread.run_sync(_compresses, directory)


async def needed_bytes(read: Export, directory: str) -> int:
    """Verify a snapshot, and return about how much of a directory's disk it takes. Raises ``VolumeError``."""
    sent_bytes = packed_bytes = 1.0

    async def send_sampled(send: Send, piece: bytes) -> None:
        nonlocal sent_bytes, packed_bytes
        if sample := piece[:SAMPLE_BYTES]:
            sent_bytes += len(piece)
            packed_bytes += len(piece) * min(len(zlib.compress(sample, 1)) / len(sample), 1)
        await send(piece)

    if not await compresses(directory):
        return await piped(read, archive.require_whole)
    unpacked_bytes = await piped(lambda send: read(partial(send_sampled, send)), archive.require_whole)
    return int(unpacked_bytes * packed_bytes / sent_bytes)


async def require_room_in_place(directory: str, export: Export, snapshot_bytes: int) -> None:
    """Raise ``VolumeError`` if a snapshot would not fit even once the data in ``directory`` is deleted."""
    room, _ = await disk_usage(directory)
    if snapshot_bytes > room:
        old_bytes = await tree_bytes(directory)
        try:
            room += await needed_bytes(export, directory) if old_bytes is None else old_bytes
        except archive.Damaged:
            raise VolumeError(
                "its data changed while it was measured: scale its services to 0 first"
            ) from None
    if snapshot_bytes > room:
        raise VolumeError(
            f"the snapshot needs about {size(snapshot_bytes)}, and its disk has room for {size(room)}"
        )


def _disk_usage(directory: str) -> tuple[int, int]:
    """An agent that is not root cannot enter Docker's directories, so their parents are tried too."""
    for path in (Path(directory), *Path(directory).parents):
        with suppress(OSError):
            usage = shutil.disk_usage(path)
            return usage.free, usage.total
    return 0, 0


def _tree_bytes(directory: str) -> int | None:
    if not os.access(directory, os.R_OK | os.X_OK):
        return None
    total = 0
    for path, facts in entries(directory):
        if not stat.S_ISDIR(facts.st_mode):
            total += facts.st_blocks * BLOCK_BYTES // max(facts.st_nlink, 1)
        elif os.access(path, os.R_OK | os.X_OK):
            total += facts.st_blocks * BLOCK_BYTES
        elif os.path.lexists(path):
            return None
    return total


def _compresses(directory: str) -> bool:
    """ZFS compresses by default, and its mount options do not show whether it does."""
    path, mounts = Path(os.path.realpath(directory)), psutil.disk_partitions(all=True)
    by_point = {Path(mount.mountpoint): mount for mount in mounts}
    mount = next((by_point[point] for point in (path, *path.parents) if point in by_point), None)
    return mount is not None and (mount.fstype == "zfs" or ",compress" in mount.opts)
