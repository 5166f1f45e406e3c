"""A record that is set aside is logged once, and listed until it is repaired."""

import random
from pathlib import Path
from unittest.mock import Mock

import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from cluster import keys
from cluster.controller.runtime import Runtime, prefixes_of
from cluster.feed import share
from schedulers.main import controllers
from tests.agent.world import world


async def test_it_is_logged_once_and_listed(tmp_path: Path, autojump_clock: MockClock) -> None:
    early, late, log = keys.queued("c", "early"), keys.queued("c", "late"), Mock()
    async with world(tmp_path) as here:
        journal = here.journal
        await journal.put(early, b"\x80")
        async with share(journal, also=prefixes_of(controllers())) as feed, trio.open_nursery() as nursery:
            runtime = Runtime(
                journal, feed, controllers(), rng=random.Random(0), wall=trio.current_time, log=log
            )
            nursery.start_soon(runtime.run)
            await wait_all_tasks_blocked()
            for key in (late, early, late):
                await feed.reached(await journal.put(key, b"\x80"))
            assert [call.kwargs["key"] for call in log.warning.call_args_list] == [
                early.decode(),
                late.decode(),
            ]
            await feed.reached(await journal.delete(early))
            assert runtime.errors() == [
                "record cluster/c/queue/late is set aside: taskDefinition, count missing"
            ]
            nursery.cancel_scope.cancel()
