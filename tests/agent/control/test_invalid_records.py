"""An agent outlives records that it cannot decode, and releases no claim twice."""

from pathlib import Path

import msgpack
import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from cluster import keys
from journal.offers import LeaseRevoke, Offer
from tests.agent.world import CLUSTER, memory_runtime, world

LATER = msgpack.packb({"lastStatus": "DEACTIVATING"})


@pytest.mark.parametrize("value", [LATER, b"hello"])
async def test_the_status_of_a_running_task_is_rewritten_once(
    value: bytes, tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        await here.until_status(task, "RUNNING")
        written = await here.journal.put(keys.status(CLUSTER, "i-a", task), value)
        await trio.sleep(20)
        state = await here.now()
        assert state.invalid == {} and state.revision == written + 1
        runtime.finish(task, "main", exit_code=0)
        await here.until_status(task, "STOPPED")
        assert here.left() == (1000, 1000, ())

        written = await here.journal.put(keys.status(CLUSTER, "i-a", task), value)
        await trio.sleep(100)
        assert (await here.now()).revision == written, "the claim of a task that has ended stays released"


async def test_a_report_is_not_repeated_at_once_while_the_capacity_is_invalid(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        with capture_logs() as logs:
            await here.start_agent(runtime)
            await here.until_connected()
            task = await here.run_one(await here.define())
            await here.until_status(task, "RUNNING")
            key = keys.capacity(CLUSTER, "i-a")
            good = await here.journal.get(key)
            await here.journal.put(key, b"hello")
            runtime.finish(task, "main", exit_code=0)
            await trio.sleep(30)
        assert [line["event"] for line in logs].count("report.rejected") == 1
        await here.journal.put(key, good.value)
        await trio.sleep(60)
        await here.until_status(task, "STOPPED")


async def test_an_agent_reconnects_though_its_registration_is_invalid(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        await here.start_agent(memory_runtime())
        await here.until_connected()
        alive = keys.alive(CLUSTER, "i-a")
        await here.journal.put(keys.instance(CLUSTER, "i-a"), msgpack.packb({"status": "REGISTERING"}))
        await here.journal.offer(Offer((LeaseRevoke((await here.journal.get(alive)).lease),)))
        await trio.sleep(60)
        assert await here.journal.get(alive) is not None
