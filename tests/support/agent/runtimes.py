"""Each runtime, for tests that hold for all of them."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio
import trio.testing

from agent.decide.model import LocalTask
from agent.docker import DockerRuntime, Pull
from agent.docker.api import DockerApi
from agent.process import ProcessRuntime
from agent.runtime import Runtime
from cluster.records import LinuxParameters, NetworkMode
from journal.program.logs import get_logger
from tests.dockerd import IMAGE, Dockerd
from tests.support.agent.docker import of_task
from tests.support.agent.processes import local_task


@asynccontextmanager
async def processes(folder: Path, task: str) -> AsyncIterator[Runtime]:
    runtime = ProcessRuntime(folder)
    yield runtime
    await runtime.signal(task, "main", kill=True)


class docker:
    """Docker's needs the session's engine."""

    def __init__(self, engine: Dockerd) -> None:
        self._engine = engine

    @asynccontextmanager
    async def __call__(self, folder: Path, task: str) -> AsyncIterator[Runtime]:
        api = DockerApi(self._engine.socket)
        runtime = DockerRuntime(
            api, folder, f"i-{task}", wall=time.time, log=get_logger(), pull=Pull.PREFER_CACHED
        )
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(runtime.run)
                yield runtime
                await api.remove(f"synod-{task}-main", force=True)
                nursery.cancel_scope.cancel()
        finally:
            await api.aclose()


def local(task: str, *command: str) -> LocalTask:
    # A container's first process ignores SIGTERM unless it says otherwise; Docker's own init does.
    init = LinuxParameters(init_process_enabled=command[0] == "sleep")
    return of_task(
        local_task(*command, task=task, image=IMAGE, linux_parameters=init), network_mode=NetworkMode.HOST
    )
