"""Gives jobs' tasks their inputs, and saves their checkpoints and outputs (``agent.directories``)."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Self

import trio

from agent.control.loop import Agent
from agent.decide.model import LocalTask
from agent.directories import copies
from agent.directories.collector import COLLECT_S, Collector
from agent.directories.fetcher import Fetcher
from agent.directories.files import FileProvider
from agent.directories.keeper import DirectoryKeeper
from agent.directories.results import ResultServer
from agent.directories.running import RunningCheckpoints
from agent.directories.serve import PATH, ArchiveServer
from agent.directories.shared import SharedStore
from agent.directories.sources import Sources
from agent.directories.store import LocalStore
from agent.features import Context, Feature
from agent.features.store import Store
from agent.host.folder import AgentFolder, FolderError, container_folder
from agent.host.job_directories import NOTICE, home_of
from agent.host.trees import remove
from agent.logs.lines import notice
from agent.options import RuntimeKind
from agent.repeat import repeat
from agent.serve.listener import Route
from agent.store.blobs import Blobs, Owner
from agent.store.request import RESULTS_PATH
from agent.supervision.output import SPOOL, Log, Spool
from cluster.codec import RecordInvalid
from cluster.kinds import NAME, digest
from cluster.records import DesiredStatus, TaskStatus
from cluster.records.logs import group_of
from journal.errors import JournalError

ARCHIVES, COPIES, SCRATCH = "jobs", "job-copies", "fetched"
"""In the agent's directory."""
COLLECT_WAIT_S = 2.0


class JobDirectories(Feature):
    def __init__(self, context: Context, local: LocalStore, of_others: LocalStore) -> None:
        super().__init__(context)
        options, folder, agent, journal = context.options, context.folder, context.agent, context.journal
        cluster, log, is_secure = options.cluster, context.log, context.access is not None
        mount = options.shared_jobs
        shared = SharedStore(partial(_shared_root, Path(mount), folder)) if mount else None
        fetcher = Fetcher(
            journal,
            cluster,
            agent.instance,
            context.access,
            local,
            shared,
            folder.path / SCRATCH,
            wait_s=options.job_data_wait_s,
            bytes_max=options.kept_job_bytes_max,
        )
        self._collectors = [Collector(journal, cluster, it, log) for it in (local, of_others, shared) if it]
        self._bundles = bundles = context.feature(Store).keeper
        self._copies = copies.CopyServer(
            keeper=bundles, store=of_others, collector=self._collectors[1], audit=context.audit, log=log
        )
        sources = Sources(journal, cluster)
        self._results = ResultServer(
            fetcher=fetcher, sources=sources, copies=self._copies, audit=context.audit, log=log
        )
        self._files = FileProvider(bundles, folder.path, lambda: options.confine, options.job_data_wait_s)
        self._running = RunningCheckpoints(
            keeper=bundles,
            task_folder=folder.task_folder,
            has_stopped=lambda task: task not in agent.local or agent.has_stopped(task),
            bytes_max=options.job_directory_bytes_max,
            wait_s=options.job_data_wait_s,
            wall=agent.wall,
            log=log,
        )
        for task in agent.local.values():
            self._running.watch(task)
        self._keeper = DirectoryKeeper(
            task_folder=folder.task_folder,
            sources=sources,
            fetcher=fetcher,
            store=local,
            shared=shared,
            bytes_max=options.job_directory_bytes_max,
            links_inputs=options.runtime is RuntimeKind.DOCKER or options.confine,
            is_stopping=partial(_is_stopping, agent),
            make_room=self._make_room,
            owner=self._owner,
            free_quota=self._free_quota,
            tell=partial(_tell, folder.path),
            finished=agent.look_at,
            nursery=context.nursery,
            log=log,
            engine=context.engine,
            files=self._files,
            running=self._running,
            copies=copies.CopySender(keeper=bundles, store=local, log=log),
        )
        self._server = ArchiveServer(
            journal,
            cluster,
            (local, of_others),
            shared,
            context.audit,
            secure=is_secure,
            sources=sources,
            on_damage=self._results.note_damage,
        )

    @classmethod
    async def open(cls, context: Context) -> Self:
        bytes_max = context.options.kept_job_bytes_max
        stores = partial(_open_stores, context.folder.path, bytes_max, context.feature(Store).keeper.blobs)
        return cls(context, *await trio.to_thread.run_sync(stores))

    async def run(self) -> None:
        failed = partial(self.context.log.warning, "job.data_not_collected")
        for collector in self._collectors:
            collect = partial(_collect, self.context.agent, collector)
            self.context.nursery.start_soon(repeat, collect, COLLECT_S, (JournalError, OSError), failed)
        self.context.nursery.start_soon(self._running.run)
        self.context.nursery.start_soon(self._results.keep_repaired)
        await repeat(self._keeper.fetcher.trim, COLLECT_S, OSError, failed)

    async def drop_fetched(self) -> None:
        """Delete the copies of inputs and files that no task is waiting for, then of others' results."""
        await self._keeper.fetcher.trim(self._keeper.fetcher.bytes_max)
        with trio.move_on_after(COLLECT_WAIT_S), suppress(JournalError):
            await self._bundles.collect(is_urgent=True)
        await self._copies.give_way()

    async def _make_room(self, size: int, team: str) -> bool:
        with suppress(OSError):
            await self._copies.give_way(size)
        return await self._collectors[0].make_room(size, team)

    async def _owner(self, local: LocalTask) -> Owner:
        """An output is saved even while its team's quota cannot be read."""
        with trio.move_on_after(COLLECT_WAIT_S), suppress(JournalError, RecordInvalid):
            return await self._bundles.owner_at_end(local.task.team, local.id)
        return Owner(local.task.team)

    async def _free_quota(self, owner: Owner, size: int) -> bool:
        excess = partial(self._bundles.blobs.excess, owner, size)
        with suppress(JournalError, OSError):
            await self._bundles.collect(owner.team, is_urgent=True)
            return await self._collectors[0].evict_ended(owner.team, excess) or excess() <= 0
        return False

    def is_fetching_for(self, task: str) -> bool:
        return self._keeper.is_fetching_for(task)

    def routes(self) -> Mapping[str, Route]:
        return {
            PATH: Route(self._server.respond, roles=None),
            copies.PATH: Route(self._copies.respond, roles=None),
            RESULTS_PATH: Route(self._results.respond, roles=None),
        }

    def before_write(self, local: LocalTask) -> None:
        self._running.watch(local)

    def needs_preparing(self, local: LocalTask) -> bool:
        return local.needs_data or self._files.is_needed(local)

    async def prepare(self, local: LocalTask) -> str:
        return await self._keeper.provide(local)

    def on_stop(self, local: LocalTask, status: TaskStatus) -> TaskStatus | None:
        """Hold the report back until the task's output and checkpoint are durable."""
        return self._keeper.finish(local, status) if local.has_directories else status

    async def before_removal(self, local: LocalTask) -> None:
        await self._keeper.leave(local)


