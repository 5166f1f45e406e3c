"""The interface through which executors use their agent and its machine."""

import errno
import json
import os
import socket
from contextlib import suppress
from dataclasses import field
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from agent.both import BothRuntimes
from agent.control.loop import Agent
from agent.decide.model import ContainerState, LocalTask
from agent.decide.network import has_own_network
from agent.decide.volumes import Unfit
from agent.docker import DockerRuntime
from agent.docker.api import DockerApi, DockerError
from agent.host.folder import AgentFolder
from agent.process import ProcessRuntime
from agent.runtime import Runtime
from agent.serve.task_metadata import Stats, gateway
from agent.supervision.state import put_text, read_json
from cluster.codec import Record, RecordInvalid
from cluster.records import NetworkMode
from journal.client import Journal
from journal.util.lazy import dataclass

NOTE = "executor.json"
"""In the directory of an executor's task, and of each task inside it."""
LOOPBACK = "127.0.0.1"


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    agent: Agent
    runtime: Runtime
    """Of the executors themselves."""
    engine: DockerApi | None
    stats: Stats
    folder: AgentFolder
    journal: Journal
    hostname: str = field(default_factory=socket.gethostname)
    nursery: trio.Nursery
    log: FilteringBoundLogger

    def read[R: Record](self, task: str, kind: type[R]) -> R | None:
        note = read_json(self.folder.task_folder(task) / NOTE)
        try:
            return None if note is None else kind.from_map(note)
        except RecordInvalid as error:
            self.log.warning("record.invalid", what=f"{NOTE} of task {task}", reason=str(error))
            return None

    def write(self, task: str, note: Record) -> None:
        """Raises ``OSError``. There is no sync: what loses the note has ended the executor too."""
        put_text(str(self.folder.task_folder(task) / NOTE), json.dumps(note.to_map()))

    def write_status(self, task: str, number: int, status: str) -> None:
        """Keep an update's status beside its task's note. Raises ``OSError``."""
        put_text(str(self._status_path(task, number)), status)

    def read_status(self, task: str, number: int) -> str:
        """Return "" if it is gone."""
        with suppress(OSError, ValueError):
            return self._status_path(task, number).read_text("ascii")
        return ""

    def remove_status(self, task: str, number: int) -> None:
        with suppress(OSError):  # it goes with the task's directory
            self._status_path(task, number).unlink()

    def _status_path(self, task: str, number: int) -> Path:
        return self.folder.task_folder(task) / f"update-{number}.json"

    async def address_for(self, local: LocalTask) -> str:
        """Return where an executor reaches this machine from its first instant. Raises ``Unfit``."""
        mode, engine = local.definition.network_mode, None if local.is_process else self.engine
        is_cut_off = mode is NetworkMode.NONE or local.containers[0].disable_networking
        if has_own_network(local.definition) or local.definition.sandbox or (engine and is_cut_off):
            raise Unfit("an executor must reach its agent: it needs the network mode host or bridge")
        if engine is not None and os.geteuid() != 0:
            raise Unfit("an executor in a container needs an agent that runs as root")
        if engine is None or mode is NetworkMode.HOST:
            return LOOPBACK
        if address := await gateway(engine):
            return address
        await engine.version()  # raises if the engine is only away
        raise Unfit("an executor must reach its agent, and the Docker engine has no bridge")

    async def leader_of(self, state: ContainerState) -> int:
        """Return the pid of a running executor's first process; 0 if it is not known. Raises ``OSError``."""
        if self.engine is None or state.pid or not state.runtime_id:
            return state.pid
        try:
            found = await self.engine.inspect(state.runtime_id)
        except DockerError as error:
            raise OSError(errno.EIO, f"Docker: {error}") from error
        return int(found["State"]["Pid"]) if found else 0

    async def used_mib(self, state: ContainerState) -> int | None:
        """Return the memory that an executor uses, without what the kernel can drop at once."""
        memory = (await self.stats(state) or {}).get("memory_stats") or {}
        if "usage" not in memory:
            return None
        parts = memory.get("stats") or {}
        return int(memory["usage"] - parts.get("total_inactive_file", parts.get("inactive_file", 0))) >> 20

    async def resize(self, local: LocalTask) -> None:
        if isinstance(self.runtime, DockerRuntime | ProcessRuntime | BothRuntimes):
            await self.runtime.resize(local)
