"""How long, and how many, stopped tasks an agent keeps."""

from dataclasses import replace

import trio

from cluster import keys, offers
from cluster.records.tasks import JobTask, task_of
from tests.agent.world import CLUSTER, memory_runtime, world


async def run_to_its_end(here, runtime, name, **fields):
    definition = await here.define()
    task = replace(task_of(definition, created_at=0.0), **fields)
    await here.journal.put(keys.task(CLUSTER, "i-a", name), replace(task, cpu=0, memory=0).pack())
    await here.until_status(name, "RUNNING")
    runtime.finish(name, "main")
    await here.until_status(name, "STOPPED")


async def test_the_oldest_tasks_above_the_limit_go_first_and_those_of_services_last(tmp_path, autojump_clock):
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        running = await here.start_agent(runtime)
        running.agent.kept_tasks_max = 3
        await here.until_connected()
        await run_to_its_end(here, runtime, "web", group="service:web")
        for name in "dcba":
            await run_to_its_end(here, runtime, name)
        await trio.sleep(30)
        assert len(running.agent.reported) == 5, "somebody may be waiting for them"
        await trio.sleep(100)
        assert sorted(running.agent.reported) == sorted(running.folder.tasks()) == ["a", "b", "web"]


async def test_a_task_of_a_job_is_kept_until_its_outcome_is_recorded(tmp_path, autojump_clock, monkeypatch):
    tries = []
    forget = offers.forget
    monkeypatch.setattr(offers, "forget", lambda *given, **named: tries.append(1) or forget(*given, **named))
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        running = await here.start_agent(runtime, keep_stopped_s=1.0)
        await here.until_connected()
        await here.journal.put(keys.open_attempt(CLUSTER, "j", "t"), b"")
        await run_to_its_end(here, runtime, "t", job=JobTask(job="j", step="a", index=0, attempt=1))
        await trio.sleep(120)
        assert "t" in running.agent.reported
        assert 1 < len(tries) < 10
        await here.journal.delete(keys.open_attempt(CLUSTER, "j", "t"))
        await here.until(lambda state: state.task(CLUSTER, "t") is None)
