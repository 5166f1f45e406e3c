"""What many tasks cost an agent: offers, and work that must not grow with the tasks that it keeps."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock

from agent.control import loop, reports
from agent.decide import reconcile
from agent.decide.actions import Start
from cluster.ops import stop_task
from journal.types import Revision
from tests.agent.world import CLUSTER, World, memory_runtime, world


async def running(here: World, count: int, seed: int = 0) -> list[str]:
    await here.until_connected()
    placed = (await here.run(await here.define(cpu=10, memory=10), seed, count=count)).placed
    for each in placed:
        await here.until_status(each.task, "RUNNING")
    await trio.sleep(1)
    return [each.task for each in placed]


async def test_tasks_that_end_together_are_reported_in_few_offers(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        tasks = await running(here, 10)
        for task in tasks:
            runtime.finish(task, "main")
        views = [await here.until_status(task, "STOPPED") for task in tasks]
        assert len({view.observed.revision for view in views}) <= 3
        assert here.left() == (1000, 1000, ())


async def test_a_conflict_delays_no_other_report(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = (await here.start_agent(runtime)).agent
        stale, *others = await running(here, 10)
        desired = agent._records.desired
        desired[stale] = replace(desired[stale], revision=Revision(1))
        began = trio.current_time()
        for task in (stale, *others):
            runtime.finish(task, "main")
        for task in others:
            await here.until_status(task, "STOPPED")
        assert trio.current_time() - began < loop.RETRY_S / 2
        assert here.left() == (990, 990, ())
        await stop_task(here.journal, here.feed.state.task(CLUSTER, stale), now=1.0)
        await here.until_status(stale, "STOPPED")
        assert here.left() == (1000, 1000, ())


async def test_tasks_are_forgotten_together_and_without_asking_again(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loop.Agent, "_confirm", confirm := AsyncMock())
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = (await here.start_agent(runtime, keep_stopped_s=10.0)).agent
        for task in await running(here, 10):
            runtime.finish(task, "main")
        await trio.sleep(5)
        before = await here.journal.revision()
        await here.until(lambda state: not state.tasks(CLUSTER), within_s=2 * loop.LOOK_AGAIN_S)
        await trio.sleep(1)
        assert await here.journal.revision() == before + 1
        assert not agent.local and not list((tmp_path / "a" / "tasks").iterdir())
        assert not confirm.called


async def test_a_short_task_is_reported_once(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reports.offers, "report", report := Mock(wraps=reports.offers.report))
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        while not runtime.starts:  # noqa: ASYNC110
            await trio.sleep(0.001)
        await trio.sleep(loop.YOUNG_S / 2)
        runtime.finish(task, "main")
        assert (await here.until_status(task, "STOPPED")).status.started_at is not None
        assert report.call_count == 1


async def test_a_task_costs_no_look_at_those_that_run_or_have_stopped(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        for task in (await running(here, 10))[:5]:
            runtime.finish(task, "main")
            await here.until_status(task, "STOPPED")
        await trio.sleep(1)
        monkeypatch.setattr(reconcile, "_here", looks := Mock(wraps=reconcile._here))
        [task] = await running(here, 1, seed=1)
        assert {call.args[1].id for call in looks.call_args_list} == {task}


async def test_a_task_that_is_passed_over_still_takes_its_room(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        agent = (await here.start_agent(memory_runtime())).agent
        [task] = await running(here, 1)
        local = agent.local[task]
        large = replace(local, id="large", task=replace(local.task, cpu=995))
        view = replace(agent._view(), local={task: local, "large": large}, unsettled={"large"})
        assert Start(large, "main") not in reconcile.reconcile(view).actions
        assert Start(large, "main") in reconcile.reconcile(replace(view, steady=())).actions
