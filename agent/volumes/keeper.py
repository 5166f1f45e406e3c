"""Reports a machine's volumes to the journal, and provides them to its tasks.

The inventory in the journal is the agent's memory: a volume is in it before a task can write to it. So one
that is listed and is not in the store has vanished, and is never created again by a task.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from weakref import WeakValueDictionary

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.model import LocalTask
from agent.decide.volumes import guarded_writes, of_images, start_problem, surveyed
from agent.repeat import repeat
from agent.volumes.archive import piped
from agent.volumes.store import Export, Found, Store, StoreUnavailable, VolumeError, flush
from cluster import keys
from cluster.codec import Record, RecordInvalid
from cluster.keys import Kind
from cluster.records import DockerVolume, VolumeCopy, VolumeHome, VolumeInventory
from cluster.records.definitions import VOLUME_NAME
from cluster.records.pins import (
    BORROWS_FROM,
    Pinned,
    has_own_volume,
    pinned_volumes,
    replacement,
    shared_volumes,
)
from cluster.records.volumes import ComposeContainer
from cluster.state import At
from cluster.storage.volumes import SHOWN, as_recorded, in_use
from cluster.update import transact
from journal.client import Journal
from journal.client.transactions import Transaction
from journal.errors import JournalError
from journal.offers import prefix_range
from journal.util.files import exists
from journal.util.lazy import dataclass
from journal.versions import Record as Stored

SURVEY_S = 10.0
"""How often the store is looked at. The journal is asked only if something changed, or after ``REPORT_S``."""
REPORT_S = 300.0
RETRY_S = 1.0
PARTIAL_VOLUMES_MAX = 100
"""Partial copies that an instance reports."""
SEEDING = "seeding"
"""In the agent's directory: a file for each volume that is being filled, and is not known to be whole yet."""
STAGING = "synod-restore-"
"""With 32 more characters, the name of a volume of ``agent.backups.staging``."""


