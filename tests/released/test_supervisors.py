"""Containers that release 0.2.0 started, each under a supervisor of its own, and today's agent."""

from __future__ import annotations

import signal
import sys
from contextlib import closing
from pathlib import Path

import pytest
import trio

from agent.decide.model import Phase
from agent.host.folder import AgentFolder
from agent.process import ProcessRuntime
from agent.process.runtime import run_beside
from synod.local.tasks import containers, supervisors
from tests.agent.supervision.test_supervisor import end_of
from tests.released.conftest import Released
from tests.support.agent.processes import DEADLINE_S, local_task, started
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

OLD_AGENT = """
import sys, trio
from dataclasses import replace
from pathlib import Path
import agent.process
from agent.decide.model import Given, LocalTask
from agent.folder import AgentFolder
from cluster.records import ContainerDefinition, Secret, Task, TaskDefinition

async def main():
    assert Path(agent.process.__file__).is_relative_to(Path.cwd())
    folder = AgentFolder.open(Path(sys.argv[1]), "default", "i-1")
    runtime = agent.process.ProcessRuntime(folder.path)
    for task in sys.argv[3:]:
        if sys.argv[2] == "stop":
            assert await runtime.signal(task, "main", kill=False)
            continue
        script = "until [ -e end ]; do sleep 0.02; done; echo done; exit 7"
        secrets = (Secret(name="WORD", value_from="db"),)
        main = ContainerDefinition(name="main", command=("sh", "-c", script), secrets=secrets)
        definition = TaskDefinition(family="f", revision=1, cpu=1, memory=1, container_definitions=(main,))
        record = Task(task_definition="f:1", cpu=1, memory=1)
        local = LocalTask(id=task, task=record, revision=1, definition=definition)
        folder.write(local)
        await runtime.start(replace(local, given=Given({"db": "s3"})), "main")

trio.run(main)
"""


async def test_their_containers_are_adopted(second: Released, tmp_path: Path) -> None:
    old = [sys.executable, "-c", OLD_AGENT, tmp_path]
    await trio.run_process([*old, "start", "exits", "stopped", "killed"], cwd=second.source())
    assert len(supervisors([tmp_path])) == len(containers([tmp_path])) == 3
    with closing(AgentFolder.open(tmp_path, "default", "i-1")) as folder:
        runtime = ProcessRuntime(tmp_path)
        for local in folder.tasks().values():
            assert (await started(runtime, local)).phase is Phase.RUNNING
    assert len(containers([tmp_path])) == 3, "none starts again"
    exits = tmp_path / "tasks/exits/main"
    assert await run_beside(exits, ["sh", "-c", '[ "$WORD" = s3 ] && touch end'], DEADLINE_S)
    assert await runtime.signal("stopped", "main", kill=False)
    assert await runtime.signal("killed", "main", kill=True)
    codes = [(await end_of(runtime, task)).exit_code for task in ("exits", "stopped", "killed")]
    assert codes == [7, 128 + signal.SIGTERM, 128 + signal.SIGKILL]
    assert (exits / "log").read_text() == "done\n"
    await eventually(lambda: not supervisors([tmp_path]))


async def test_after_a_downgrade_stopping_one_task_stops_no_other(second: Released, tmp_path: Path) -> None:
    runtime = ProcessRuntime(tmp_path)
    with closing(AgentFolder.open(tmp_path, "default", "i-1")) as folder:
        for task in ("t1", "t2"):
            folder.write(local_task("sleep", "600", task=task))
            await started(runtime, local_task("sleep", "600", task=task))
    await trio.run_process([sys.executable, "-c", OLD_AGENT, tmp_path, "stop", "t1"], cwd=second.source())
    assert (await end_of(runtime, "t1")).exit_code == 128 + signal.SIGTERM
    assert await runtime.signal("t2", "main", kill=True)
    assert (await end_of(runtime, "t2")).exit_code == 128 + signal.SIGKILL
