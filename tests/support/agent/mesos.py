"""Either runtime in a directory that any user may pass through, for tasks with a Mesos sandbox."""

import time
import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import trio

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.docker import DockerRuntime, Pull
from agent.docker.api import DockerApi
from agent.host.folder import log_files
from agent.mesos.sandbox import sandbox_of
from agent.process import ProcessRuntime
from agent.runtime import Runtime
from cluster.records import NetworkMode
from cluster.records.definitions import Download, MesosSandbox
from journal.program.logs import get_logger
from tests.dockerd import IMAGE
from tests.support.agent.docker import INIT, text_of
from tests.support.agent.processes import local_task

DEADLINE_S = 60.0
RUNTIMES = ("process", "docker")


class Site:
    """``runtime`` knows nothing but the directory, and the engine."""

    runtime: Runtime

    def __init__(self, folder: Path, api: DockerApi | None, nursery: trio.Nursery, **options: Any) -> None:
        self.folder, self.api = folder, api
        self.tasks: list[LocalTask] = []
        self._nursery, self._options = nursery, options
        self.restart()

    def restart(self) -> None:
        if self.api is None:
            self.runtime = ProcessRuntime(self.folder, **self._options)
        else:
            self.runtime = DockerRuntime(
                self.api,
                self.folder,
                f"i-{self.folder.name}",
                wall=time.time,
                log=get_logger(),
                pull=Pull.PREFER_CACHED,
                **self._options,
            )
        self._nursery.start_soon(self.runtime.run)

    def task(
        self,
        script: str,
        *downloads: Download,
        mode: NetworkMode | None = None,
        confined: bool = False,
        **fields: Any,
    ) -> LocalTask:
        task = uuid.uuid4().hex
        local = local_task("sh", "-c", script, task=task, image=IMAGE, linux_parameters=INIT, **fields)
        sandbox = MesosSandbox(downloads=downloads)
        definition = replace(
            local.definition, cpu=None, memory=None, network_mode=mode, mesos_sandbox=sandbox
        )
        self.tasks.append(replace(local, definition=definition, task=replace(local.task, confined=confined)))
        return self.tasks[-1]

    async def start(self, local: LocalTask) -> ContainerState:
        await self.runtime.start(local, "main")
        return await self.runtime.inspect(local.id, "main")

    async def until(self, local: LocalTask, holds: Callable[[ContainerState], bool]) -> ContainerState:
        state = await self.runtime.inspect(local.id, "main")
        while not holds(state):
            assert state.phase is Phase.RUNNING, (state, await self.log(local))
            state = await self.runtime.changed(local.id, "main", state)
        return state

    async def run(self, local: LocalTask) -> ContainerState:
        await self.start(local)
        return await self.until(local, lambda state: state.phase is Phase.STOPPED)

    async def output(self, local: LocalTask) -> list[str]:
        """Run a task that is to succeed; return its lines."""
        state = await self.run(local)
        assert (state.exit_code, state.reason) == (0, None), state.reason or await self.log(local)
        return (await self.log(local)).splitlines()

    async def log(self, local: LocalTask) -> str:
        if self.api is not None:
            return await text_of(self.api, f"synod-{local.id}-main")
        return "".join(path.read_text() for path in log_files(self.folder, local.id, "main"))

    def sandbox(self, local: LocalTask) -> Path:
        return sandbox_of(self.folder / "tasks" / local.id)


@asynccontextmanager
async def site(request: pytest.FixtureRequest, runtime: str, **options: Any) -> AsyncIterator[Site]:
    api = None
    if runtime == "docker":
        api = DockerApi((await trio.to_thread.run_sync(request.getfixturevalue, "docker")).socket)
    with TemporaryDirectory() as name, trio.fail_after(DEADLINE_S):
        await trio.Path(name).chmod(0o711)
        async with trio.open_nursery() as nursery:
            made = Site(Path(name), api, nursery, **options)
            try:
                yield made
            finally:
                with trio.move_on_after(DEADLINE_S, shield=True):
                    for local in made.tasks:
                        await made.runtime.signal(local.id, "main", kill=True)
                        await made.until(local, lambda state: state.phase is not Phase.RUNNING)
                        await made.runtime.remove(local)
            nursery.cancel_scope.cancel()
    if api is not None:
        await api.aclose()
