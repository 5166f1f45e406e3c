"""An agent that is killed at a chosen step, and what must hold afterwards."""

import json
import random
import signal
import subprocess
import sys
import time
from pathlib import Path

import trio

from cluster import offers
from cluster.feed import ClusterFeed
from cluster.ops import stop_task
from cluster.records import (
    ContainerDefinition,
    HostVolume,
    LinuxParameters,
    MountPoint,
    NetworkMode,
    TaskDefinition,
    Volume,
)
from cluster.state import ClusterState
from journal.client import Journal
from schedulers.run_task import RunRequest, run_tasks
from synod.local import LocalCluster
from tests.dockerd import IMAGE

CLUSTER = "default"
DEADLINE_S = 60.0
ROUNDS_MAX = 4
"""How many tasks a life may see before its step must have come."""

Step = tuple[str, str, int]


class Story:
    """One agent's folder, and the tasks that it is given through its lives."""

    def __init__(
        self, journal: Journal, feed: ClusterFeed, cluster: LocalCluster, folder: Path, told: dict[str, str]
    ) -> None:
        self.journal, self.feed, self.cluster = journal, feed, cluster
        self.folder = folder
        self.told = told
        self.definition: TaskDefinition
        self.tasks: list[str] = []
        self.process: subprocess.Popen[bytes] | None = None

    def begin(self, step: Step | None, keep_s: float = 3600.0) -> None:
        """Start the agent's next life."""
        facts = {**self.told, "step": step, "endpoints": self.cluster.endpoints, "keep_s": keep_s}
        with (self.folder.parent / "agent.log").open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "tests.agent.mortal", json.dumps(facts)], stdout=log, stderr=log
            )

    async def until_ended(self) -> None:
        assert self.process is not None
        with trio.fail_after(DEADLINE_S):
            await trio.to_thread.run_sync(self.process.wait, abandon_on_cancel=True)
        assert self.process.returncode == -signal.SIGKILL, (self.folder.parent / "agent.log").read_text()[
            -3000:
        ]

    async def place(self) -> str:
        with trio.fail_after(DEADLINE_S):
            while True:
                request = RunRequest(definition=self.definition, attributes={"runtime": self.told["runtime"]})
                result = await run_tasks(
                    self.journal, self.feed, request, rng=random.Random(len(self.tasks)), wall=time.time
                )
                if result.placed:
                    self.tasks.append(result.placed[0].task)
                    return self.tasks[-1]
                await self.feed.step()  # its agent is not there yet

    async def stop(self, task: str) -> None:
        view = self.feed.state.task(CLUSTER, task)
        assert view is not None
        await stop_task(self.journal, view, now=time.time())

    def status(self, task: str) -> str:
        view = self.feed.state.task(CLUSTER, task)
        return view.last_status if view is not None else "FORGOTTEN"

    async def until(self, **statuses: str) -> None:
        """Wait until tasks have reached statuses."""

        def there(_: ClusterState) -> bool:
            return all(self.status(task) == status for task, status in statuses.items())

        with trio.fail_after(DEADLINE_S):
            await self.feed.until(there)

    async def live(self, step: Step) -> None:
        """Give the agent a task to start and one to stop, again and again, until it has died of its step."""
        self.begin(step)
        async with trio.open_nursery() as nursery:

            async def keep_busy() -> None:
                for _ in range(ROUNDS_MAX):
                    before = self.tasks[-1] if self.tasks else None
                    task = await self.place()
                    await self.until(**{task: "RUNNING"})
                    if before is not None:
                        await self.stop(before)
                        await self.until(**{before: "STOPPED"})

            nursery.start_soon(keep_busy)
            await self.until_ended()
            nursery.cancel_scope.cancel()
        # What the agent did not hear of in this life, it hears in the next.
        for task in self.tasks[:-1]:
            view = self.feed.state.task(CLUSTER, task)
            if view is not None and view.task.stopping_at is None and not view.stopped:
                await self.stop(task)

    def runs(self, task: str) -> int:
        """How often a task's command was executed."""
        file = self.folder.parent / "runs" / task
        return len(file.read_text().splitlines()) if file.exists() else 0


async def define(
    journal: Journal, feed: ClusterFeed, runs: Path, runtime: str, mode: NetworkMode | None = None
) -> TaskDefinition:
    script = f"echo run >> {runs}/$SYNOD_TASK; exec sleep 600"
    container = ContainerDefinition(
        name="main",
        image=IMAGE,
        command=("sh", "-c", script),
        stop_timeout=30,
        linux_parameters=LinuxParameters(init_process_enabled=True),
        mount_points=(MountPoint(source_volume="runs", container_path=str(runs)),),
    )
    definition = TaskDefinition(
        family=f"killed-{runtime}",
        revision=1,
        cpu=100,
        memory=32,
        network_mode=mode,
        container_definitions=(container,),
        volumes=(Volume(name="runs", host=HostVolume(source_path=str(runs))),),
    )
    await feed.reached(await journal.offer(offers.register_task_definition(definition)))
    return definition
