"""A process runtime in a temporary directory."""

import os
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
import trio
import trio.lowlevel
import trio.testing

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.host.folder import log_files
from agent.process import ProcessRuntime
from cluster.records import ContainerDefinition, Task, TaskDefinition
from journal.types import Revision
from tests.support.waiting import eventually

DEADLINE_S = 20.0
PAUSE = f"sleep 600.{os.getpid()}"
"""A script waits here for ``end_pause``. Docker misses an OOM kill before its start has returned."""


async def end_pause() -> None:
    def pauses() -> list[psutil.Process]:
        return [each for each in psutil.process_iter(["cmdline"]) if each.info["cmdline"] == PAUSE.split()]

    [pause] = await eventually(pauses)
    pause.kill()


def local_task(*command: str, task: str = "t1", **fields: object) -> LocalTask:
    container = ContainerDefinition(name="main", command=command, **fields)  # type: ignore[arg-type]
    # No ``cpu``: a task's is a limit, under which a container would take seconds to start.
    definition = TaskDefinition(family="f", revision=1, memory=1, container_definitions=(container,))
    record = Task(task_definition="f:1", cpu=1, memory=1)
    return LocalTask(id=task, task=record, revision=Revision(1), definition=definition)


class Machine:
    """One folder; each ``agent()`` is a runtime that knows nothing but the folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def agent(self, **options: object) -> ProcessRuntime:
        return ProcessRuntime(self.folder, **options)  # type: ignore[arg-type]

    def log(self) -> str:
        return "".join(path.read_text() for path in log_files(self.folder, "t1", "main"))

    def make_gate(self) -> None:
        """Make a pipe for the container to read from, before it starts."""
        self.file("gate").parent.mkdir(parents=True)
        os.mkfifo(self.file("gate"))

    async def open_gate(self) -> None:
        with trio.fail_after(DEADLINE_S):
            await trio.to_thread.run_sync(self.file("gate").write_text, "go\n", abandon_on_cancel=True)

    def file(self, name: str) -> Path:
        return self.folder / "tasks" / "t1" / "main" / name


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    machine = Machine(tmp_path)
    yield machine

    async def kill() -> None:
        for folder in (tmp_path / "tasks").glob("*"):
            await machine.agent().signal(folder.name, "main", kill=True)

    trio.run(kill)


async def ended(runtime: ProcessRuntime) -> ContainerState:
    with trio.fail_after(DEADLINE_S):
        state = await runtime.inspect("t1", "main")
        while state.phase is Phase.RUNNING:
            state = await runtime.changed("t1", "main", state)
        return state


async def started(runtime: ProcessRuntime, local: LocalTask) -> ContainerState:
    with trio.fail_after(DEADLINE_S):
        await runtime.start(local, "main")
    return await runtime.inspect(local.id, "main")


async def until_logged(machine: Machine, text: str) -> None:
    await eventually(lambda: text in machine.log())
