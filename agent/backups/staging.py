"""A staging volume, in which a restore unpacks its snapshot while the old data is still in use.

A directory is then renamed into place, and the old data becomes a staging volume that is deleted last. Docker
cannot rename a volume, so there the staged files are copied. A staging volume is always marked as partial: no
inventory lists it, and its mark shows a restarted agent what is left to delete. Once the old data is gone it
is the machine's only copy, so it outlives a restore that fails.
"""

import hashlib
import json
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from agent.backups import room
from agent.backups.restic import Origin
from agent.host.room import NoRoom, spare_bytes
from agent.volumes import archive, directories
from agent.volumes.archive import PIECE_BYTES, piped, verified
from agent.volumes.keeper import STAGING, VolumeKeeper
from agent.volumes.store import Export, Found, Send, StoreUnavailable, VolumeError
from cluster.containers.runtimes import PROCESS
from cluster.records import DockerVolume


class Filling(NamedTuple):
    """What a restore puts into a volume. It is kept in the volume's mark, for as long as that is partial."""

    snapshot: str
    origin: Origin
    staging: str = ""
    """The staging volume that has the whole snapshot. Empty: it is read from the repository."""

    def pack(self) -> bytes:
        return json.dumps([self.snapshot, self.origin.runtime, {**self.origin.labels}, self.staging]).encode()


def filling_of(keeper: VolumeKeeper, volume: str) -> Filling | None:
    """Return None if no restore has marked the volume, or the mark is torn, or is data of 1.0.0."""
    try:
        snapshot, runtime, labels, staging = json.loads(keeper.note_of(volume))
    except ValueError:
        return None
    return Filling(snapshot, Origin(runtime=runtime, labels=labels), staging)


class Staging:
    def __init__(self, keeper: VolumeKeeper, name: str) -> None:
        self._keeper, self._name = keeper, name

    async def unpack(self, read: Export, snapshot_bytes: int, runtime: str, present: Found) -> bool:
        """Return False, and leave nothing, if the disk has no room for this beside ``present``."""
        await self.remove()  # an earlier agent process may have begun
        old_bytes = await room.tree_bytes(present.directory)
        free, capacity = await room.disk_usage(present.directory)
        spare = spare_bytes(free, capacity)
        # With Docker each byte is written twice, the second time in place of the old data.
        allowed = spare if runtime == PROCESS else min(spare, (spare + (old_bytes or 0)) // 2)
        unchecked_bytes = 0

        async def send_if_room(send: Send, piece: bytes) -> None:
            """Small files take more room than their archive, and tasks write too."""
            nonlocal unchecked_bytes
            if (unchecked_bytes := unchecked_bytes + len(piece)) >= PIECE_BYTES:
                unchecked_bytes = 0
                if free - (await room.disk_usage(present.directory))[0] > allowed:
                    raise NoRoom
            await send(piece)

        if snapshot_bytes <= allowed:
            with suppress(NoRoom):
                await self._fill(lambda send: read(partial(send_if_room, send)), runtime)
                return True
        await self.remove()
        return False

    async def probe(self, read: Export, runtime: str) -> None:
        """Raise ``VolumeError`` unless a new volume can store a small archive."""
        try:
            await self._fill(read, runtime)
        finally:
            await self.remove()

    async def _fill(self, read: Export, runtime: str) -> None:
        await self._keeper.mark(self._name)
        await self._keeper.store.create(self._name, DockerVolume(), runtime)
        await piped(partial(verified, read), partial(self._keeper.store.fill, self._name))

    async def is_usable(self, snapshot_bytes: int, target: Found | None) -> bool:
        """Say whether it can still be read, and the disk has room for a copy of it in place of ``target``."""
        if (staged := await self._keeper.find(self._name)) is None:
            return False
        if directories.has_directory(self._keeper.folder, self._name):  # it is renamed, not copied
            return True
        try:
            await piped(partial(self._keeper.store.export, self._name), archive.require_whole)
        except StoreUnavailable:
            raise
        except VolumeError:
            return False
        free, _ = await room.disk_usage(staged.directory)
        freed_bytes = await room.tree_bytes(target.directory) if target else 0
        return (await room.tree_bytes(staged.directory) or snapshot_bytes) <= free + (freed_bytes or 0)

    async def export(self, send: Send) -> None:
        await verified(partial(self._keeper.store.export, self._name), send)

    async def take(self, volume: str) -> None:
        """Move a volume's directory here, to be deleted later."""
        await self._keeper.mark(self._name)
        await directories.rename(self._keeper.folder, volume, self._name)

    async def remove(self) -> None:
        if self._keeper.is_partial(self._name):
            await self._keeper.store.remove(self._name)
            await self._keeper.unmark(self._name)


async def remove_unused(keeper: VolumeKeeper, report_keys: Collection[bytes]) -> bool:
    """Delete staging volumes, except for these runs and for partial volumes. Say whether any is left.

    Raises ``VolumeError`` and ``OSError``.
    """
    fillings = filter(None, (filling_of(keeper, volume) for volume in keeper.partial_volumes()))
    needed = {*map(name_of, report_keys), *map(old_data_of, report_keys)}
    needed.update(filling.staging for filling in fillings)
    errors = []
    for name in sorted(keeper.staging_volumes() - needed):
        try:
            await Staging(keeper, name).remove()
        except VolumeError as error:  # one that cannot be deleted must not keep the others
            errors.append(error)
    if errors:
        raise errors[0]
    return bool(keeper.staging_volumes())


def name_of(report_key: bytes) -> str:
    return STAGING + hashlib.sha256(report_key).hexdigest()[:32]


def old_data_of(report_key: bytes) -> str:
    """Return the name of the staging volume for the data that a run replaces."""
    return name_of(report_key + b"/old")
