"""Containers and processes on one agent: each call goes to the runtime that its task was given."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

import trio

from agent.decide.model import ContainerState, LocalTask
from agent.docker import DockerRuntime
from agent.process import ProcessRuntime
from agent.volumes.both import BothStores


@dataclass
class BothRuntimes:
    """See ``Runtime`` and ``TellsStarts``. ``tasks``: those on this machine."""

    processes: ProcessRuntime
    docker: DockerRuntime
    volumes: BothStores
    tasks: Callable[[], Mapping[str, LocalTask]]

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.processes.run)
            nursery.start_soon(self.docker.run)

    async def inspect(self, task: str, container: str) -> ContainerState:
        return await self._of(self.tasks().get(task)).inspect(task, container)

    async def start(self, local: LocalTask, container: str, attempt: int = 0) -> None:
        await self._of(local).start(await self.volumes.mounting(local), container, attempt)

    async def started(self) -> tuple[str, str]:
        return await self.docker.started()

    async def signal(self, task: str, container: str, *, kill: bool) -> bool:
        return await self._of(self.tasks().get(task)).signal(task, container, kill=kill)

    async def changed(self, task: str, container: str, known: ContainerState) -> ContainerState:
        return await self._of(self.tasks().get(task)).changed(task, container, known)

    async def resize(self, local: LocalTask) -> None:
        await self._of(local).resize(local)

    async def remove(self, local: LocalTask) -> None:
        await self._of(local).remove(local)

    def _of(self, local: LocalTask | None) -> ProcessRuntime | DockerRuntime:
        """Of a task that was removed nothing is left in either."""
        return self.processes if local is None or local.is_process else self.docker
