"""An instance that is deregistered while tasks come and go: on virtual time, against a real journal."""

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from agent.decide.model import Phase
from cluster.feed import share
from cluster.records import InstanceStatus
from journal.client import Journal
from journal.offers import Offer
from journal.program.logs import get_logger
from journal.types import Revision
from synod.api.aws.errors import ApiError
from synod.api.core.calls import Api
from synod.api.core.live import LiveState
from synod.api.core.settings import ApiSettings
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.calls import Call
from synod.api.ecs.instances import deregister_container_instance
from synod.api.ecs.sweep import GIVEN_UP_S, outlived
from tests.agent.world import CLUSTER, World, memory_runtime, world


class Interrupted:
    """A journal in which something else happens just before the first offer."""

    def __init__(self, journal: Journal, happens: Callable[[], Awaitable[Any]] | None) -> None:
        self._journal = journal
        self.get = journal.get
        self._happens = happens

    async def revision(self, **options: Any) -> Revision:
        return await self._journal.revision(**options)

    async def offer(self, offer: Offer) -> Revision:
        happens, self._happens = self._happens, None
        if happens is not None:
            await happens()
        return await self._journal.offer(offer)


@asynccontextmanager
async def calling(
    here: World, happens: Callable[[], Awaitable[Any]] | None = None, **params: Any
) -> AsyncIterator[Call]:
    """Make a call that deregisters the instance of agent ``a`` while something happens."""
    async with share(here.journal) as feed, trio.open_nursery() as nursery:
        journal: Any = Interrupted(here.journal, happens)
        live = LiveState(journal, feed)
        nursery.start_soon(live.run)
        api = Api(
            settings=ApiSettings(),
            journal=journal,
            live=live,
            wall=trio.current_time,
            rng=random.Random(0),
            log=get_logger(),
        )
        yield Call(
            api=api,
            operation="DeregisterContainerInstance",
            params={"containerInstance": "i-a", **params},
            arns=EcsArns("us-east-1", "123456789012"),
            here="",
        )
        nursery.cancel_scope.cancel()


async def test_the_agent_of_a_removed_instance_stops_what_runs_and_ends(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        await here.until_status(task, "RUNNING")
        async with calling(here, force=True) as call:
            await deregister_container_instance(call)
            assert "i-a was deregistered" in await agent.failure()
        assert runtime.look(task, "main").phase is Phase.STOPPED
        assert (await here.now()).counts(CLUSTER).live == 0


async def test_what_ran_on_a_lost_machine_ends_and_ends_there_too_if_it_comes_back(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        await here.until_status(task, "RUNNING")
        await agent.kill()
        async with calling(here, force=True) as call:
            await deregister_container_instance(call)
            await trio.sleep(GIVEN_UP_S + 1)
            due = list(outlived(call.state, CLUSTER, call.now(), token_keep_s=9e9, stopped_keep_s=9e9))
            await here.journal.offer_many(due)
        assert (await here.now()).counts(CLUSTER).live == 0
        assert runtime.look(task, "main").phase is Phase.RUNNING
        agent = await here.start_agent(runtime)
        assert "i-a was deregistered" in await agent.failure()
        assert runtime.look(task, "main").phase is Phase.STOPPED


@pytest.mark.parametrize("force", [False, True])
async def test_a_task_that_is_placed_meanwhile_is_not_left_behind(
    tmp_path: Path, autojump_clock: MockClock, force: bool
) -> None:
    async with world(tmp_path) as here:
        await here.start_agent(memory_runtime())
        await here.until_connected()
        definition = await here.define()
        async with calling(here, lambda: here.run_one(definition), force=force) as call:
            if force:
                await deregister_container_instance(call)
            else:
                with pytest.raises(ApiError, match="Found running tasks on the instance"):
                    await deregister_container_instance(call)
        state = await here.now()
        assert here.instance().status is (InstanceStatus.INACTIVE if force else InstanceStatus.ACTIVE)
        [task] = state.tasks(CLUSTER)
        assert task.task.desired_status == ("STOPPED" if force else "RUNNING")
