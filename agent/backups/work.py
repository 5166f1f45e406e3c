"""One run: a backup, a restore, or a listing.

While the agent holds a volume's lock no task of it starts, and the lock ends with the run or with the agent.
A volume that is being restored is marked as partial, so it is not mounted, reported or pinned.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Set
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import field, replace
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import trio

from agent.backups.restic import LOCKED_PAUSE_S, Locked, NoRepository, Origin, Restic
from agent.decide.model import LocalTask
from agent.decide.volumes import start_problem
from agent.docker.spec import container_name
from agent.host.folder import volume_directory
from agent.sessions.command import Start, Wanted
from agent.sessions.frames import Kind
from agent.volumes import archive
from agent.volumes.archive import piped
from agent.volumes.engine import ID
from agent.volumes.keeper import RETRY_S, VolumeKeeper
from agent.volumes.mounts import ID_CHARACTERS, mount_points
from agent.volumes.store import Export, Found, Receive, Send, VolumeError
from cluster import keys
from cluster.containers.runtimes import DOCKER, PROCESS
from cluster.records import DockerVolume, VolumeInventory
from cluster.records.backups import KEEP_MAX, Action, BackupReport, BackupRun, Snapshot, Step
from cluster.records.pins import pinned_volumes
from cluster.storage.backups import expired, to_restore
from cluster.storage.volumes import SHOWN
from cluster.update import Table
from journal.client import Journal, OfferUnknown
from journal.errors import Overloaded, Unavailable
from journal.lazy import dataclass
from journal.witness import is_same_history

T = TypeVar("T")

CLEARED_S = 30.0
"""How long a volume is held for a scheduler's answer."""
LOOK_S = 0.05
FORGET_TRIES = 3
SMALL_BYTES = 256 * 1024
"""A longer archive is taken to have a file in it."""
ERRORS_KEPT_BYTES = 300
INTERRUPTED = "the agent was restarted meanwhile"


@dataclass(frozen=True, slots=True)
class Site:
    """What all runs of an agent share. ``is_over``: see ``Agent.is_over``."""

    keeper: VolumeKeeper
    start: Start
    is_over: Callable[[str], bool]
    is_running: Callable[[str], bool]
    prepare_successor: Callable[[LocalTask, AsyncExitStack], Awaitable[str]]
    outside_holders: Callable[[str], Awaitable[list[str]]]
    """Returns the containers from outside Synod that refer to a volume, also stopped ones."""
    turn: trio.Lock = field(default_factory=trio.Lock)
    """A machine makes one backup at a time."""


@dataclass
class Order:
    """A run as the journal has it now, and the latest report on it."""

    journal: Journal
    report_key: bytes
    run: BackupRun
    report: BackupReport = field(default_factory=BackupReport)

    def hear(self, run: BackupRun) -> None:
        self.run = run

    async def begin(self) -> None:
        """Take up the report of an earlier agent process, or write the first."""
        if earlier := await self.journal.get(self.report_key):
            self.report = BackupReport.unpack(earlier.value)
        else:
            await self.tell(Step.STARTED)

    def note(self, **fields: Any) -> None:
        """Add to what the next step reports."""
        self.report = replace(self.report, **fields)

    async def tell(self, step: Step) -> None:
        self.report = replace(self.report, step=step)
        await self.journal.put(self.report_key, self.report.pack())


