"""Memory, swap and stopping: one table of cases, for processes and for containers."""

import math
import os
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.decide.reserve import Bounds
from agent.docker import DockerRuntime, Pull
from agent.docker.api import DockerApi
from agent.host.cgroups import UNLIMITED_V1, Cgroups, remove_group
from agent.process import ProcessRuntime
from agent.supervision.reasons import CHILD_OUT_OF_MEMORY, OUT_OF_MEMORY
from cluster.records import LinuxParameters, NetworkMode
from journal.program.logs import get_logger
from tests.dockerd import IMAGE
from tests.harness.sets import long
from tests.support.agent.processes import DEADLINE_S, PAUSE, end_pause, local_task
from tests.support.waiting import eventually

pytestmark = pytest.mark.system

HOG = "dd if=/dev/zero of=/dev/null bs=100M count=1"
NOTICED = "sleep 0.5"
"""Docker hears of an OOM kill by an event, which a container's exit could overtake."""
BOUNDS = Bounds(offered_mib=320, machine_processes=200)
READY = "sleep 601"
"""A script that runs this is ready for its signal."""


class Case(NamedTuple):
    script: str
    exit_code: int
    reason: str | None = None
    memory: int | None = 32
    task_memory: int | None = None
    signal: str = ""


CASES = {
    "over its limit": Case(f"{PAUSE}; exec {HOG}", 137, OUT_OF_MEMORY),
    "over its task's limit": Case(f"{PAUSE}; exec {HOG}", 137, OUT_OF_MEMORY, memory=None, task_memory=32),
    "hides a child's OOM kill": Case(f"{PAUSE}; {HOG} | cat; {NOTICED}", 0, CHILD_OUT_OF_MEMORY),
    "fails after a child's OOM kill": Case(f"{PAUSE}; {HOG}; {NOTICED}; exit 3", 3, CHILD_OUT_OF_MEMORY),
    "is stopped after a child's OOM kill": Case(
        f"{PAUSE}; {HOG}; {NOTICED}; exec {READY}", 143, signal="TERM"
    ),
    "handles SIGTERM": Case(f"trap 'exit 7' TERM; {READY} & wait", 7, signal="TERM"),
    "ignores SIGTERM": Case(f"trap '' TERM; exec {READY}", 137, signal="TERM KILL"),
    "gives way to the system": Case("exit $(($(cat /proc/self/oom_score_adj) / 10))", 90),
    "forks without end": Case("for n in $(seq 31); do sleep 600 & done; exit 0", 2),
    "leaves a daemon behind": Case("setsid sleep 600 & exit 5", 5),
}
VARIANTS = {"over its task's limit", "fails after a child's OOM kill"}


