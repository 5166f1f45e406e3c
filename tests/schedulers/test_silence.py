"""Silence is no evidence: real agents and schedulers on virtual time, judged by what the engines run."""

from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio

from agent.decide.model import Phase
from agent.docker.restarts import STOPPED
from cluster import keys, offers
from cluster.alarms import built_in
from cluster.fit.demands import JOB_DIRECTORIES
from cluster.measure.task_counts import RUNNING, TaskCounts
from cluster.records import QueuedRun
from cluster.records.jobs import Job, Step
from cluster.reports.metrics import metrics_of
from cluster.status import workloads
from cluster.status.health import State, service_health
from schedulers.main import controllers
from synod.api.cloudwatch.health_alarms import HealthAlarms
from synod.api.ecs.present import task_version
from tests.agent.world import CLUSTER, world
from tests.schedulers.test_service_loop import create, is_steady, running, update
from tests.support.agent.memory_runtime import MemoryRuntime
from tests.support.controllers import run_controllers
from tests.support.schedulers.jobs import C
from tests.support.schedulers.pools import BOOT_S, PoolWorld


class Engine(MemoryRuntime):
    """While it is down it refuses inspections, and tells of no change."""

    is_down = False

    async def inspect(self, *where):
        if self.is_down:
            raise OSError("Docker cannot be reached")
        return await super().inspect(*where)

    async def changed(self, *arguments):
        state = await super().changed(*arguments)
        while self.is_down:  # noqa: ASYNC110
            await trio.sleep(5)
        return state

    def running(self):
        return {task for (task, _), state in self.states.items() if state.phase is Phase.RUNNING}

    async def start_agent(self, here, name):
        self.process = await here.start_agent(self, name, attrs={JOB_DIRECTORIES.attribute: ""})
        return self

    def set_down(self, is_down):
        self.is_down = is_down
        self.process.agent.presence.set_trouble("Docker cannot be reached" * is_down)


@asynccontextmanager
async def serving(path):
    """Give a cluster with a steady service of one task, the engine that runs it, and an empty one."""
    async with world(path) as here, here.client() as journal, trio.open_nursery() as nursery:
        nursery.start_soon(run_controllers, journal, [*controllers(healthy_after_s=5), HealthAlarms()])
        first = await Engine(clock=trio.current_time).start_agent(here, "a")
        await here.until_connected(1)
        await create(here, definition := await here.define(cpu=500), 1)
        step = Step(name="all", run=QueuedRun(task_definition=definition.name, count=1), preemptible=False)
        await here.journal.offer(offers.submit_job(CLUSTER, "job", Job(name="job", steps=(step,))))
        await here.until(is_steady)
        assert len(first.running()) == 2
        second = await Engine(clock=trio.current_time).start_agent(here, "b")
        await here.until_connected(2)
        yield here, first, second
        nursery.cancel_scope.cancel()


async def released(here):
    """Return the task of a new release as soon as it runs."""
    release = await update(here, await here.define(), 2)
    state = await here.until(lambda state: len(running(state)) == 2)
    return next(view for view in running(state) if view.task.started_by == release)


def samples(state, name):
    [family] = [family for family in metrics_of(state) if family.name == name]
    return [list(sample.labels.values())[-1] for sample in family.samples]


@pytest.mark.parametrize("away", ["engine", "journal"])
async def test_a_release_that_crashes_unnoticed_replaces_nothing(tmp_path, autojump_clock, away):
    async with serving(tmp_path) as (here, first, second):
        task = await released(here)
        second.is_down = True
        if away == "journal":
            await here.nodes.kill(1)
        second.finish(task.id, "main", exit_code=1)
        await trio.sleep(30)
        if away == "journal":
            await here.nodes.start(1)
        await trio.sleep(30)
        assert not first.signals


async def test_a_confirmation_completes_a_release_and_is_no_new_version(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, first, _):
        task = await released(here)
        confirmed = (await here.until(is_steady, 6)).task(CLUSTER, task.id)
        assert first.signals and confirmed.status.is_confirmed and not task.status.is_confirmed
        assert task_version(confirmed, None) == task_version(task, None)


async def test_the_tasks_of_a_dead_engine_are_reported_and_replaced(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, first, second):
        first.set_down(True)
        await trio.sleep(20)
        await first.process.kill()
        (await first.start_agent(here, "a")).set_down(True)
        await trio.sleep(90)
        state, now = await here.now(), trio.current_time()
        assert service_health(state, state.service(CLUSTER, "web"), 1).state is State.DEGRADED
        assert samples(state, "synod_services") == ["degraded"]
        alarms = {"synod:service/default/web", "synod:machine/default/i-a"}
        assert set(samples(state, "synod_built_in_alarm")) == alarms
        counts = TaskCounts(lambda: state, trio.current_time)
        [metric] = [metric for metric in await counts.listed() if metric.name == RUNNING]
        assert {point.maximum for point in (await counts.read(metric, now - 30, now, 10)).points} == {0}
        assert not second.running()
        await trio.sleep(90)
        assert len(second.running()) == 2
        first.set_down(False)
        await trio.sleep(40)
        assert not first.running() and not built_in.raised(await here.now())


