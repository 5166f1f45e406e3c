"""Code shared by backups and restores: tracking the run, stopping the volume's tasks, and running commands.

While the agent holds a volume's lock no task of it starts, and the lock ends with the run or with the agent.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import field, replace
from typing import Any

import trio

from agent.backups.restic import Restic
from agent.decide.model import LocalTask
from agent.docker.spec import container_name
from agent.host.folder import volume_directory
from agent.sessions.command import Start, Wanted
from agent.sessions.frames import Kind
from agent.volumes.archive import piped
from agent.volumes.keeper import RETRY_S, VolumeKeeper
from agent.volumes.store import Export, Receive, Send, VolumeError
from cluster.containers.runtimes import DOCKER, PROCESS
from cluster.records.backups import Action, BackupReport, BackupRun, Snapshot, Step
from cluster.records.pins import pinned_volumes
from cluster.storage.snapshots import listed, with_baselines
from cluster.storage.volumes import SHOWN
from journal.client import Journal, OfferUnknown
from journal.errors import Overloaded, Unavailable
from journal.util.files import is_dir
from journal.util.lazy import dataclass

CLEARED_S = 30.0
"""How long a volume is held for a scheduler's answer."""
LOOK_S = 0.05
ERRORS_KEPT_BYTES = 240
"""Of the beginning of a command's standard error, and as much of its end."""
INTERRUPTED = "the agent was restarted meanwhile"


@dataclass(frozen=True, slots=True)
class Site:
    """What all runs of an agent share. ``is_over``: see ``Agent.is_over``."""

    keeper: VolumeKeeper
    start: Start
    is_over: Callable[[str], bool]
    is_running: Callable[[str], bool]
    stays: Callable[[str, str], Awaitable[bool]]
    """Says whether a task's container runs, and is not being stopped."""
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
    _restic: Restic
    """From ``_read_secret`` on."""

    def __init__(self, site: Site, order: Order, make_restic: Callable[[], Awaitable[Restic]]) -> None:
        self._site, self._keeper, self._order, self._make_restic = site, site.keeper, order, make_restic
        self._plan, self._name = order.run.plan, order.run.plan.volume

    async def do(self) -> None:
        """Do the run, or go on with what an earlier agent process began. Raises ``VolumeError``."""
        raise NotImplementedError

    async def _read_secret(self) -> None:
        """Only work that needs the repository calls this: the rest must not fail for a deleted secret."""
        self._restic = await through_outages(self._make_restic)

    async def _sized(self, snapshots: Collection[Snapshot]) -> list[Snapshot]:
        """Add their sizes if possible: one damaged snapshot must not keep the others out of reach."""
        try:
            return with_baselines(await self._restic.with_sizes(snapshots))
        except VolumeError as error:
            self._order.note(warning=f"the sizes of its snapshots are unknown: {error}")
            return list(snapshots)

    @property
    def _runtime(self) -> str:
        return PROCESS if is_dir(volume_directory(self._keeper.folder, self._name)) else DOCKER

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

    async def _command(self, what: str, command: tuple[str, ...], source: Export | None, send: Send) -> str:
        """Run a command as ``synod exec`` does, and return the gist of its standard error.

        If ``source`` fails, the command is killed before its input ends.
        """
        run, errors = self._order.run, b""

        async def say(kind: Kind, data: bytes) -> None:
            nonlocal errors
            if kind is Kind.OUTPUT:
                await send(data)
            elif len(errors := errors + data) > 2 * ERRORS_KEPT_BYTES:
                errors = errors[:ERRORS_KEPT_BYTES] + b" ... " + errors[-ERRORS_KEPT_BYTES:]

        async def feed(_send: Send) -> None:
            if source is not None:
                await source(running.hear)
            await running.hear(b"")

        async def finish(_receive: Receive) -> str:
            code = await running.run(say)
            printed = " ".join(errors.decode(errors="replace").split())
            if not code and not await self._site.stays(run.task, run.container):
                raise VolumeError(f"task {run.task[:SHOWN]} was stopped during the {what} command")
            if not code:
                return printed
            if not printed and code in (126, 127):
                printed = f"{command[0]} is not in the container, or cannot be run"
            raise VolumeError(f"the {what} command ended with exit code {code}{printed and ': '}{printed}")

        async with self._site.start(
            Wanted(task=run.task, container=run.container, command=command)
        ) as running:
            return await piped(feed, finish)


class Listing(Work):
    async def do(self) -> None:
        await self._read_secret()
        self._order.note(snapshots=listed(await self._sized(await self._restic.snapshots())))


async def through_outages[T](call: Callable[[], Awaitable[T]]) -> T:
    """Repeat a call until the journal answers. A restore that gave up could leave its volume with no data."""
    while True:
        with suppress(Unavailable, Overloaded, OfferUnknown):
            return await call()
        await trio.sleep(RETRY_S)


async def _until(holds: Callable[[], bool]) -> None:
    while not holds():  # noqa: ASYNC110  (the agent has no event for a task's end)
        await trio.sleep(LOOK_S)
