"""The end of a machine is not a failure of its tasks."""

import os
from functools import partial
from unittest.mock import patch

import pytest
import trio
from structlog.testing import capture_logs

from agent.control.shutdown import Exit
from agent.decide.machine_end import DRAIN_S_MAX
from agent.supervision.boot_notes import note_stop
from cluster import keys
from cluster.offers.tasks import stopping
from cluster.records import QueuedRun, StopCode
from cluster.records.jobs import Attempt, Outcome, Step
from cluster.records.services import Restart
from cluster.state import Phase
from cluster.status.health import State, last_failed, task_health
from journal.offers import Delete, Offer, Put
from journal.program.logs import get_logger
from schedulers.job.outcomes import LOSSES_MAX, ended, following
from synod.api.mesos.updates import end_of
from tests.agent.decide.test_traffic import hold
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.schedulers.test_service_loop import Copies, create, is_steady
from tests.support.agent.memory_runtime import MemoryRuntime


def note(path):
    path.touch()
    os.utime(path, (trio.current_time(),) * 2)


def outcome(view):
    attempt = Attempt(step="s", index=0, number=1, task=view.id)
    return ended(attempt, view.status, None, 0.0, has_other=False).outcome


async def running_task(here, seed=0):
    task = await here.run_one(await here.define(), seed)
    await here.until_status(task, "RUNNING")
    return task


async def slowly(call, *arguments):
    await trio.sleep(1)
    return await call(*arguments)


async def sigterm(running):
    """Return when the agent would exit."""
    async with trio.open_nursery() as nursery:
        Exit(running.agent, running.folder.path, nursery, get_logger()).on_signal()
        await trio.sleep_forever()


@pytest.mark.parametrize(
    ("noted", "before", "after"),
    [("shutdown.one", (0, 1, 143), (0, 1, 137, 143, 255)), ("sigterm-process.one", (0, 1), (0, 1, 143))],
)
async def test_only_what_ended_before_a_shutdown_keeps_its_outcome(
    tmp_path, autojump_clock, noted, before, after
):
    async with world(tmp_path) as here:
        agent = await here.start_agent(runtime := memory_runtime(), boot="one")
        await here.until_connected()
        tasks = [await running_task(here, seed) for seed in range(len(before + after))]
        await agent.kill()
        for index, code in enumerate(before + after):
            await trio.sleep(1)
            if index == len(before):
                note(tmp_path / "a" / noted)
            runtime.finish(tasks[index], "main", exit_code=code)
        await here.start_agent(runtime, boot="two")
        views = [await here.until_status(task, "STOPPED") for task in tasks]
        own = [Outcome.FAILED if code else Outcome.SUCCEEDED for code in before]
        assert list(map(outcome, views)) == own + [Outcome.LOST] * len(after)
        assert {end_of(view)["state"] for view in views[len(before) :]} == {"TASK_LOST"}


@pytest.mark.parametrize("boot", ["one", "two"])
async def test_what_synod_stopped_without_the_agent_is_lost_however_often(tmp_path, autojump_clock, boot):
    async with world(tmp_path) as here:
        agent = await here.start_agent(runtime := memory_runtime(), boot="one")
        await here.until_connected()
        own, saved, plain = [await running_task(here, seed) for seed in range(3)]
        await agent.kill()
        for task, code in ((own, 0), (saved, 0), (plain, 143)):
            if task != own:
                (folder := tmp_path / "a" / "tasks" / task / "main").mkdir(exist_ok=True)
                assert note_stop(str(folder))
            runtime.finish(task, "main", exit_code=code)
        await here.start_agent(runtime, boot=boot)
        assert outcome(await here.until_status(own, "STOPPED")) is Outcome.SUCCEEDED
        step = Step(name="s", run=QueuedRun(task_definition="f:1", count=1))
        for task in (saved, plain):
            view = await here.until_status(task, "STOPPED")
            assert (view.status.exit_code, end_of(view)["state"]) == (None, "TASK_LOST")
            last = Attempt(step="s", index=0, number=1, task=task, losses=LOSSES_MAX - 1)
            [again] = following("j", step, [ended(last, view.status, None, 0.0, has_other=False)], 0.0)
            assert (again.failures, again.losses, again.avoid) == (0, last.losses, ())


