"""A restore: loads a dump into a running service, or replaces a volume with a snapshot's files.

While a volume is written it is marked as partial, so it is not mounted, reported or pinned.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import trio

from agent.backups import room
from agent.backups.restic import Origin
from agent.backups.samples import Samples
from agent.backups.staging import Filling, Staging, filling_of, name_of, old_data_of
from agent.backups.work import INTERRUPTED, Work, through_outages
from agent.host.folder import volume_directory
from agent.volumes.archive import piped
from agent.volumes.directories import has_directory, rename
from agent.volumes.engine import ID
from agent.volumes.keeper import RETRY_S
from agent.volumes.mounts import ID_CHARACTERS, mount_points
from agent.volumes.store import Export, Found, Receive, Send, StoreUnavailable, VolumeError
from cluster import keys
from cluster.containers.runtimes import DOCKER, PROCESS
from cluster.records import DockerVolume, VolumeInventory
from cluster.records.backups import Snapshot, Step
from cluster.records.definitions import PINNED
from cluster.storage.snapshots import to_restore
from cluster.storage.volumes import SHOWN
from cluster.update import Table
from journal.model.witness import is_same_history
from journal.util.files import is_symlink

NAMES_SHOWN = 5


class Restore(Work):
    async def do(self) -> None:
        step = self._order.report.step
        if not is_same_history(self._order.run.history, self._keeper.journal.history):
            raise VolumeError("it was asked for before the journal was restored, and may be long done")
        if step is Step.LOADING:
            raise VolumeError(f"{INTERRUPTED}: the load command may have read only a part of the dump")
        if step is Step.STARTED:
            await self._begin()
        elif step in (Step.FILLING, Step.FILLED):
            async with self._keeper.lock(self._name):
                await (self._resume() if step is Step.FILLING else self._accept())
        else:
            raise VolumeError(INTERRUPTED)
        try:
            await Staging(self._keeper, self._old_data).remove()
        except VolumeError as error:
            remains = volume_directory(self._keeper.folder, self._old_data).parent
            self._warn(f"some of its old data is left in {remains}: {error}")

    def _warn(self, warning: str) -> None:
        self._order.note(warning="; ".join(filter(None, (self._order.report.warning, warning))))

    @property
    def _old_data(self) -> str:
        return old_data_of(self._order.report_key)

    async def _begin(self) -> None:
        await self._read_secret()
        origins, present = await self._restic.snapshots(), await self._present()
        snapshot = to_restore(await self._sized(origins), self._order.run, present.id if present else None)
        self._order.note(snapshots=(snapshot,))
        if snapshot.is_dump:
            self._require_loadable(snapshot)
        if present is not None:
            self._require_replaceable(present, snapshot)
        read = partial(self._restic.read, snapshot)
        filling = Filling(snapshot.id, self._origin(origins, snapshot, present))
        if snapshot.is_dump:
            await self._load(read)
            return
        samples = Samples()
        if name := await (
            self._stage(snapshot, samples, filling, present) if present else self._staged(snapshot)
        ):
            async with self._replacing(present):
                await self._fill_from_staging(filling._replace(staging=name))
        else:
            await piped(partial(samples.collect, read), partial(self._fill_from_repository, present, filling))
        if names := ", ".join(map(ascii, samples.unportable()[:NAMES_SHOWN])):
            self._warn(f"unless the file system is of the kind that was backed up, it lacks {names}")

    def _origin(self, origins: dict[Snapshot, Origin], snapshot: Snapshot, present: Found | None) -> Origin:
        origin = next((origin for each, origin in origins.items() if each.id == snapshot.id), None)
        if origin is None:
            raise VolumeError(f"snapshot {snapshot.id[:SHOWN]} is no longer in the repository")
        if not self._order.run.source:
            return origin
        # With the source's labels, its project would take this volume for its own.
        if present is not None:
            return Origin(runtime=self._runtime, labels=present.labels)
        unfinished = filling_of(self._keeper, self._name)
        return unfinished.origin if unfinished else replace(origin, labels={PINNED: "true"})

    async def _load(self, read: Export) -> None:
        await read(_discard)  # nothing is given up for a damaged snapshot
        await self._order.tell(Step.LOADING)
        with trio.move_on_after(self._plan.time_limit_s):
            await self._command("load", self._plan.load, read, _discard)
            return
        raise VolumeError(f"the load command did not end within {self._plan.time_limit_s} s (--time-limit)")

    async def _stage(self, snapshot: Snapshot, samples: Samples, filling: Filling, present: Found) -> str:
        """Unpack the snapshot beside the present data, and return the staging volume's name.

        If that has no room, only verify the snapshot and that its metadata can be stored, and return "".
        """
        if self._runtime == DOCKER and (holders := await self._site.outside_holders(self._name)):
            raise VolumeError(
                f"it is in use by container {holders[0]}, and Docker cannot replace it until that is"
                f" removed: `docker rm {' '.join(holders)}`"
            )
        read = partial(samples.collect, partial(self._restic.read, snapshot))
        name = name_of(self._order.report_key)
        # Where files are compressed, only unpacking shows what they take.
        known_bytes = 0 if await room.compresses(present.directory) else snapshot.size or 0
        if await Staging(self._keeper, name).unpack(read, known_bytes, filling.origin.runtime, present):
            return name
        needed_bytes = await room.needed_bytes(read, present.directory)
        await room.require_room_in_place(present.directory, self._export_present, needed_bytes)
        if samples:
            await Staging(self._keeper, name).probe(samples.export, filling.origin.runtime)
        self._warn("the disk had no room for two copies, so the old data was deleted first")
        return ""

    async def _staged(self, snapshot: Snapshot) -> str:
        """Return the staging volume in which a failed restore has left this snapshot, if it is of use."""
        unfinished = filling_of(self._keeper, self._name)
        if unfinished is None or unfinished.snapshot != snapshot.id or not unfinished.staging:
            return ""
        staging, target = Staging(self._keeper, unfinished.staging), await self._keeper.find(self._name)
        return unfinished.staging if await staging.is_usable(snapshot.size or 0, target) else ""

    async def _export_present(self, send: Send) -> None:
        async with self._keeper.lock(self._name):  # an engine exports a volume to one reader at a time
            await self._keeper.store.export(self._name, send)

    @asynccontextmanager
    async def _replacing(self, present: Found | None) -> AsyncIterator[None]:
        async with self._alone():
            if await self._present() != present:
                raise VolumeError("it was created or replaced meanwhile")
            await self._keeper.require_idle(self._name)
            yield

    async def _fill_from_repository(self, present: Found | None, filling: Filling, receive: Receive) -> None:
        """Nothing is stopped or deleted before the first piece: from then on restic has its lock."""
        first = [await receive()]

        async def from_the_start() -> bytes:
            return first.pop() if first else await receive()

        async with self._replacing(present):
            await self._fill(filling, partial(self._unpack, from_the_start))

    async def _fill_from_staging(self, filling: Filling) -> None:
        """The old data may be gone already, so an engine that is away is waited for."""
        copy = partial(piped, Staging(self._keeper, filling.staging).export, self._unpack)
        deadline = trio.current_time() + self._plan.time_limit_s
        while True:
            try:
                if self._order.report.step is Step.FILLED:
                    return await self._accept()
                if self._order.report.copy or has_directory(self._keeper.folder, filling.staging):
                    return await self._rename_into_place(filling)
                return await self._fill(filling, copy)
            except StoreUnavailable:
                if trio.current_time() >= deadline:
                    raise
            await trio.sleep(RETRY_S)

    async def _resume(self) -> None:
        if not self._keeper.is_partial(self._name):
            raise VolumeError(INTERRUPTED)
        [snapshot], filling = self._order.report.snapshots, filling_of(self._keeper, self._name)
        if filling and filling.snapshot == snapshot.id and filling.staging:
            return await self._fill_from_staging(filling)
        await self._read_secret()
        filling = Filling(snapshot.id, self._origin(await self._restic.snapshots(), snapshot, None))
        return await self._fill(filling, partial(piped, partial(self._restic.read, snapshot), self._unpack))

    async def _present(self) -> Found | None:
        return None if self._keeper.is_partial(self._name) else await self._keeper.find(self._name)

    def _require_loadable(self, snapshot: Snapshot) -> None:
        what, here = f"snapshot {snapshot.id[:SHOWN]} is a dump", self._keeper.instance[:SHOWN]
        if not self._plan.load:
            raise VolumeError(f"{what}: give the command that reads it with --load")
        if not self._order.run.task:
            how = f"If the volume is lost, run `synod volume pin {self._name} {here} --empty`"
            if self._order.run.source or not self._plan.series:
                how = f"Start one that writes to volume {self._name}, but not its clients"
            raise VolumeError(
                f"{what}, which is loaded into the running service. {how}; when the service is up, restore"
                " with --overwrite"
            )

    def _require_replaceable(self, present: Found, snapshot: Snapshot) -> None:
        if not self._order.run.overwrite:
            raise VolumeError(f"instance {self._keeper.instance[:SHOWN]} has data of it: add --overwrite")
        data = volume_directory(self._keeper.folder, self._name)
        if self._runtime == PROCESS:
            is_own_disk = is_symlink(data) or any(it.is_relative_to(data.resolve()) for it in mount_points())
        else:
            is_own_disk = not present.portable or present.id != present.labels.get(ID, "")[:ID_CHARACTERS]
        if is_own_disk and not snapshot.is_dump:
            raise VolumeError("its data is on a disk or a driver of its own, which a restore cannot replace")

    async def _unpack(self, receive: Receive) -> None:
        await self._keeper.store.fill(self._name, receive)
        while await receive():  # the stream ends only when its source has succeeded
            pass

    async def _rename_into_place(self, filling: Filling) -> None:
        """The staged copy's id is reported first: by that, a restarted agent tells it from the old data."""
        keeper, name = self._keeper, self._name
        if staged := await keeper.find(filling.staging):
            self._order.note(copy=staged.id)
            was_partial = await self._mark_partial(filling)
            if has_directory(keeper.folder, name):
                try:
                    await Staging(keeper, self._old_data).take(name)
                except VolumeError:
                    if not was_partial and has_directory(keeper.folder, name):  # the old data is untouched
                        await self._adopt()
                    raise
            elif not has_directory(keeper.folder, self._old_data):
                await self._delete_old_data(was_partial)
            await rename(keeper.folder, filling.staging, name)
        await through_outages(partial(self._order.tell, Step.FILLED))
        await self._accept()

    async def _mark_partial(self, filling: Filling) -> bool:
        """Return whether the volume was partial already."""
        keeper, name = self._keeper, self._name
        for task in sorted(await keeper.store.holders(name)):
            if not await keeper.release(task):
                raise VolumeError(f"task {task[:SHOWN]} still holds it")
        was_partial = keeper.is_partial(name)
        if not (was_partial and self._order.report.step is Step.FILLING):
            await self._order.tell(Step.FILLING)
        unfinished = filling_of(keeper, name)
        await keeper.mark(name, filling.pack())
        if unfinished and unfinished.staging not in ("", filling.staging):  # its room may be needed
            await Staging(keeper, unfinished.staging).remove()
        return was_partial

    async def _delete_old_data(self, was_partial: bool) -> None:
        try:
            await self._keeper.store.remove(self._name)
        except StoreUnavailable:
            raise
        except VolumeError as error:
            if has_directory(self._keeper.folder, self._name):  # a file that stays must not end the restore
                await Staging(self._keeper, self._old_data).take(self._name)
                return
            if "volume is in use" in str(error) and not was_partial:  # by a stopped container of another's
                await self._adopt()
            raise

    async def _fill(self, filling: Filling, write: Callable[[], Awaitable[None]]) -> None:
        keeper, name, origin = self._keeper, self._name, filling.origin
        await self._delete_old_data(await self._mark_partial(filling))
        await through_outages(keeper.report)
        await keeper.store.create(name, DockerVolume(labels=origin.labels), origin.runtime)
        await write()
        await keeper.require_idle(name)  # a container from outside may have started meanwhile
        filled = await keeper.find(name)
        self._order.note(copy=filled.id if filled else "")
        await through_outages(partial(self._order.tell, Step.FILLED))
        await self._accept()

    async def _accept(self) -> None:
        filled = await self._keeper.find(self._name)
        if filled is None or filled.id != self._order.report.copy:
            raise VolumeError("it was removed while it was restored")
        await self._adopt()

    async def _adopt(self) -> None:
        """Let the copy that is here count, in place of any that the inventory misses."""
        keeper = self._keeper

        def unlisted(inventory: VolumeInventory | None) -> VolumeInventory | None:
            volumes = inventory.volumes if inventory else {}
            others = {name: copy for name, copy in volumes.items() if name != self._name}
            return inventory and replace(inventory, volumes=others)

        await keeper.unmark(self._name)
        inventories = Table(VolumeInventory, partial(keys.inventory, keeper.cluster), b"")
        label = f"restored {self._name}"
        await through_outages(
            partial(inventories.update, keeper.journal, keeper.instance, unlisted, label=label)
        )
        await through_outages(keeper.report)


async def _discard(_piece: bytes) -> None:
    await trio.lowlevel.checkpoint()