async def test_an_engine_that_hangs_for_two_minutes_costs_no_task(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, first, second):
        for _ in range(2):
            first.set_down(True)
            await trio.sleep(120)
            first.set_down(False)
            await trio.sleep(5)
            assert not (await here.now()).unseen_tasks(CLUSTER, "i-a")
        assert not first.signals and not second.starts


async def test_an_outage_pauses_the_grace(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, first, second):
        await first.process.kill()
        await here.until_connected(1)
        await trio.sleep(20)
        await here.nodes.kill(1)
        await trio.sleep(100)
        await here.nodes.start(1)
        await trio.sleep(35)
        assert not second.starts
        await trio.sleep(35)
        assert len(second.running()) == 2


async def test_an_engines_return_does_not_replace_the_tasks_that_outlasted_it(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, first, second):
        for engine in (first, second):
            engine.set_down(True)
        await trio.sleep(210)
        for engine in (first, second):
            engine.process.agent.presence.set_trouble("")
            await trio.sleep(1)
        first.is_down = second.is_down = False
        await trio.sleep(10)
        assert not first.signals and not second.starts


async def test_a_task_is_seen_again_while_the_report_of_its_end_is_held(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr("agent.task_hooks.HookRunner.on_stop", lambda *_: None)
    async with serving(tmp_path) as (here, first, _):
        first.set_down(True)
        await here.until(lambda state: state.unseen_tasks(CLUSTER, "i-a"))
        for task in first.running():
            first.finish(task, "main")
        first.set_down(False)
        await here.until(lambda state: not state.unseen_tasks(CLUSTER, "i-a"))


async def test_a_task_is_unseen_if_the_engine_hangs_for_it_alone(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, first, _):
        first.is_down = True
        first.process.agent.doubt(task := min(first.running()))
        await trio.sleep(15)
        assert [view.id for view in (await here.now()).unseen_tasks(CLUSTER, "i-a")] == [task]


@pytest.mark.parametrize("dead_s", [30, 200])
@pytest.mark.parametrize("failing", ["write", "start"])
async def test_a_task_that_a_dead_disk_keeps_from_starting_is_replaced(
    tmp_path, autojump_clock, monkeypatch, failing, dead_s
):
    async with serving(tmp_path) as (here, first, second):
        agent = second.process.agent
        monkeypatch.setattr(
            second if failing == "start" else agent._folder, failing, Mock(side_effect=OSError)
        )
        await update(here, await here.define(), 2)
        [task] = (await here.until(lambda state: state.live_tasks(CLUSTER, "i-b"))).live_tasks(CLUSTER, "i-b")
        third = await Engine(clock=trio.current_time).start_agent(here, "c")
        await trio.sleep(1)
        agent.set_unwritable("its disk is dead")
        await trio.sleep(dead_s)
        monkeypatch.undo()
        agent.set_unwritable("")
        await here.until(is_steady)
        assert second.running() == ({task.id} if dead_s == 30 else set())
        assert len(first.running() | second.running() | third.running()) == 2


async def test_a_service_whose_healthy_tasks_keep_crashing_raises_its_alarm(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, first, second):
        for _ in range(3):
            await trio.sleep(65)
            state = await here.now()
            assert not built_in.raised(state)
            [task] = running(state)
            (first if task.id in first.running() else second).finish(task.id, "main", exit_code=1)
        state = await here.until(built_in.raised)
        later = trio.current_time() + workloads.CRASH_FREE_S
        assert not any(problem.text for problem in workloads.of_state(state, later))


@pytest.mark.parametrize("is_flapping", [False, True])
def test_each_unseen_task_gets_its_grace_and_none_waits_for_ever(is_flapping):
    pool = PoolWorld()
    pool.service("web", 2)
    pool.run(BOOT_S + 30)
    pool.stop_s = 1e6
    for view in pool.running():
        pool.put(keys.status(C, view.instance, view.id), replace(view.status, unseen_since=pool.now))
        for tick in range(60):
            alive = pool.state.instance(C, view.instance).alive.record
            trouble = "no Docker" * (is_flapping and tick % 10 == 0)
            pool.put(keys.alive(C, view.instance), replace(alive, trouble=trouble))
            pool.run(10)
            assert tick > 15 or not pool.state.task(C, view.id).is_to_stop
        assert pool.state.task(C, view.id).is_to_stop


@pytest.mark.parametrize(
    ("reason", "is_doubted"), [("Essential container in task exited", True), (STOPPED, False)]
)
def test_an_engines_death_puts_no_doubt_on_a_release(reason, is_doubted):
    pool = PoolWorld()
    pool.service("web", 1)
    pool.run(BOOT_S + 100)
    pool.finish(view := pool.running()[0])
    status = replace(pool.state.task(C, view.id).status, stopped_reason=reason)
    pool.put(keys.status(C, view.instance, view.id), status)
    pool.run(60)
    assert pool.state.service(C, "web").rollout.steady != is_doubted
