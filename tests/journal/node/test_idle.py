"""What a node does while nobody asks anything of it: little, and no later for that when somebody does."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest
import trio

from journal.errors import JournalError
from journal.node import Node
from journal.node.turns import IDLE_TICK_S, WORK_S
from journal.offers import LeaseGrant, Offer
from tests.journal.node.cluster import AlarmDriver, barrier, put, running, submit

MINUTE_S = 60.0


@pytest.fixture
def turns(monkeypatch: pytest.MonkeyPatch) -> Counter[AlarmDriver]:
    """The turns that were given, by the driver of each node."""
    counts: Counter[AlarmDriver] = Counter()
    run = AlarmDriver.run

    async def counted(self: AlarmDriver, turn: Callable[[], None]) -> None:
        def count() -> None:
            counts[self] += 1
            turn()

        await run(self, count)

    monkeypatch.setattr(AlarmDriver, "run", counted)
    return counts


async def test_an_idle_minute_is_heartbeats_and_little_else(
    turns: Counter[AlarmDriver], autojump_clock: trio.testing.MockClock
) -> None:
    async with running(3) as cluster:
        leader = await cluster.leader()
        await submit(leader, put("a"))
        await cluster.converge()
        await trio.sleep(10)
        turns.clear()
        await trio.sleep(MINUTE_S)
        assert cluster.leader_now() is leader
        heartbeats = MINUTE_S / leader.config.paxos.heartbeat_interval_s
        followers = sorted(turns.values())[:2]
        assert max(followers) <= heartbeats + 10, "housekeeping has its turn together with a heartbeat"
        assert turns[leader.parts.driver] <= heartbeats + 10, "what is answered waits for the next one"  # type: ignore[index]


def ticks_of(node: Node) -> list[float]:
    """Return a list to which the node's ticks are added as they come."""
    ticks: list[float] = []
    tick = node._tick

    def noted(now: float) -> None:
        ticks.append(now)
        tick(now)

    node._tick = noted  # type: ignore[method-assign]
    return ticks


async def test_reads_and_keep_alives_need_no_ticks(autojump_clock: trio.testing.MockClock) -> None:
    """Agents, schedulers and the API ask for little else while nothing happens, and do so all the time."""
    async with running(3) as cluster:
        leader = await cluster.leader()
        await submit(leader, Offer((LeaseGrant(7, 10_000),)))
        await trio.sleep(10)
        ticks = {node.config.node: ticks_of(node) for node in cluster.nodes.values()}
        for _second in range(int(MINUTE_S)):
            for node in cluster.nodes.values():
                await barrier(node)
            kept: list[int | JournalError] = []
            leader.keep_alive(7, kept.append)
            await trio.sleep(1)
            assert kept == [10_000]
        assert cluster.leader_now() is leader
        heartbeats = MINUTE_S / leader.config.paxos.heartbeat_interval_s
        assert len(ticks.pop(leader.config.node)) <= heartbeats + 10
        assert max(map(len, ticks.values())) <= 2 * MINUTE_S / IDLE_TICK_S


async def test_who_has_work_ticks_at_its_pace(autojump_clock: trio.testing.MockClock) -> None:
    async with running(1) as cluster:
        node = await cluster.leader()
        await trio.sleep(10)
        ticks = ticks_of(node)
        await submit(node, put("a"))
        began = trio.current_time()
        await trio.sleep(WORK_S)
        soon = [at for at in ticks if at >= began]
        assert len(soon) >= 0.8 * WORK_S / node.config.tick_interval_s
