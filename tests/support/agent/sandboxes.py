"""Runs shell scripts in real sandboxes, as an agent does."""

import itertools
import os
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import psutil
import trio

from agent.decide.model import Phase
from agent.docker.spec import container_name
from agent.host.cgroups import Cgroups
from agent.host.folder import log_files
from agent.process import ProcessRuntime
from agent.sandbox.process import probe
from agent.sandbox.task import user_of
from cluster.containers.sandbox import ATTRIBUTE, sandboxed
from cluster.records import Sandbox
from tests.dockerd import IMAGE
from tests.support.agent.docker import host, text_of
from tests.support.agent.processes import local_task

DEADLINE_S = 90.0
PARENT = "synod-test-sandbox"
_numbers = itertools.count()
_tried = set()
"""The kinds whose trial has passed. It costs as much as a test."""


class Boxes:
    def __init__(self, folder, groups, runtime, api=None):
        self.folder, self.groups, self.runtime, self.api = folder, groups, runtime, api
        self.tasks = []

    def task(self, script, *, memory=128, container=(), definition=(), **limits):
        command = ("sh", "-c", script) if isinstance(script, str) else script
        name = f"s{os.getpid()}-{next(_numbers)}"
        local = local_task(*command, task=name, **{"image": IMAGE, **dict(container)})
        given = replace(local.definition, cpu=None, memory=memory, **dict(definition))
        self.tasks.append(replace(local, definition=sandboxed(given, Sandbox(**limits))))
        return self.tasks[-1]

    async def ended(self, local):
        with trio.fail_after(DEADLINE_S):
            state = await self.runtime.inspect(local.id, "main")
            while state.phase is Phase.RUNNING:
                state = await self.runtime.changed(local.id, "main", state)
            return state

    async def output(self, local):
        if self.api:
            return await text_of(self.api, container_name(local.id, "main"))
        return "".join(path.read_text() for path in log_files(self.folder, local.id, "main"))

    async def until_said(self, local, text):
        with trio.fail_after(DEADLINE_S):
            while text not in await self.output(local):  # noqa: ASYNC110
                await trio.sleep(0.02)

    async def start(self, script, **options):
        local = self.task(script, **options)
        await self.runtime.start(local, "main")
        return local

    async def run(self, script, **options):
        """Return how a script ended, and its output."""
        local = await self.start(script, **options)
        state = await self.ended(local)
        return state, "" if state.failed_to_start else await self.output(local)

    def guards(self):
        """Return the guards of these sandboxes."""
        return [
            each
            for each in psutil.process_iter(["cmdline"])
            if any("/agent/sandbox/" in word for word in each.info["cmdline"] or ())
            and any(f"{self.folder}/" in word for word in each.info["cmdline"])
        ]

    def processes(self):
        return self.inside() + self.guards()

    def inside(self):
        users = {user_of(local.id) for local in self.tasks}
        inside = [each for each in psutil.process_iter(["uids", "status"]) if each.info["uids"].real in users]
        return [each for each in inside if each.info["status"] != psutil.STATUS_ZOMBIE]

    def control_groups(self):
        top = Path("/sys/fs/cgroup")
        return [*top.glob(f"*/{self.groups.base}/*/"), *top.glob(f"{self.groups.base}/*/")]

    async def clear(self):
        for local in self.tasks:
            if (await self.runtime.inspect(local.id, "main")).phase is Phase.RUNNING:
                await self.runtime.signal(local.id, "main", kill=True)
                await self.ended(local)
            await self.runtime.remove(local)


@contextmanager
def _groups():
    groups = Cgroups.find("agent", parent=f"{PARENT}-{os.getpid()}")
    assert isinstance(groups, Cgroups), groups
    try:
        yield groups
    finally:
        groups.close()
        for parent in Path("/sys/fs/cgroup").glob(f"*/{PARENT}-{os.getpid()}"):
            with suppress(OSError):
                parent.rmdir()


@asynccontextmanager
async def of_processes(folder):
    with _groups() as groups:
        if "bubblewrap" not in _tried:
            assert probe(groups) == {ATTRIBUTE: "bubblewrap"}
            _tried.add("bubblewrap")
        runtime = ProcessRuntime(folder, cgroups=groups, file_systems={"fs-1": str(folder / "fs")})
        boxes = Boxes(folder, groups, runtime)
        try:
            yield boxes
        finally:
            with trio.CancelScope(shield=True):
                await boxes.clear()


@asynccontextmanager
async def at_engine(docker, folder, kind):
    with _groups() as groups:
        async with host(docker, folder) as here, trio.open_nursery() as nursery:
            runtime = here.agent(cgroups=groups, file_systems={"fs-1": str(folder / "fs")})
            info = await here.api.info()
            if kind == "docker":
                info["Runtimes"].pop("runsc", None)
            if kind in _tried:
                runtime.sandboxes._try_gvisor = AsyncMock(return_value=None)
            found = await runtime.sandboxes.probe(info, "i-docker")
            assert found == {ATTRIBUTE: kind}, runtime.sandboxes.gvisor_error
            _tried.add(kind)
            nursery.start_soon(runtime.run)
            boxes = Boxes(folder, groups, runtime, here.api)
            try:
                yield boxes
            finally:
                with trio.CancelScope(shield=True):
                    await boxes.clear()
                nursery.cancel_scope.cancel()