@dataclass
class Host:
    runtime: ProcessRuntime | DockerRuntime
    groups: Cgroups
    task: str

    def local(self, script: str, memory: int | None, task_memory: int | None, swap: int | None) -> LocalTask:
        # As PID 1, a container's command would get only the signals that it handles.
        linux = LinuxParameters(init_process_enabled=True, max_swap=swap)
        local = local_task("sh", "-c", script, task=self.task, image=IMAGE)
        container = replace(local.containers[0], memory=memory, linux_parameters=linux)
        definition = replace(
            local.definition,
            memory=task_memory,
            network_mode=NetworkMode.HOST,
            container_definitions=(container,),
        )
        return replace(local, definition=definition)

    @property
    def group(self) -> Path:
        return self.groups._roots["memory"] / self.groups.base / self.task

    def commands(self) -> list[str]:
        try:
            pids = [pid for file in self.group.glob("*/cgroup.procs") for pid in file.read_text().split()]
            return [Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ").strip() for pid in pids]
        except OSError:
            return ["one that has just exited"]

    def limits_mib(self) -> tuple[float, float]:
        """Return how much memory, and how much swap besides, the kernel allows the container."""
        [own] = (each for each in self.group.iterdir() if each.is_dir())

        def least(name: str) -> float:
            texts = ((each / name).read_text().strip() for each in (own, self.group))
            return min(
                (int(it) >> 20 for it in texts if it != "max" and int(it) < UNLIMITED_V1), default=math.inf
            )

        if self.groups.version == 2:
            return least("memory.max"), least("memory.swap.max")
        memory = least("memory.limit_in_bytes")
        return memory, least("memory.memsw.limit_in_bytes") - memory

    async def ended(self) -> ContainerState:
        state = await self.runtime.inspect(self.task, "main")
        while state.phase is Phase.RUNNING:
            state = await self.runtime.changed(self.task, "main", state)
        return state


Open = Callable[[], AbstractAsyncContextManager[Host]]


@pytest.fixture(params=["process", "docker"])
def open_host(request: pytest.FixtureRequest, tmp_path: Path) -> Open:
    engine = request.getfixturevalue("docker") if request.param == "docker" else None
    task, parent = f"t{abs(hash(request.node.name)):x}", f"synod-test-rules-{os.getpid()}"

    @asynccontextmanager
    async def opened() -> AsyncIterator[Host]:
        groups = Cgroups.open("i", parent, BOUNDS, pytest.fail)
        assert isinstance(groups, Cgroups), groups
        async with DockerApi(engine.socket if engine else tmp_path / "none") as api:
            runtime: ProcessRuntime | DockerRuntime = ProcessRuntime(tmp_path, cgroups=groups, bounds=BOUNDS)
            if engine:
                given = {"wall": time.time, "log": get_logger(), "pull": Pull.PREFER_CACHED}
                runtime = DockerRuntime(api, tmp_path, f"i-{task}", cgroups=groups, bounds=BOUNDS, **given)
            host = Host(runtime, groups, task)
            try:
                with trio.fail_after(DEADLINE_S):
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(runtime.run)
                        yield host
                        nursery.cancel_scope.cancel()
            finally:
                if engine:
                    await api.remove(f"synod-{task}-main", force=True)
                groups.remove(task, ["main"])
                groups.close()
                for root in (*groups._roots.values(), *groups._others):
                    remove_group(root / parent)

    return opened


@pytest.mark.parametrize("name", [long(name) if name in VARIANTS else name for name in CASES])
async def test_how_a_container_ends(open_host: Open, name: str) -> None:
    case = CASES[name]
    async with open_host() as host:
        await host.runtime.start(host.local(case.script, case.memory, case.task_memory, None), "main")
        if PAUSE in case.script:
            await end_pause()
        for signal in case.signal.split():
            await eventually(lambda: READY in host.commands())
            assert await host.runtime.signal(host.task, "main", kill=signal == "KILL")
        state = await host.ended()
        assert (state.exit_code, state.reason) == (case.exit_code, case.reason)
        await eventually(lambda: not host.commands())


async def test_all_tasks_together_have_a_limit(open_host: Open) -> None:
    async with open_host() as host:
        host.groups.limit_all(32)
        await host.runtime.start(host.local(f"{PAUSE}; exec {HOG}", None, None, None), "main")
        await end_pause()
        state = await host.ended()
        assert (state.exit_code, state.reason) == (137, OUT_OF_MEMORY)


@pytest.mark.parametrize(
    ("memory", "task_memory", "max_swap", "swap"),
    [(32, None, None, 0), long(None, 32, None, 0), (32, 64, 100, 100), (None, 32, 100, 100)],
)
async def test_only_max_swap_gives_swap_also_after_a_resize(
    open_host: Open, memory: int | None, task_memory: int | None, max_swap: int | None, swap: int
) -> None:
    async with open_host() as host:
        await host.runtime.start(host.local(f"exec {READY}", memory, task_memory, max_swap), "main")
        assert host.limits_mib() == (32, swap)
        for mib in (200, 24):
            await host.runtime.resize(host.local("", memory and mib, task_memory and mib, max_swap))
            assert host.limits_mib() == (mib, swap)
