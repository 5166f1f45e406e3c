"""Runs containers and processes on one agent, by dispatching each call to its task's runtime."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import field

import trio

from agent.decide.model import ContainerState, LocalTask
from agent.docker import DockerRuntime, outsiders
from agent.docker.api import DockerError
from agent.process import ProcessRuntime
from agent.volumes.both import BothStores
from agent.volumes.store import VolumeError
from journal.util.lazy import dataclass

ENGINE_S_MAX = 10.0
"""How long a process's start waits for an engine that hangs."""


@dataclass
class BothRuntimes:
    """See ``Runtime`` and ``TellsStarts``. ``tasks``: those on this machine."""

    processes: ProcessRuntime
    docker: DockerRuntime
    volumes: BothStores
    tasks: Callable[[], Mapping[str, LocalTask]]
    _waiting: dict[tuple[str, str], trio.CancelScope] = field(default_factory=dict, init=False)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.processes.run)
            nursery.start_soon(self.docker.run)

    async def inspect(self, task: str, container: str) -> ContainerState:
        return await self._of(self.tasks().get(task)).inspect(task, container)

    async def start(self, local: LocalTask, container: str, attempt: int = 0) -> None:
        if not local.is_process or await self._wait_for_writers(local, container):
            await self._of(local).start(await self.volumes.mounting(local), container, attempt)

    async def _wait_for_writers(self, local: LocalTask, container: str) -> bool:
        """Wait until no container from outside writes to a process's data; False if it is stopped first.

        Processes start while the engine is down, unless a writer was seen: that may have outlived it.
        """
        show, why = self.docker.pulls.link.show_wait, ""
        with trio.CancelScope() as scope:
            self._waiting[local.id, container] = scope
            try:
                while True:
                    with trio.move_on_after(ENGINE_S_MAX), suppress(DockerError, VolumeError):
                        why = await self.volumes.outside_writer(local, container)
                    if not why:
                        break
                    show(local.id, why)
                    await trio.sleep(outsiders.LOOK_S)
            finally:
                del self._waiting[local.id, container]
                show(local.id, "")
        return not scope.cancel_called

    async def started(self) -> tuple[str, str]:
        return await self.docker.started()

    async def signal(self, task: str, container: str, *, kill: bool) -> bool:
        if (scope := self._waiting.get((task, container))) is not None:
            scope.cancel()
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