@dataclass
class VolumeKeeper:
    """Of one agent. ``tasks``: those on this machine. ``has_stopped`` says whether one of them has, and
    ``release`` removes such a one from the machine. ``strays``: see ``Agent.strays``."""

    journal: Journal
    store: Store
    folder: Path
    cluster: str
    instance: str
    tasks: Mapping[str, LocalTask]
    has_stopped: Callable[[str], bool]
    release: Callable[[str], Awaitable[bool]]
    strays: Callable[[str], Sequence[LocalTask]]
    log: FilteringBoundLogger
    of_compose: tuple[ComposeContainer, ...] = ()
    """As last seen."""

    def __post_init__(self) -> None:
        self._seeding = self.folder / SEEDING
        self._reporting = trio.Lock()
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        self._promised: dict[str, str] = {}
        """By volume of an image, the task that got it last. Its container may not exist yet."""

    async def run(self, registered: trio.Event) -> None:
        """Keep the inventory up to date, from when the instance is ``registered`` until cancelled."""
        await registered.wait()
        known: object = None
        due_at = float("-inf")

        async def step() -> None:
            nonlocal known, due_at
            await self._claim_used()
            now = await self._survey(), self.of_compose
            if now != known or trio.current_time() >= due_at:
                await self.report()
                known, due_at = now, trio.current_time() + REPORT_S

        await repeat(
            step, SURVEY_S, (VolumeError, JournalError), partial(self.log.warning, "volumes.not_reported")
        )

    def lock(self, name: str) -> trio.Lock:
        """Return what is held by whoever creates, copies or deletes a volume."""
        return self._locks.setdefault(name, trio.Lock())

    async def report(self) -> VolumeInventory:
        """Bring the inventory up to date and return it. Raises ``VolumeError`` and ``JournalError``."""
        async with self._reporting:
            before, after = await transact(self.journal, self._report, f"volumes of {self.instance}")
        for name, copy in before.volumes.items():
            if name in after.volumes and after.volumes[name].missing > copy.missing:
                self.log.error("volume.vanished", volume=name)
        return after

    async def _report(self, transaction: Transaction) -> tuple[VolumeInventory, VolumeInventory]:
        """Return the inventory as it was, and as it is now."""
        key = keys.inventory(self.cluster, self.instance)
        at = await _read(VolumeInventory, key, transaction.record)
        before = at.record if at else VolumeInventory()
        store, found = await self._survey()
        ids = {name: each.id for name, each in found.items()}
        changed = [name for name, copy in before.volumes.items() if copy.missing or ids.get(name) != copy.id]
        homes = {
            name: home.record
            for name in changed
            if (home := await _read(VolumeHome, keys.volume(self.cluster, name), transaction.record))
        }
        elsewhere = {name: each.store for name, each in found.items() if each.store}
        unclaimed = {name for name, each in found.items() if not each.is_claimed}
        after = surveyed(before, store, ids, self.instance, homes, elsewhere, unclaimed)
        labels = {name: each.labels for name, each in found.items() if name in after.volumes}
        unfinished = tuple(sorted(self.partial_volumes())[:PARTIAL_VOLUMES_MAX])
        after = replace(after, partial=unfinished, of_images=of_images(labels), of_compose=self.of_compose)
        if at is None or after != before:
            transaction.put(key, after.pack())
        return before, after

    async def _survey(self) -> tuple[str, dict[str, Found]]:
        """Return the store, and the volumes that count, by name."""
        store, found = await self.store.survey()
        return store, {
            name: each
            for name, each in found.items()
            if not each.foreign and VOLUME_NAME.fullmatch(name) and not self.is_partial(name)
        }

    def is_partial(self, name: str) -> bool:
        """Say whether filling a volume has begun and not ended: then it counts as absent."""
        return exists(self._seeding / name)

    def note_of(self, name: str) -> bytes:
        """Return what a partial volume was marked with. Raises ``OSError``."""
        try:
            return (self._seeding / name).read_bytes()
        except FileNotFoundError:
            return b""

    def partial_volumes(self) -> set[str]:
        return {mark.name for mark in self._seeding.glob("*")} - self.staging_volumes()

    def staging_volumes(self) -> set[str]:
        return {mark.name for mark in self._seeding.glob(STAGING + "[0-9a-f]" * 32)}

    async def _claim_used(self) -> None:
        """Data of 0.2.0: claim the volumes of tasks that were started before there were claims."""
        if names := {each.name for each in self._of_containers() if each.autoprovision}:
            await self.store.claim(names)

    def _of_containers(self) -> list[Pinned]:
        containers = (local for local in self.tasks.values() if not local.is_process)
        return [each for local in containers for each in pinned_volumes(local.definition)]

    async def _pass_over(self, name: str) -> None:
        """Keep a process's new volume apart from an unrelated Docker volume of the same name."""

        async def forget(transaction: Transaction) -> None:
            """Listed, it would count as vanished."""
            key = keys.inventory(self.cluster, self.instance)
            at = await _read(VolumeInventory, key, transaction.record)
            listed = at.record.volumes.get(name) if at else None
            if at and found and listed and replace(listed, unclaimed=False) == VolumeCopy(id=found.id):
                others = {other: copy for other, copy in at.record.volumes.items() if other != name}
                transaction.put(key, replace(at.record, volumes=others).pack())

        async with self._reporting:
            found = (await self.store.survey())[1].get(name)
            if found is None or found.is_claimed:
                return
            if found.foreign or all(each.name != name for each in self._of_containers()):
                await transact(self.journal, forget, f"volumes of {self.instance}")
                await self.store.ignore(name, True)

    async def find(self, name: str) -> Found | None:
        """Return a volume of this cluster. Raises ``VolumeError`` where the name is somebody else's."""
        found = (await self.store.survey())[1].get(name)
        if found is not None and found.foreign:
            raise VolumeError("on this machine that name belongs to another cluster, or to a task")
        return found

    async def home(self, name: str) -> At[VolumeHome] | None:
        return await _read(VolumeHome, keys.volume(self.cluster, name), self.journal.get)

    async def remove(self, name: str) -> None:
        """Delete a volume, and the stopped tasks that hold on to it. Raises ``VolumeError``."""
        if await self.find(name) is not None:
            await self.require_idle(name)
            holders = await self.store.holders(name)
            for local in list(self.tasks.values()):
                mounts = local.id in holders or any(
                    it.name == name for it in shared_volumes(local.definition)
                )
                if mounts and not await self.release(local.id):
                    raise VolumeError(f"task {local.id} still holds it")
        await self.store.remove(name)
        if await self.find(name) is not None:
            raise VolumeError("it is still there after it was deleted")
        await self.unmark(name)

    async def mark(self, name: str, note: bytes = b"") -> None:
        """Record, durably, that a volume is partial. The ``note`` is for whoever completes it.

        A full disk loses the note, as a power cut may. Failing then would leave intact data marked.
        """
        try:
            self._seeding.mkdir(exist_ok=True)
            (self._seeding / name).touch()
        except OSError as error:
            raise VolumeError(str(error)) from None
        with suppress(OSError):
            if self.note_of(name) != note:
                (self._seeding / name).write_bytes(note)
        await flush(str(self._seeding))

    async def unmark(self, name: str) -> None:
        """Durably: with the mark, the next task would delete whatever volume has that name by then."""
        if self.is_partial(name):
            try:
                (self._seeding / name).unlink()
            except OSError as error:
                raise VolumeError(str(error)) from None
            await flush(str(self._seeding))

    async def require_idle(self, name: str) -> None:
        if users := await self.store.users(name):
            raise VolumeError(f"it is in use by container {', '.join(users[:5])}")

    # -- for tasks --------------------------------------------------------------------

    async def provide(self, local: LocalTask, only: Set[str] | None = None) -> str:
        """Have a task's pinned volumes here; return why it must not start, or "". Raises ``JournalError``."""
        # A scheduler can place a task before it learns of those that run on from before a restore.
        for name in sorted(guarded_writes(local.definition)):
            if ids := [each.id for each in self.strays(local.id) if name in guarded_writes(each.definition)]:
                return f"CannotCreateVolumeError: volume {name}: it {in_use(ids)}"
        pinned = {volume.name: volume for volume in pinned_volumes(local.definition)}
        for volume in (it for it in shared_volumes(local.definition) if only is None or it.name in only):
            assert volume.docker_volume_configuration is not None
            while True:
                try:
                    may_be_new = volume.name in pinned and pinned[volume.name].autoprovision
                    if not local.is_process:
                        await self.store.ignore(volume.name, False)
                        if may_be_new:
                            await self.store.claim({volume.name})
                    elif may_be_new:
                        await self._pass_over(volume.name)
                    await self.find(volume.name)
                    if volume.name in pinned:
                        async with self.lock(volume.name):
                            await self._provide(
                                pinned[volume.name], volume.docker_volume_configuration, local.runtime
                            )
                        if why := await self.store.refusal(volume.name, local):
                            raise VolumeError(why)
                    break
                except StoreUnavailable as unavailable:
                    found = unavailable.at_hand.get(volume.name)
                    if local.is_process and found and await self._is_as_reported(volume.name, found):
                        break
                    await trio.sleep(RETRY_S)
                except (VolumeError, OSError) as error:
                    return f"CannotCreateVolumeError: volume {volume.name}: {error}"
        return ""

    async def _is_as_reported(self, name: str, found: Found) -> bool:
        """Say whether a task may mount a volume without a new report: while Docker is down there is none."""
        key = keys.inventory(self.cluster, self.instance)
        with suppress(VolumeError):
            async with self.lock(name):
                at, home = await _read(VolumeInventory, key, self.journal.get), await self.home(name)
                if at and name in at.record.volumes and not self.is_partial(name):
                    problem = start_problem(name, self.instance, home.record if home else None, at.record)
                    return at.record.volumes[name].id == found.id and not problem
        return False

    async def provide_for_image(self, local: LocalTask, names: Set[str]) -> str:
        """The same for those of a task's volumes that are for an image's ``VOLUME``, and for it alone.

        Until such a volume is reported, a scheduler may place a second task beside the first. The command
        before a release only borrows it, beside the old task.
        """
        labels = local.definition.container_definitions[0].docker_labels
        exclusive = frozenset() if BORROWS_FROM in labels and not local.task.image_volumes_of else names
        while True:
            try:
                if problem := await self.provide(local, names):
                    return problem
                for name in sorted(exclusive):
                    await self.require_idle(name)  # agents may share an engine
                holders = {name: await self.store.holders(name) for name in exclusive}
                break
            except JournalError as error:
                self.log.warning("volumes.not_reported", reason=str(error))
            except StoreUnavailable:
                pass
            except VolumeError as error:
                return f"CannotCreateVolumeError: volume {', '.join(sorted(names))}: {error}"
            await trio.sleep(RETRY_S)
        self._promised = {name: task for name, task in self._promised.items() if task in self.tasks}
        for name in sorted(exclusive):
            for task in sorted({*holders[name], self._promised.get(name, local.id)} - {local.id}):
                if task in self.tasks and not self.has_stopped(task):
                    return f"CannotCreateVolumeError: volume {name}: task {task[:SHOWN]} still mounts it"
        self._promised |= dict.fromkeys(exclusive, local.id)
        return ""

    async def _provide(self, volume: Pinned, configuration: DockerVolume, runtime: str) -> None:
        name = volume.name
        inventory, home = await self.report(), await self.home(name)
        if problem := start_problem(name, self.instance, home.record if home else None, inventory):
            raise VolumeError(f"it {problem}")
        if self.is_partial(name):
            await self.store.remove(name)
        elif await self.find(name) is not None:
            return
        elif name in inventory.volumes:
            raise StoreUnavailable("it vanished just now")  # the next round reports that
        if not volume.autoprovision:
            raise VolumeError("it does not exist, and autoprovision is not set")
        seed = await self._seed(volume, home.record if home else None)
        await self._create(volume, configuration, runtime, seed)
        await self.report()
        self.log.info("volume.created", volume=name)

    async def _create(
        self, volume: Pinned, configuration: DockerVolume, runtime: str, seed: Export | None
    ) -> None:
        if seed is not None:
            await self.mark(volume.name)
        await self.store.create(volume.name, configuration, runtime)
        if seed is not None:
            await piped(seed, partial(self.store.fill, volume.name))
        await self.unmark(volume.name)

    async def _seed(self, volume: Pinned, home: VolumeHome | None) -> Export | None:
        """Return the data that a new volume starts with. Raises ``VolumeError`` if that is unavailable."""
        if home is not None and home.starts_from:
            await self.require_idle(home.starts_from)
            return partial(self.store.export, home.starts_from)
        if home is not None and not home.has_predecessor:
            return None
        found = await self._predecessor(as_recorded(volume, home))
        if found is None and home is not None:
            raise VolumeError(
                "the task whose data it was to start with is gone; to start without that data:"
                f" synod volume pin {volume.name} {self.instance[:SHOWN]} --empty"
            )
        if found is None:
            return None
        task, export = found
        if not self.has_stopped(task):
            raise VolumeError(f"it is to start with the data of task {task[:SHOWN]}, which has not stopped")
        return export

    async def _predecessor(self, volume: Pinned) -> tuple[str, Export] | None:
        """Return the newest task with the task-scoped volume that a pinned one replaces, a service's first;
        and its data."""
        earlier = [
            local
            for local in self.tasks.values()
            if local.definition.family == volume.family and has_own_volume(local.definition, volume.replaces)
        ]
        earlier.sort(key=lambda each: (bool(each.task.service), each.task.created_at), reverse=True)
        for local in earlier:
            if export := await self.store.of_task(local.id, volume.replaces):
                return local.id, export
        return None

    async def leave(self, local: LocalTask) -> None:
        """Create the volumes that are to start with the data of a departing task. Raises ``OSError``."""
        if not any(has_own_volume(local.definition, each.name) for each in local.definition.volumes):
            return
        try:
            for home in await self._successors(local):
                volume = Pinned(name=home.name, family=home.family, replaces=home.replaces)
                async with self.lock(home.name):
                    is_new = home.name not in (await self.report()).volumes
                    if is_new and (found := await self._predecessor(volume)) and found[0] == local.id:
                        await self._provide(volume, replacement(home.replaces), local.runtime)
        except (VolumeError, JournalError) as error:
            raise OSError(f"its data cannot be handed to a pinned volume yet: {error}") from None

    async def _successors(self, local: LocalTask) -> list[VolumeHome]:
        """Return the records of the volumes on this instance that take the place of a task's own."""
        homes = []
        for _, record in (
            await self.journal.scan(*prefix_range(keys.within(self.cluster, Kind.VOLUME)))
        ).items:
            with suppress(RecordInvalid):  # no task can mount that one
                homes.append(VolumeHome.unpack(record.value))
        return [
            home
            for home in homes
            if home.has_predecessor and home.instance == self.instance and not home.removing
            if home.family == local.definition.family and has_own_volume(local.definition, home.replaces)
        ]


async def _read[R: Record](
    kind: type[R], key: bytes, get: Callable[[bytes], Awaitable[Stored | None]]
) -> At[R] | None:
    record = await get(key)
    try:
        return At(kind.unpack(record.value), record.mod) if record else None
    except RecordInvalid as error:
        raise VolumeError(f"the record {key.decode()} is invalid: {error}") from None
