"""SIGKILL to a real agent at every step of starting, stopping and forgetting a task; both runtimes.

Each life of the agent ends at the next step; the life after it takes up what was left, and is given
more to do. In the end no container ran twice, none is left over, every claim was released once.
"""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from agent.docker.api import DockerApi
from agent.host.folder import read_identity
from agent.process import ProcessRuntime
from cluster.feed import follow
from cluster.records import NetworkMode, resources
from cluster.state import ClusterState
from journal.client import connect
from synod.local import LocalCluster
from tests.dockerd import Dockerd
from tests.harness.sets import long
from tests.support.agent.kills import CLUSTER, DEADLINE_S, Step, Story, define

BOTH: list[Step] = [
    (name, when, nth) for name in ("write", "report") for when in ("before", "after") for nth in (1, 2)
]
STEPS: dict[str, list[Step]] = {
    "process": [*BOTH, *((n, w, 1) for n in ("spec", "spawn", "signal") for w in ("before", "after"))],
    "docker": [*BOTH, *((n, w, 1) for n in ("create", "note", "start", "kill") for w in ("before", "after"))],
}
FORGETTING: dict[str, list[Step]] = {
    "process": [(n, w, 1) for n in ("forget", "remove") for w in ("before", "after")],
    "docker": [(n, w, 1) for n in ("forget", "discard", "remove") for w in ("before", "after")],
}
RISKIEST = {(name, "after", 1) for name in ("spawn", "signal", "create", "start", "kill", "forget")}
"""Something is done, and not yet written down."""


def chosen(steps: list[Step], which: str) -> list[Step]:
    return [step for step in steps if which == "all" or step in RISKIEST]


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    local = LocalCluster.create(tmp_path_factory.mktemp("killed"), nodes=1)
    try:
        local.start()
        local.wait_ready(DEADLINE_S)
        yield local
    finally:
        local.stop()


@pytest.mark.parametrize("which", ["riskiest", long("all")])
@pytest.mark.parametrize("runtime", ["process", "docker"])
async def test_a_kill_at_any_step_loses_and_doubles_nothing(
    cluster: LocalCluster, docker: Dockerd, tmp_path: Path, runtime: str, which: str
) -> None:
    (tmp_path / "runs").mkdir()
    folder = tmp_path / "agent"
    told = {"folder": str(folder), "runtime": runtime, "socket": str(docker.socket)}
    async with connect(cluster.endpoints) as journal, follow(journal) as feed:
        story = Story(journal, feed, cluster, folder, told)
        story.definition = await define(journal, feed, tmp_path / "runs", runtime, NetworkMode.HOST)
        try:
            for step in chosen(STEPS[runtime], which):
                await story.live(step)
            story.begin(None)
            last = story.tasks[-1]
            await story.until(**{last: "RUNNING"}, **dict.fromkeys(story.tasks[:-1], "STOPPED"))
            with trio.fail_after(DEADLINE_S):
                while not story.runs(last):  # noqa: ASYNC110  (it runs, but its shell may not have written yet)
                    await trio.sleep(0.02)
            assert story.runs(last) == 1
            for task in story.tasks[:-1]:
                view = feed.state.task(CLUSTER, task)
                assert view is not None and view.status is not None
                assert story.runs(task) <= 1, "no command is executed twice"
                was_there = view.status.started_at is not None
                assert story.runs(task) <= was_there, view.status
                assert view.status.exit_code == (128 + signal.SIGTERM if was_there else None), view.status
                assert view.status.stopped_reason == "Task stopped by user"
            await story.stop(last)
            await story.until(**{last: "STOPPED"})
            assert is_all_free(feed.state, runtime)
            await forgetting(story, chosen(FORGETTING[runtime], which))
            assert await left_over(docker, folder, runtime) == []
        finally:
            assert story.process is not None
            story.process.kill()
            story.process.wait()
            processes = ProcessRuntime(folder)
            for task in story.tasks:
                await processes.signal(task, "main", kill=True)


async def forgetting(story: Story, steps: list[Step]) -> None:
    """The same for what comes long after a task has stopped."""
    assert story.process is not None
    story.process.terminate()
    await trio.to_thread.run_sync(story.process.wait)
    for step in steps:
        story.begin(step, keep_s=0.0)
        await story.until_ended()
    story.begin(None, keep_s=0.0)
    await story.until(**dict.fromkeys(story.tasks, "FORGOTTEN"))
    with trio.fail_after(DEADLINE_S):
        while any((story.folder / "tasks").iterdir()):  # noqa: ASYNC110
            await trio.sleep(0.02)


def is_all_free(state: ClusterState, runtime: str) -> bool:
    (view,) = [
        view
        for view in state.instances(CLUSTER)
        if view.registration is not None and view.registration.record.attribute("runtime") == runtime
    ]
    whole = {each.name: each.integer_value for each in resources(100_000, 100_000)}
    assert view.capacity is not None
    return (view.capacity.record.cpu, view.capacity.record.memory) == (whole["CPU"], whole["MEMORY"])


async def left_over(docker: Dockerd, folder: Path, runtime: str) -> list[str]:
    """Return what is left on the machine of an agent that has forgotten all."""
    identity = read_identity(folder)
    assert identity is not None
    found = _groups_and_processes(folder, identity.instance)
    if runtime == "docker":
        api = DockerApi(docker.socket)
        found += [each["Id"] for each in await api.containers([f"io.synod.instance={identity.instance}"])]
        await api.aclose()
    return found


def _groups_and_processes(folder: Path, instance: str) -> list[str]:
    groups = Path("/sys/fs/cgroup").glob(f"*/synod/{instance}/*")
    found = [str(path) for path in groups if path.is_dir()]
    for process in Path("/proc").glob("[0-9]*"):
        try:
            command = (process / "cmdline").read_bytes()
        except OSError:
            continue
        if os.fsencode(folder) in command and b"supervisor.py" in command:
            found.append(command.decode())
    return found
