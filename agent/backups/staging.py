"""A staging volume, in which a restore unpacks its snapshot while the old data is still in use.

Docker cannot rename a volume, so the staged files are then copied into place. A staging volume is always
marked as partial: no inventory lists it, and its mark shows a restarted agent what is left to delete.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from agent.backups.restic import Origin
from agent.host.room import NoRoom, spare_bytes
from agent.volumes import archive
from agent.volumes.archive import PIECE_BYTES, piped, verified
from agent.volumes.keeper import STAGING, VolumeKeeper
from agent.volumes.store import Export, Found, Send, VolumeError
from cluster.containers.runtimes import PROCESS
from cluster.records import DockerVolume
from cluster.syntax.sizes import size

ORIGIN = "io.synod.origin"
"""The label that holds the runtime and the labels of the final volume. A directory has no labels."""


class Staging:
    def __init__(self, keeper: VolumeKeeper, report_key: bytes) -> None:
        self._keeper, self._name = keeper, _name_of(report_key)

    async def unpack(self, read: Export, snapshot_bytes: int, origin: Origin, present: Found) -> bool:
        """Return False, and leave nothing, if the disk has no room for this beside ``present``."""
        await _remove(self._keeper, self._name)  # an earlier agent process may have begun
        usage = partial(trio.to_thread.run_sync, _disk_usage, present.directory)
        old_bytes = await trio.to_thread.run_sync(_tree_bytes, present.directory, abandon_on_cancel=True)
        free, capacity = await usage()
        # Each byte is written twice, the second time in place of the old data.
        spare = spare_bytes(free, capacity)
        allowed = min(spare, (spare + (old_bytes or 0)) // 2)
        unchecked_bytes = 0

        async def send_if_room(send: Send, piece: bytes) -> None:
            """Small files take more room than their archive, and tasks write too."""
            nonlocal unchecked_bytes
            if (unchecked_bytes := unchecked_bytes + len(piece)) >= PIECE_BYTES:
                unchecked_bytes = 0
                if free - (await usage())[0] > allowed:
                    raise NoRoom
            await send(piece)

        if snapshot_bytes <= allowed:
            with suppress(NoRoom):
                await self._fill(lambda send: read(partial(send_if_room, send)), origin)
                return True
        await _remove(self._keeper, self._name)
        return False

    async def _fill(self, read: Export, origin: Origin) -> None:
        store, labels = self._keeper.store, {ORIGIN: json.dumps([origin.runtime, origin.labels])}
        await self._keeper.mark(self._name)
        await store.create(self._name, DockerVolume(labels=labels), origin.runtime)
        await piped(partial(verified, read), partial(store.fill, self._name))

    async def origin(self) -> Origin | None:
        """Return what the final volume is to be created with; None if nothing is staged."""
        staged = await self._keeper.find(self._name)
        if staged is None:
            return None
        runtime, labels = json.loads(staged.labels[ORIGIN]) if staged.labels else (PROCESS, {})
        return Origin(runtime=runtime, labels=labels)

    async def export(self, send: Send) -> None:
        await verified(partial(self._keeper.store.export, self._name), send)


async def require_room_in_place(present: Found, export: Export, needed_bytes: int) -> None:
    """Raise ``VolumeError`` if a snapshot would not fit even once the present data is deleted."""
    room, _ = await trio.to_thread.run_sync(_disk_usage, present.directory)
    if needed_bytes > room:
        old_bytes = await trio.to_thread.run_sync(_tree_bytes, present.directory, abandon_on_cancel=True)
        try:
            room += await piped(export, archive.require_whole) if old_bytes is None else old_bytes
        except archive.Damaged:
            raise VolumeError(
                "its data changed while it was measured: scale its services to 0 first"
            ) from None
    if needed_bytes > room:
        raise VolumeError(
            f"the snapshot needs {size(needed_bytes)}, and its disk has room for {size(room)}. Free some, or"
            " if the file system compresses, remove the volume first"
        )


async def remove_unused(keeper: VolumeKeeper, report_keys: Collection[bytes]) -> None:
    """Delete the staging volumes of all runs but these. Raises ``VolumeError``."""
    for name in sorted(keeper.staging_volumes() - set(map(_name_of, report_keys))):
        await _remove(keeper, name)


async def _remove(keeper: VolumeKeeper, name: str) -> None:
    if keeper.is_partial(name):
        await keeper.store.remove(name)
        await keeper.unmark(name)


def _name_of(report_key: bytes) -> str:
    return STAGING + hashlib.sha256(report_key).hexdigest()[:32]


def _disk_usage(directory: str) -> tuple[int, int]:
    """Return the free and the total bytes. An agent that is not root cannot enter Docker's directories."""
    for path in (Path(directory), *Path(directory).parents):
        with suppress(OSError):
            usage = shutil.disk_usage(path)
            return usage.free, usage.total
    return 0, 0


def _tree_bytes(directory: str) -> int | None:
    """Return about how much deleting a directory frees; None if it cannot be read."""
    total, pending = 0, [directory]
    while pending:
        try:
            with os.scandir(path := pending.pop()) as entries:
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        pending.append(entry.path)
                    with suppress(FileNotFoundError):
                        facts = entry.stat(follow_symlinks=False)
                        total += facts.st_blocks * 512 // max(facts.st_nlink, 1)
        except OSError as error:
            if path == directory or not isinstance(error, FileNotFoundError):
                return None
    return total