async def test_a_service_that_is_never_restarted_comes_back_after_a_power_cut(tmp_path, autojump_clock):
    async with world(tmp_path) as here:
        agent = await here.start_agent(runtime := memory_runtime(), boot="one")
        await here.until_connected()
        Copies(here).start(0)
        await create(here, await here.define(), 1, restart=Restart(retries=0))
        await here.until(is_steady)
        await agent.kill()
        runtime.finish(*runtime.starts[0], exit_code=255)
        await here.start_agent(runtime, boot="two")
        state = await here.until(lambda state: len(runtime.starts) == 2 and is_steady(state))
        view = state.service(CLUSTER, "web")
        assert view.rollout.deployment(view.service.deployments[0].id).failed_tasks == 0
        assert last_failed(state, view) is None
        [lost] = (task for task in state.tasks(CLUSTER) if task.stopped)
        assert task_health(lost, None)[:2] == (State.STOPPED, "The machine was restarted")


async def test_a_shutdown_drains_and_stops_tasks_and_a_restart_does_not(tmp_path, autojump_clock):
    async with world(tmp_path) as here:
        agent = await here.start_agent(runtime := memory_runtime(), boot="one")
        await here.until_connected()
        task = await running_task(here)
        held = keys.seen_targets(CLUSTER, "i-a", task, "b")
        await here.journal.offer(Offer((Put(held, hold().pack()),)))
        await sigterm(agent)
        await trio.sleep(DRAIN_S_MAX)
        assert not runtime.signals
        note(tmp_path / "a" / "shutdown.one")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sigterm, agent)
            await here.until(lambda state: state.task(CLUSTER, task).phase is Phase.STOPPING)
            await trio.sleep(10)
            assert (
                task_health((await here.now()).task(CLUSTER, task), None).reason
                == "The machine was shut down"
            )
            assert not runtime.signals, "a balancer holds it"
            await here.journal.offer(Offer((Delete(held),)))
        assert runtime.signals == [(task, "main", False)]
        assert outcome((await here.now()).task(CLUSTER, task)) is Outcome.LOST


async def test_a_shutdown_ends_without_a_journal_and_the_next_boot_reports_it(tmp_path, autojump_clock):
    runtime = memory_runtime()
    async with world(tmp_path) as here:
        agent = await here.start_agent(runtime, boot="one")
        await here.until_connected()
        task = await running_task(here)
        runtime.ignores_term.add((task, "main"))
        nodes = list(here.nodes.nodes)
        for node in nodes:
            await here.nodes.kill(node)
        note(tmp_path / "a" / "shutdown.one")
        with trio.fail_after(60):  # virtual seconds
            await sigterm(agent)
        assert runtime.signals == [(task, "main", False), (task, "main", True)]
        await agent.kill()
        await here.nodes.start(*nodes)
        slow_inspect = staticmethod(partial(slowly, runtime.inspect))
        with capture_logs() as logs, patch.object(type(runtime), "inspect", slow_inspect):
            await here.start_agent(runtime, boot="two")
            view = await here.until_status(task, "STOPPED")
        assert "container.signalled" not in [each["event"] for each in logs], "it ended with the last boot"
        assert (outcome(view), view.status.stopped_reason) == (Outcome.LOST, "The machine was shut down")


class Pulling(MemoryRuntime):
    async def start(self, *_):
        await trio.sleep_forever()


@pytest.mark.parametrize("is_wanted", [True, False])
async def test_a_task_that_never_began_waits_for_the_journal_after_a_boot(
    tmp_path, autojump_clock, is_wanted
):
    async with world(tmp_path) as here:
        agent = await here.start_agent(Pulling(), boot="one")
        await here.until_connected()
        task = await here.run_one(await here.define())
        await trio.sleep(1)
        await agent.kill()
        if not is_wanted:
            view = (await here.now()).task(CLUSTER, task)
            await here.journal.offer(
                stopping(view, StopCode.USER_INITIATED, "cancelled", trio.current_time())
            )
        await here.nodes.kill(1)
        await here.start_agent(runtime := memory_runtime(), boot="two")
        await trio.sleep(10)
        await here.nodes.start(1)
        await here.until_status(task, "RUNNING" if is_wanted else "STOPPED")
        assert len(runtime.starts) == is_wanted