def _open_stores(folder: Path, bytes_max: int, blobs: Blobs) -> tuple[LocalStore, LocalStore]:
    try:
        remove(folder / SCRATCH)
        (folder / SCRATCH).mkdir(0o700, exist_ok=True)
        return LocalStore(folder / ARCHIVES, bytes_max, blobs), LocalStore(folder / COPIES, bytes_max, blobs)
    except OSError as error:
        raise FolderError(f"agent directory {folder} cannot be used: {error.strerror}") from error


def _shared_root(mount: Path, folder: AgentFolder) -> Path:
    """Agents delete what their journal does not know, so each journal has a directory of its own."""
    journal = folder.identity.journal
    return mount / (journal if NAME.fullmatch(journal) else digest(journal)) / folder.identity.cluster


async def _collect(agent: Agent, collector: Collector) -> None:
    await agent.presence.has_connected.wait()  # until then it may be another journal that answers
    await collector.collect()


def _is_stopping(agent: Agent, task: str) -> bool:
    local = agent.local.get(task)
    return local is None or local.task.desired_status is DesiredStatus.STOPPED or agent.has_stopped(task)


def _tell(folder: Path, local: LocalTask, text: str) -> None:
    """Put a line at the start of a task's log. An engine's log cannot be written to: its reader adds it."""
    line = notice(0, 0, 0, text).data
    if not local.is_process:
        (home_of(folder / "tasks" / local.id) / NOTICE).write_bytes(line)
        return
    for container in local.containers:
        base = container_folder(folder, local.id, container.name)
        base.mkdir(exist_ok=True)
        kind, name = (Spool, SPOOL) if group_of(container) else (Log, "log")
        output = kind(str(base / name), 1 << 20, 2)
        output.write(line + b"\n")
        if output.fd >= 0:
            output.close()
