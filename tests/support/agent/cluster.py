"""A local cluster in whose tasks commands are run."""

import random
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest
import trio

from cluster import offers
from cluster.feed import ClusterFeed, follow
from cluster.ops import stop_task
from cluster.records import ContainerDefinition, KeyValue, LinuxParameters, NetworkMode, TaskDefinition
from cluster.state import ClusterState, TaskView
from journal.client import Journal, connect
from schedulers.run_task import RunRequest, run_tasks
from synod.local import LocalCluster
from tests.dockerd import IMAGE, Dockerd

CLUSTER = "default"
DEADLINE_S = 120.0
_revisions = iter(range(1, 100))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, docker: Dockerd) -> Iterator[LocalCluster]:
    pull = ("--pull", "prefer-cached")
    local = LocalCluster.create(tmp_path_factory.mktemp("inside"), nodes=1, agent_args=pull)
    try:
        local.start()
        local.wait_ready(DEADLINE_S)
        local.start_agent(1)
        local.start_agent(2, docker_socket=str(docker.socket))
        local.wait_agents(DEADLINE_S)
        yield local
    finally:
        local.stop()


class Console:
    def __init__(self, journal: Journal, feed: ClusterFeed, cluster: LocalCluster) -> None:
        self.journal, self.feed, self.cluster = journal, feed, cluster

    async def run(self, runtime: str, *containers: ContainerDefinition) -> TaskView:
        """Run a task of these containers, and return it when it is running or has stopped."""
        mode = None if any(each.port_mappings for each in containers) else NetworkMode.HOST  # it costs less
        definition = TaskDefinition(
            family="inside",
            revision=next(_revisions),
            cpu=100,
            memory=64,
            network_mode=mode,
            container_definitions=containers,
        )
        await self.feed.reached(await self.journal.offer(offers.register_task_definition(definition)))
        request = RunRequest(definition=definition, attributes={"runtime": runtime})
        result = await run_tasks(self.journal, self.feed, request, rng=random.SystemRandom(), wall=time.time)
        assert result.placed, result
        return await self.until(result.placed[0].task, "RUNNING", "STOPPED")

    async def until(self, task: str, *statuses: str) -> TaskView:
        def there(state: ClusterState) -> bool:
            view = state.task(CLUSTER, task)
            return view is not None and view.last_status in statuses

        await self.feed.until(there)
        view = self.feed.state.task(CLUSTER, task)
        assert view is not None
        return view

    async def stop(self, view: TaskView) -> TaskView:
        view = self.feed.state.task(CLUSTER, view.id) or view
        await stop_task(self.journal, view, now=time.time())
        return await self.until(view.id, "STOPPED")

    def command(self, *words: str) -> list[str]:
        name, *rest = words
        patience = ("--timeout", "60")  # of a machine with much to do
        endpoints = ("--endpoints", ",".join(self.cluster.endpoints))
        return [sys.executable, "-m", "synod", name, *endpoints, *patience, *rest]

    async def synod(self, *words: str, given: bytes = b"") -> tuple[int, str, str]:
        """Return exit code and both outputs of a command."""
        done = await trio.run_process(
            self.command(*words), stdin=given, capture_stdout=True, capture_stderr=True, check=False
        )
        return done.returncode, done.stdout.decode(), done.stderr.decode()


@asynccontextmanager
async def console(cluster: LocalCluster) -> AsyncIterator[Console]:
    with trio.fail_after(2 * DEADLINE_S):
        async with connect(cluster.endpoints) as journal, follow(journal) as feed:
            yield Console(journal, feed, cluster)


def start(words: list[str], **streams: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(words, **streams)  # type: ignore[call-overload,no-any-return]


def container(name: str, script: str, **fields: object) -> ContainerDefinition:
    return ContainerDefinition(
        name=name,
        image=IMAGE,
        command=("sh", "-c", script),
        stop_timeout=5,
        linux_parameters=LinuxParameters(init_process_enabled=True),
        environment=(KeyValue(name="COLOUR", value="red"),),
        **fields,  # type: ignore[arg-type]
    )
