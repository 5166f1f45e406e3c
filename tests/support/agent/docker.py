"""A Docker runtime on the tests' own engine."""

import itertools
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import trio

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.docker import DockerRuntime, Pull
from agent.docker import spec as docker_spec
from agent.docker.api import DockerApi
from agent.logs.engine import EngineLog
from cluster.records import LinuxParameters, NetworkMode
from journal.program.logs import get_logger
from tests.dockerd import IMAGE, Dockerd
from tests.support.agent.processes import local_task

DEADLINE_S = 60.0
INIT = LinuxParameters(init_process_enabled=True)
_ids = (f"d{number}" for number in itertools.count())


class Host:
    """One agent's folder and engine; ``agent()`` is a runtime that knows nothing but these."""

    def __init__(self, folder: Path, api: DockerApi, mode: NetworkMode | None = None) -> None:
        self.mode = mode
        self.folder = folder
        self.api = api
        self.tasks: list[LocalTask] = []

    def agent(self, pull: Pull = Pull.PREFER_CACHED, **options: Any) -> DockerRuntime:
        return DockerRuntime(
            self.api, self.folder, "i-docker", wall=time.time, log=get_logger(), pull=pull, **options
        )

    def task(self, *command: str, **fields: Any) -> LocalTask:
        given = {"image": IMAGE, "linux_parameters": INIT, **fields}
        self.tasks.append(of_task(local_task(*command, task=next(_ids), **given), network_mode=self.mode))
        return self.tasks[-1]

    async def logs(self, local: LocalTask) -> str:
        return await text_of(self.api, docker_spec.container_name(local.id, "main"))

    async def found(self, local: LocalTask) -> dict[str, Any]:
        found = await self.api.inspect(docker_spec.container_name(local.id, "main"))
        assert found is not None
        return found


@asynccontextmanager
async def host(docker: Dockerd, folder: Path, mode: NetworkMode | None = None) -> AsyncIterator[Host]:
    api = DockerApi(docker.socket)
    try:
        with trio.fail_after(DEADLINE_S):
            made = Host(folder, api, mode)
            yield made
            for local in made.tasks:
                for container in local.containers:
                    await api.remove(docker_spec.container_name(local.id, container.name), force=True)
                for volume in docker_spec.own_volumes(local):
                    await api.remove_volume(volume)
    finally:
        await api.aclose()


unbridged = partial(host, mode=NetworkMode.HOST)
"""Where the network is not the subject: one of its own nearly doubles what a container costs."""


async def started(runtime: DockerRuntime, local: LocalTask) -> ContainerState:
    await runtime.start(local, "main")
    return await runtime.inspect(local.id, "main")


async def ended(runtime: DockerRuntime, local: LocalTask) -> ContainerState:
    """Wait for a container's end with nothing but the engine's events."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(runtime.run)
        state = await runtime.inspect(local.id, "main")
        while state.phase is Phase.RUNNING:
            state = await runtime.changed(local.id, "main", state)
        nursery.cancel_scope.cancel()
    return state


def of_task(local: LocalTask, **fields: Any) -> LocalTask:
    return replace(local, definition=replace(local.definition, **fields))


async def messages_of(api: DockerApi, container: str) -> list[tuple[bool, bytes]]:
    """Return (whether it is of stderr, text) of what a container has written, read as the agent does."""
    found = await api.inspect(container)
    assert found is not None, container
    path = f"{await api.version_prefix()}/containers/{container}/logs"
    log = EngineLog(api.socket, path, is_raw=found["Config"]["Tty"])
    return [(is_error, text) for is_error, _, text in await trio.to_thread.run_sync(list, log.messages(None))]


async def text_of(api: DockerApi, container: str) -> str:
    return b"".join(text for _, text in await messages_of(api, container)).decode()
