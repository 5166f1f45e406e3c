"""An agent whose journal was replaced: whom it follows then, and what becomes of its tasks."""

from dataclasses import replace
from itertools import product
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock

from agent.control import succession
from agent.control.succession import find_successor, move
from agent.host.folder import AgentFolder
from cluster import keys, offers
from cluster.records import Succession, UnknownTasks
from cluster.state import ClusterState
from journal.client import Journal
from journal.offers import Offer, Put
from journal.types import Revision
from tests.agent.world import CLUSTER, memory_runtime, world


async def test_a_successor_is_found_by_way_of_others(autojump_clock: MockClock, tmp_path: Path) -> None:
    async with world(tmp_path) as here:
        journal = here.journal

        async def say(old: str, successor: str) -> None:
            await journal.offer(offers.succeed(old, Succession(successor=successor)))

        assert await find_successor(journal, "prod") is None
        await say("prod", "restored-1")
        assert await find_successor(journal, "prod") is None, "it was said of another journal"
        await say("restored-1", "test")
        for old in ("prod", "restored-1"):
            found = await find_successor(journal, old)
            assert found is not None and found.successor == "test"
        await say("restored-1", "prod")
        assert await find_successor(journal, "prod") is None, "round in a circle"
        await journal.offer(Offer((Put(keys.succession("odd"), b"?"),)))
        assert await find_successor(journal, "odd") is None


async def test_under_one_id_an_agent_moves_only_to_a_later_restore(
    autojump_clock: MockClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An old node still has the word by which its own history once took the agents over."""
    histories = ["test/1.01020304", "test/101.01020304,6800000000.ffffffff", "test/6800000001.00000000"]
    async with world(tmp_path) as here:
        await here.journal.offer(offers.succeed("test", Succession(successor="test")))
        status = await here.journal.status()
        for (at, followed), (to, found) in product(enumerate(histories), repeat=2):
            monkeypatch.setattr(Journal, "status", AsyncMock(return_value=replace(status, history=found)))
            is_created_again = at == to == 0
            said = await find_successor(here.journal, "test", followed)
            assert (said is not None) == (to > at or is_created_again), (followed, found)


async def test_an_old_marked_node_does_not_hide_a_successor_with_another_id(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    first, second = "test/101.01020304,6800000000.ffffffff", "test/201.01020304,6800000001.00000000"
    answers = {"old": Mock(history=first), "new": Mock(history="other/1.01020304"), "dead": "no answer"}
    monkeypatch.setattr(succession, "statuses", lambda *_: answers)
    assert await succession._latest((), None, first) is None
    answers["later"] = Mock(history=second)
    assert await succession._latest((), None, first) == second


@pytest.mark.parametrize("unknown", list(UnknownTasks))
async def test_what_the_successor_does_not_know_is_taken_in_or_stopped(
    autojump_clock: MockClock, tmp_path: Path, unknown: UnknownTasks
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        definition = await here.define()
        known, lost = [await here.run_one(definition, seed) for seed in (1, 2)]
        for task in (known, lost):
            await here.until_status(task, "RUNNING")
        await agent.kill()
        for key in (keys.task, keys.status):  # the backup was of before it
            await here.journal.delete(key(CLUSTER, "i-a", lost))

        folder = AgentFolder.open(tmp_path / "a", CLUSTER, "i-a")
        folder.update(journal="prod", history="prod/1.01020304", seen=Revision(10**9))
        await move(here.journal, folder, Succession(successor="test", unknown_tasks=unknown))
        assert (folder.identity.journal, folder.identity.seen) == ("test", 0)
        folder.close()
        await here.start_agent(runtime)
        if unknown is UnknownTasks.KEEP:

            def is_taken_in(state: ClusterState) -> bool:
                view = state.task(CLUSTER, lost)
                return view is not None and (view.last_status, view.task.started_by) == (
                    "RUNNING",
                    "taken-in",
                )

            await here.until(is_taken_in)
            assert runtime.signals == []
        else:
            with trio.fail_after(60):
                await runtime.changed(lost, "main", runtime.look(lost, "main"))
            assert runtime.signals == [(lost, "main", False)]
        assert (await here.until_status(known, "RUNNING")).task.group == "family:f"
