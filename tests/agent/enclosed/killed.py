"""SIGKILL to a real agent while it makes the networks of tasks."""

from pathlib import Path

import pytest
import trio

from agent.process import ProcessRuntime
from cluster.feed import follow
from cluster.records import NetworkMode
from journal.client import connect
from synod.local import LocalCluster
from tests.agent.enclosed.processes import traces
from tests.support.agent.kills import CLUSTER, DEADLINE_S, Step, Story, define

STEPS: list[Step] = [
    ("join", "before", 1),
    ("network", "after", 16),  # the firewall has some of its rules
    ("network", "after", 26),  # the task's network some of its links
    ("join", "after", 1),
]


@pytest.mark.long
async def test_a_killed_agent_leaves_no_network_and_breaks_none(tmp_path: Path) -> None:
    before = traces()
    cluster = LocalCluster.create(tmp_path / "c", nodes=1, node_args=("--election-timeout-ms", "300"))
    (tmp_path / "runs").mkdir()
    told = {"folder": str(tmp_path / "agent"), "runtime": "process", "socket": "", "subnet": "10.5.1.0/24"}
    try:
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        async with connect(cluster.endpoints) as journal, follow(journal) as feed:
            story = Story(journal, feed, cluster, tmp_path / "agent", told)
            story.definition = await define(journal, feed, tmp_path / "runs", "process", NetworkMode.AWSVPC)
            try:
                for step in STEPS:
                    await story.live(step)
                story.begin(None)
                last = story.tasks[-1]
                await story.until(**{last: "RUNNING"}, **dict.fromkeys(story.tasks[:-1], "STOPPED"))
                view = feed.state.task(CLUSTER, last)
                assert view is not None and view.status is not None
                [interface] = view.status.containers[0].network_interfaces
                assert interface.private_ipv4_address.startswith("10.5.1.")
                assert all(story.runs(task) <= 1 for task in story.tasks)
                await story.stop(last)
                await story.until(**{last: "STOPPED"})
                assert story.process is not None
                story.process.terminate()
                await trio.to_thread.run_sync(story.process.wait)
                assert traces() == before
            finally:
                assert story.process is not None
                story.process.kill()
                story.process.wait()
                for task in story.tasks:
                    await ProcessRuntime(tmp_path / "agent").signal(task, "main", kill=True)
    finally:
        cluster.stop()