class Work:
    def __init__(self, site: Site, order: Order, restic: Restic) -> None:
        self._site, self._keeper, self._order, self._restic = site, site.keeper, order, restic
        self._plan, self._name = order.run.plan, order.run.plan.volume

    async def do(self) -> None:
        """Do the run, or go on with what an earlier agent process began. Raises ``VolumeError``."""
        action, step = self._order.run.action, self._order.report.step
        if action is Action.LIST:
            self._order.note(snapshots=tuple(await self._restic.snapshots())[-KEEP_MAX:])
        elif action is Action.RESTORE and not is_same_history(
            self._order.run.history, self._keeper.journal.history
        ):
            raise VolumeError("it was asked for before the journal was restored, and may be long done")
        elif step in (Step.FILLING, Step.FILLED):
            await self._resume()
        elif step is Step.LOADING:
            raise VolumeError(f"{INTERRUPTED}: the load command may have read only a part of the dump")
        elif step is not Step.STARTED:
            raise VolumeError(INTERRUPTED)
        else:
            await (self._back_up() if action is Action.BACKUP else self._restore())

    # -- backup -----------------------------------------------------------------------

    async def _back_up(self) -> None:
        saved, warning = "", "old snapshots were not removed: the time was up"
        async with self._site.turn:
            with trio.move_on_after(self._plan.time_limit_s):
                saved = await self._when_unlocked(self._save, tries=self._plan.time_limit_s)
                try:
                    await self._tidy(saved)
                    warning = ""
                except VolumeError as error:
                    warning = f"old snapshots were not removed: {error}"
        if not saved:
            raise VolumeError(f"it did not end within {self._plan.time_limit_s} s (--time-limit)")
        self._order.note(warning=warning)

    async def _save(self) -> str:
        volume = await self._whole_volume()
        export = partial(self._export, volume)
        save = partial(
            self._restic.save, export, volume.id, Origin(runtime=self._runtime, labels=volume.labels)
        )
        try:
            return await save()
        except NoRepository:
            if not self._order.run.may_create:  # a disk that is not mounted must not get a new one
                raise
        await self._restic.create()
        return await save()

    async def _tidy(self, saved: str) -> None:
        snapshots = list(await self._restic.snapshots())
        for newest in (snapshot for snapshot in snapshots if snapshot.id.startswith(saved)):
            self._order.note(snapshots=(newest,))
            if old := expired(snapshots, newest, self._plan.keep):
                await self._when_unlocked(partial(self._restic.forget, old), tries=FORGET_TRIES)

    async def _when_unlocked(self, call: Callable[[], Awaitable[T]], tries: int) -> T:
        for attempt in range(tries - 1):
            with suppress(Locked):
                return await call()
            await trio.sleep(LOCKED_PAUSE_S if attempt else 0)
            await self._restic.unlock()
        return await call()

    async def _whole_volume(self) -> Found:
        keeper, name = self._keeper, self._name
        inventory, home = await keeper.report(), await keeper.home(name)
        if problem := start_problem(name, keeper.instance, home.record if home else None, inventory):
            raise VolumeError(f"it {problem}")
        volume = await keeper.find(name)
        if volume is None or keeper.is_partial(name):
            raise VolumeError("it has no data")
        return volume

    async def _export(self, volume: Found, send: Send) -> None:
        """Send what is to be saved. If this raises, even after the last byte, there is no snapshot."""
        beginning = bytearray()

        async def watch(piece: bytes) -> None:
            beginning.extend(piece[: SMALL_BYTES - len(beginning)])
            await send(piece)

        async def export_to_both(check: Send) -> None:
            async def to_both(piece: bytes) -> None:
                await watch(piece)
                await check(piece)

            await self._keeper.store.export(self._name, to_both)

        if self._plan.dump:
            await self._order.tell(Step.SAVING)
            await self._dump(volume, watch)
        else:
            async with self._alone():
                await self._order.tell(Step.SAVING)
                await piped(export_to_both, archive.require_whole)
                await self._require_no_writer()
        after = await self._keeper.find(self._name)
        if after is None or after.id != volume.id:
            raise VolumeError("it vanished while it was saved")
        is_small_archive = not self._plan.load and len(beginning) < SMALL_BYTES
        if not beginning or (is_small_archive and not archive.has_files(bytes(beginning))):
            raise VolumeError("the dump is empty" if self._plan.dump else "it is empty")

    async def _dump(self, volume: Found, send: Send) -> None:
        dump = partial(self._command, "dump", self._plan.dump, None)
        if self._plan.load:
            await dump(send)
            return
        if self._runtime == PROCESS:
            top = archive.top_at(Path(volume.directory))
        else:
            async with self._keeper.lock(self._name):  # an engine exports a volume to one reader at a time
                top = await archive.top_of(partial(self._keeper.store.export, self._name))
        try:
            names = await piped(dump, partial(archive.put_below, top, send))
        except archive.Damaged as error:
            raise VolumeError(
                f"without --load, the dump command must print a tar archive of the volume's files; {error}"
            ) from None
        if names and not await trio.to_thread.run_sync(_may_have_any, volume.directory, names):
            raise VolumeError(
                f"the dump would not restore it: it has {min(names)[:60]!r} at its top, and none of the"
                " volume's files. Give a --load command, or name the files from the top of the volume"
            )

    # -- restore ----------------------------------------------------------------------

    async def _restore(self) -> None:
        run, snapshots, present = self._order.run, await self._restic.snapshots(), await self._present()
        snapshot = to_restore(list(snapshots), run, present.id if present else None)
        self._order.note(snapshots=(snapshot,))
        read = partial(self._restic.read, snapshot)
        if snapshot.is_dump:
            self._require_loadable(snapshot)
        if present is not None:
            self._require_replaceable(present, snapshot)
            is_replaced = self._runtime == DOCKER and not snapshot.is_dump
            if is_replaced and (holders := await self._site.outside_holders(self._name)):
                raise VolumeError(
                    f"it is in use by container {holders[0]}, and Docker cannot replace it until that is"
                    f" removed: `docker rm {' '.join(holders)}`"
                )
            # Nothing is given up for a damaged snapshot.
            await (read(_discard) if snapshot.is_dump else piped(read, archive.require_whole))
        if snapshot.is_dump:
            await self._order.tell(Step.LOADING)
            with trio.move_on_after(self._plan.time_limit_s):
                return await self._command("load", self._plan.load, read, _discard)
            raise VolumeError(
                f"the load command did not end within {self._plan.time_limit_s} s (--time-limit)"
            )
        return await piped(read, partial(self._replace, present, snapshots[snapshot]))

    async def _replace(self, present: Found | None, origin: Origin, receive: Receive) -> None:
        """Nothing is stopped or deleted before the first piece: from then on restic has its lock."""
        first = [await receive()]

        async def from_the_start() -> bytes:
            return first.pop() if first else await receive()

        async with self._alone():
            if await self._present() != present:
                raise VolumeError("it was created or replaced meanwhile")
            await self._keeper.require_idle(self._name)
            await self._fill(origin, from_the_start)

    async def _resume(self) -> None:
        async with self._keeper.lock(self._name):
            if self._order.report.step is Step.FILLED:
                return await self._accept()
            snapshots, [snapshot] = await self._restic.snapshots(), self._order.report.snapshots
            if snapshot not in snapshots or not self._keeper.is_partial(self._name):
                raise VolumeError(INTERRUPTED)
            return await piped(partial(self._restic.read, snapshot), partial(self._fill, snapshots[snapshot]))

    async def _present(self) -> Found | None:
        return None if self._keeper.is_partial(self._name) else await self._keeper.find(self._name)

    def _require_loadable(self, snapshot: Snapshot) -> None:
        what, here = f"snapshot {snapshot.id[:SHOWN]} is a dump", self._keeper.instance[:SHOWN]
        if not self._plan.load:
            raise VolumeError(f"{what}, and the volume's backups have no --load command any more")
        if not self._order.run.task:
            raise VolumeError(
                f"{what}, which is loaded into the running service. If the volume is lost, run `synod volume"
                f" pin {self._name} {here} --empty`; when the service is up, restore with --overwrite"
            )

    def _require_replaceable(self, present: Found, snapshot: Snapshot) -> None:
        if not self._order.run.overwrite:
            raise VolumeError(f"instance {self._keeper.instance[:SHOWN]} has data of it: add --overwrite")
        data = volume_directory(self._keeper.folder, self._name)
        if self._runtime == PROCESS:
            is_own_disk = data.is_symlink() or any(it.is_relative_to(data.resolve()) for it in mount_points())
        else:
            is_own_disk = not present.portable or present.id != present.labels.get(ID, "")[:ID_CHARACTERS]
        if is_own_disk and not snapshot.is_dump:
            raise VolumeError("its data is on a disk or a driver of its own, which a restore cannot replace")

    async def _fill(self, origin: Origin, receive: Receive) -> None:
        keeper, name = self._keeper, self._name
        for task in sorted(await keeper.store.holders(name)):
            if not await keeper.release(task):
                raise VolumeError(f"task {task[:SHOWN]} still holds it")
        await self._order.tell(Step.FILLING)
        was_partial = keeper.is_partial(name)
        await keeper.mark(name)
        try:
            await keeper.store.remove(name)
        except VolumeError as error:
            if "volume is in use" in str(error) and not was_partial:  # by a stopped container of another's
                await self._adopt()
            raise
        await through_outages(keeper.report)
        await keeper.store.create(name, DockerVolume(labels=origin.labels), origin.runtime)
        await keeper.store.fill(name, receive)
        while await receive():  # the stream ends only when restic has succeeded
            pass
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

    # -- what both use ----------------------------------------------------------------

    @property
    def _runtime(self) -> str:
        return PROCESS if volume_directory(self._keeper.folder, self._name).is_dir() else DOCKER

    @asynccontextmanager
    async def _alone(self) -> AsyncIterator[None]:
        """Have a scheduler stop the volume's tasks, and keep their successors waiting."""
        async with AsyncExitStack() as held:
            await self._require_no_writer(but_tasks=True)
            await self._prepare_successors(held)
            await held.enter_async_context(self._keeper.lock(self._name))
            await self._order.tell(Step.HOLDING)
            with trio.move_on_after(CLEARED_S):
                await _until(lambda: self._order.run.is_cleared)
            if not self._order.run.is_cleared:
                raise VolumeError(f"no scheduler has stopped its tasks within {CLEARED_S:g} s")
            await _until(lambda: all(map(self._site.is_over, self._order.run.stopped)))
            await self._require_no_writer()
            yield

    async def _prepare_successors(self, held: AsyncExitStack) -> None:
        """A task outlives the loss of its image, secrets or files, but its successor would not start."""
        holders = await self._keeper.store.holders(self._name)  # an image's VOLUME is in no definition
        stops_readers = self._order.run.action is Action.RESTORE
        for local in list(self._keeper.tasks.values()):
            pinned = [volume for volume in pinned_volumes(local.definition) if volume.name == self._name]
            will_stop = (stops_readers or pinned[0].writes) if pinned else local.id in holders
            if not (will_stop and self._site.is_running(local.id)):
                continue
            if why := await self._site.prepare_successor(local, held):
                raise VolumeError(f"task {local.id[:SHOWN]} would not start again: {why}")

    async def _require_no_writer(self, *, but_tasks: bool = False) -> None:
        """A container from outside Synod counts as a writer."""
        harmless = tuple(
            container_name(local.id, "")
            for local in self._keeper.tasks.values()
            if but_tasks
            or any(it.name == self._name and not it.writes for it in pinned_volumes(local.definition))
        )
        if users := [
            user for user in await self._keeper.store.users(self._name) if not user.startswith(harmless)
        ]:
            raise VolumeError(f"it is in use by container {users[0]}")

    async def _command(self, what: str, command: tuple[str, ...], source: Export | None, send: Send) -> None:
        """Run a command as ``synod exec`` does. If ``source`` fails, it is killed before its input ends."""
        run, errors = self._order.run, b""

        async def say(kind: Kind, data: bytes) -> None:
            nonlocal errors
            if kind is Kind.OUTPUT:
                await send(data)
            else:
                errors = (errors + data)[-ERRORS_KEPT_BYTES:]

        async def feed(_send: Send) -> None:
            if source is not None:
                await source(running.hear)
            await running.hear(b"")

        async def finish(_receive: Receive) -> None:
            if code := await running.run(say):
                said = " ".join(errors.decode(errors="replace").split())
                if not said and code in (126, 127):
                    said = f"{command[0]} is not in the container, or cannot be run"
                raise VolumeError(f"the {what} command ended with exit code {code}{said and ': '}{said}")

        async with self._site.start(
            Wanted(task=run.task, container=run.container, command=command)
        ) as running:
            await piped(feed, finish)


def _may_have_any(directory: str, names: Set[str]) -> bool:
    """An agent that cannot look into a volume has to trust the dump."""
    if not os.access(directory, os.X_OK):
        return True
    return any(os.path.lexists(Path(directory, name)) for name in names)


async def through_outages(call: Callable[[], Awaitable[T]]) -> T:
    """Repeat a call until the journal answers. A restore that gave up could leave its volume with no data."""
    while True:
        with suppress(Unavailable, Overloaded, OfferUnknown):
            return await call()
        await trio.sleep(RETRY_S)


async def _discard(_piece: bytes) -> None:
    await trio.lowlevel.checkpoint()


async def _until(holds: Callable[[], bool]) -> None:
    while not holds():  # noqa: ASYNC110  (the agent has no event for a task's end)
        await trio.sleep(LOOK_S)
