"""Connects the parts of this package to an agent."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from agent.control.loop import Agent
from agent.decide.model import LocalTask
from agent.directories.collector import COLLECT_S, Collector
from agent.directories.fetcher import Fetcher
from agent.directories.keeper import DirectoryKeeper
from agent.directories.serve import PATH, ArchiveServer
from agent.directories.shared import SharedStore
from agent.directories.sources import Sources
from agent.directories.store import LocalStore
from agent.host.folder import AgentFolder, FolderError, container_folder
from agent.host.job_directories import NOTICE, home_of
from agent.host.trees import remove
from agent.logs.lines import notice
from agent.options import AgentOptions, RuntimeKind
from agent.repeat import repeat
from agent.serve.listener import Port
from agent.supervision.output import SPOOL, Log, Spool
from cluster.kinds import NAME, digest
from cluster.records import DesiredStatus
from cluster.records.logs import group_of
from journal.client import Journal
from journal.errors import JournalError
from journal.security.access import Access

ARCHIVES, SCRATCH = "jobs", "fetched"
"""In the agent's directory."""


async def keep_directories(
    options: AgentOptions,
    folder: AgentFolder,
    agent: Agent,
    port: Port,
    journal: Journal,
    access: Access | None,
    nursery: trio.Nursery,
    log: FilteringBoundLogger,
) -> DirectoryKeeper:
    """Serve and collect archives in ``nursery``, and give the agent's tasks their directories."""
    cluster = options.cluster
    local = await trio.to_thread.run_sync(_open_store, folder.path, options.kept_job_bytes_max)
    mount = options.shared_jobs
    shared = SharedStore(partial(_shared_root, Path(mount), folder)) if mount else None
    fetcher = Fetcher(
        journal,
        cluster,
        agent.instance,
        access,
        local,
        shared,
        folder.path / SCRATCH,
        wait_s=options.job_data_wait_s,
        bytes_max=options.kept_job_bytes_max,
    )
    collectors = [Collector(journal, cluster, store, log) for store in (local, shared) if store]
    keeper = DirectoryKeeper(
        task_folder=folder.task_folder,
        sources=Sources(journal, cluster),
        fetcher=fetcher,
        store=local,
        shared=shared,
        bytes_max=options.job_directory_bytes_max,
        links_inputs=options.runtime is RuntimeKind.DOCKER or options.confine,
        is_stopping=partial(_is_stopping, agent),
        make_room=collectors[0].make_room,
        tell=partial(_tell, folder.path),
        finished=agent.look_at,
        nursery=nursery,
        log=log,
    )
    agent.giver.of_directories, agent.finishing = keeper.provide, keeper.finish
    server = ArchiveServer(journal, cluster, local, shared, port.audit, secure=access is not None)
    port.routes[PATH] = server.respond
    failed = partial(log.warning, "job.data_not_collected")
    nursery.start_soon(repeat, fetcher.trim, COLLECT_S, OSError, failed)
    for collector in collectors:
        collect = partial(_collect, agent, collector)
        nursery.start_soon(repeat, collect, COLLECT_S, (JournalError, OSError), failed)
    return keeper


def _open_store(folder: Path, bytes_max: int) -> LocalStore:
    try:
        remove(folder / SCRATCH)
        for name in (ARCHIVES, SCRATCH):
            (folder / name).mkdir(0o700, exist_ok=True)
        return LocalStore(folder / ARCHIVES, bytes_max)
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
