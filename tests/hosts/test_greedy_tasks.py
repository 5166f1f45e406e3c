"""A task that takes all CPU, memory or processes causes no election, no lost lease, and no other victim.

The machine is a control group (version 1) with one core: three nodes and an agent, with their default
timeouts. The agent sees that group as the root of the hierarchy. Its limits protect the host.
"""

import os
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio

from agent.host.cgroups import remove_group
from agent.supervision.reasons import OUT_OF_MEMORY
from cluster.feed import ClusterFeed, follow
from cluster.ops import stop_task
from cluster.records import TaskStatus
from journal.client import Journal, connect
from schedulers.run_task import run_command
from synod.local.state import free_ports
from tests.support.waiting import eventually, until

pytestmark = pytest.mark.system

CGROUPS = Path("/sys/fs/cgroup")
MEMORY_MIB, PROCESSES = 1536, 1500
LIMITS = {
    "cpu": ("cpu.shares", 4096),
    "memory": ("memory.limit_in_bytes", MEMORY_MIB << 20),
    "pids": ("pids.max", PROCESSES),
}
BESIDE_S = 12.0
"""Longer than an agent's lease."""
DEADLINE_S = 150.0
BUSY = "for n in $(seq 200); do (while :; do :; done) & done; wait"
HOG = "kept = []\nwhile True: kept.append(b'a' * (1 << 20))"
FORKS = """
import os
while True:
    try:
        if not os.fork():
            os.setsid()
    except OSError:
        pass
"""


@dataclass
class Machine:
    groups: dict[str, Path]
    folder: Path
    endpoints: str

    def number(self, controller: str, file: str) -> int:
        return int((self.groups[controller] / file).read_text().split()[-1])

    def processes(self) -> int:
        return self.number("pids", "synod/pids.current")


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    own = dict(line.split(":")[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    groups = {name: CGROUPS / name / own[name].lstrip("/") / f"synod-test-{os.getpid()}" for name in LIMITS}
    ports = free_ports(3)
    members = ",".join(f"{number}=127.0.0.1:{port}" for number, port in enumerate(ports, 1))
    machine = Machine(groups, tmp_path, ",".join(f"127.0.0.1:{port}" for port in ports))
    enter = "".join(
        f"echo 0 >{group}/cgroup.procs && mount --bind {group} {CGROUPS / name} && "
        for name, group in groups.items()
    )

    def start(name: str, *words: object) -> None:
        inside = ["taskset", "-c", str(max(os.sched_getaffinity(0))), "unshare", "--mount", "sh", "-c"]
        command = [*inside, f'{enter}exec "$@"', "sh", sys.executable, "-m", "synod", *map(str, words)]
        with (tmp_path / f"{name}.log").open("w") as log:
            process = subprocess.Popen([*command, "--dir", tmp_path / name], stdout=log, stderr=log)
        stack.callback(process.wait)
        stack.callback(process.kill)

    def remove() -> None:
        for controller in reversed(groups):  # first that of processes, where forking is ended
            for folder, _, _ in os.walk(groups[controller], topdown=False):
                if controller == "pids":
                    (groups[controller] / "pids.max").write_text("0")
                until(lambda folder=Path(folder): remove_group(folder) or not folder.exists())

    with ExitStack() as stack:
        stack.callback(remove)
        for name, (file, limit) in LIMITS.items():
            groups[name].mkdir()
            (groups[name] / file).write_text(str(limit))
        for number, port in enumerate(ports, 1):
            where = ("--node", number, "--listen", f"127.0.0.1:{port}", "--members", members)
            start(f"node{number}", "node", "--create", "--cluster", "greedy", *where)
        quiet = ("--introspection", "off", "--task-subnet", "off", "--runtime", "process", "--no-confine")
        start("agent", "agent", "--endpoints", machine.endpoints, "--reserve-for", "server", *quiet)
        until(lambda: "reserve.enforced" in (tmp_path / "agent.log").read_text())
        yield machine


@dataclass
class Tasks:
    journal: Journal
    feed: ClusterFeed

    async def start(self, *command: str) -> str:
        """It reserves some memory, and has no limit."""
        given = {"rng": random.Random(), "wall": time.time, "cpu": None, "memory": None}
        while not (placed := (await run_command(self.journal, self.feed, command, **given)).placed):
            await self.feed.step()
        await self.feed.until(
            lambda _: (it := self.status(placed[0].task)) is not None and bool(it.started_at)
        )
        return placed[0].task

    def status(self, task: str) -> TaskStatus | None:
        view = self.feed.state.task("default", task)
        return view and view.status

    async def ended(self, task: str) -> tuple[int | None, str | None]:
        await self.feed.until(lambda state: state.task("default", task).stopped)
        [container] = self.status(task).containers
        return container.exit_code, container.reason

    async def stop(self, task: str) -> tuple[int | None, str | None]:
        await stop_task(self.journal, self.feed.state.task("default", task), now=time.time())
        return await self.ended(task)


async def test_a_greedy_task_harms_only_itself(machine: Machine) -> None:
    async with connect(machine.endpoints) as journal, follow(journal) as feed:
        tasks = Tasks(journal, feed)
        with trio.fail_after(DEADLINE_S):
            bystander = await tasks.start("sleep", "600")
            ballot = (await journal.status()).ballot

            for command in (("sh", "-c", BUSY), (sys.executable, "-ISc", FORKS)):
                greedy = await tasks.start(*command)
                await eventually(lambda: machine.processes() > 200)
                await trio.sleep(BESIDE_S)
                assert await tasks.ended(await tasks.start("true")) == (0, None)
                assert await tasks.stop(greedy) == (143, None)
                await eventually(lambda: machine.processes() < 10)
            assert machine.number("pids", "pids.peak") < PROCESSES

            assert await tasks.ended(await tasks.start(sys.executable, "-c", HOG)) == (137, OUT_OF_MEMORY)
            assert machine.number("memory", "memory.max_usage_in_bytes") < MEMORY_MIB << 20

            assert await tasks.stop(bystander) == (143, None)
            assert (await journal.status()).ballot == ballot
    log = (machine.folder / "agent.log").read_text()
    assert log.count("agent.connected") == 1 and "lease.lost" not in log
