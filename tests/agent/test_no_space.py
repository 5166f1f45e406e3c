"""A task stops, and its agent goes on, with no byte free."""

import errno
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest
import trio

from agent.decide.actions import Start
from agent.decide.model import ContainerState, Phase
from agent.decide.reconcile import reconcile
from agent.decide.view import View
from agent.host.folder import AgentFolder
from agent.process import ProcessRuntime
from agent.task_hooks import HookRunner, TaskHooks
from cluster.ops import stop_task
from cluster.records import ContainerStatus, LastStatus, TaskStatus
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.support.agent.processes import local_task
from tests.support.small_disk import small_disk

FULL = OSError(errno.ENOSPC, "No space left on device")


async def test_a_stop_is_carried_out_at_once_and_written_down_later(tmp_path, autojump_clock, monkeypatch):
    async with world(tmp_path) as here:
        agent = await here.start_agent(memory_runtime())
        await here.until_connected()
        task = await here.run_one(await here.define())
        view = await here.until_status(task, "RUNNING")
        monkeypatch.setattr("agent.supervision.redo.write_all", Mock(side_effect=FULL))
        await stop_task(here.journal, view, now=1.0)
        assert (await here.until_status(task, "STOPPED")).status.exit_code == 143
        assert agent.folder.marked_stopped() == {task}
        monkeypatch.undo()
        await trio.sleep(5)
        assert agent.folder.tasks()[task].task.desired_status == "STOPPED"
        assert not agent.folder.marked_stopped()


def test_a_task_whose_stop_was_only_marked_does_not_start_without_the_journal():
    local = local_task("true")

    def starts(**fields):
        decision = reconcile(View(desired=None, local={local.id: local}, **fields))
        return any(isinstance(action, Start) for action in decision.actions)

    assert starts() and not starts(unwritten_stops={local.id})


async def test_an_evicted_task_is_killed_at_once(tmp_path, autojump_clock):
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = (await here.start_agent(runtime)).agent
        await here.until_connected()
        task = await here.run_one(await here.define())
        await here.until_status(task, "RUNNING")
        agent.evict(task, "DiskLimitError: too much")
        status = (await here.until_status(task, "STOPPED")).status
        assert runtime.signals == [(task, "main", True)]
        assert status.stopped_reason == status.containers[0].reason == "DiskLimitError: too much"


class Failing(TaskHooks):
    runs = 0

    async def while_running(self, task, container, state):
        self.runs += 1
        if self.runs < 3:
            raise ExceptionGroup("of a nursery", [FULL]) if self.runs == 1 else FULL

    def on_not_running(self, task, container):
        raise FULL

    def on_stop(self, local, status):
        raise FULL

    async def before_removal(self, local):
        raise ExceptionGroup("of a nursery", [FULL])


async def test_hooks_survive_a_full_disk(autojump_clock):
    hook, local = Failing(), local_task("true")
    hooks = HookRunner([hook])
    async with trio.open_nursery() as nursery:
        hooks.while_running(nursery, local.id, "main", ContainerState())
    assert hook.runs == 3
    hooks.on_not_running(local.id, "main")
    container = ContainerStatus(name="main", last_status=LastStatus.STOPPED, exit_code=0)
    status = hooks.on_stop(local, TaskStatus(last_status=LastStatus.STOPPED, containers=(container,)))
    assert status.containers[0].reason == "ResourceCleanupError: [Errno 28] No space left on device"
    with pytest.raises(OSError, match="No space"):  # which the loop retries
        await hooks.before_removal(local)


@pytest.mark.system
async def test_a_supervisor_records_an_exit_with_no_byte_free(tmp_path):
    disk, local = tmp_path / "disk", local_task("sleep", "600")
    with small_disk(disk, 2), trio.fail_after(60):
        with closing(AgentFolder.open(disk, CLUSTER, "i-a")) as folder:
            folder.write(local)
        runtime = ProcessRuntime(disk)
        await runtime.start(local, "main")
        state = await runtime.inspect(local.id, "main")
        with suppress(OSError):
            (disk / "filler").write_bytes(bytes(2 << 20))
        await runtime.signal(local.id, "main", kill=True)
        while state.phase is Phase.RUNNING:
            state = await runtime.changed(local.id, "main", state)
        assert state.exit_code == 137
        assert await ProcessRuntime(disk).inspect(local.id, "main") == state
