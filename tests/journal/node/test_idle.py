"""An idle node runs its event loop and ticks rarely, and returns to its normal rate when work arrives."""

from collections import Counter
from collections.abc import Callable

import pytest
import trio

from journal.errors import JournalError
from journal.node import Node
from journal.node.loop import IDLE_TICK_S, WORK_S
from journal.offers import LeaseGrant, Offer
from tests.journal.node.cluster import AlarmDriver, barrier, put, running, submit

MINUTE_S = 60.0


@pytest.fixture
def turns(monkeypatch: pytest.MonkeyPatch) -> Counter[AlarmDriver]:
    """Count the event-loop iterations of each node, by driver."""
    counts: Counter[AlarmDriver] = Counter()
    run = AlarmDriver.run

    async def counted(self: AlarmDriver, turn: Callable[[], None]) -> None:
        def count() -> None:
            counts[self] += 1
            turn()

        await run(self, count)

    monkeypatch.setattr(AlarmDriver, "run", counted)
    return counts


async def test_idle_node_runs_about_one_loop_iteration_per_heartbeat(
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
        assert max(followers) <= heartbeats + 10, "housekeeping runs when a heartbeat arrives"
        assert turns[leader.parts.driver] <= heartbeats + 10, "replies wait for the next heartbeat"  # type: ignore[index]


def ticks_of(node: Node) -> list[float]:
    """Return a list to which the node's ticks are added as they come."""
    ticks: list[float] = []
    tick = node._tick

    def noted(now: float) -> None:
        ticks.append(now)
        tick(now)

    node._tick = noted  # type: ignore[method-assign]
    return ticks


async def test_reads_and_keep_alives_do_not_raise_an_idle_nodes_tick_rate(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Agents, schedulers and the API send reads and keep-alives constantly, even in an idle cluster."""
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


async def test_busy_node_ticks_at_the_configured_interval(autojump_clock: trio.testing.MockClock) -> None:
    async with running(1) as cluster:
        node = await cluster.leader()
        await trio.sleep(10)
        ticks = ticks_of(node)
        await submit(node, put("a"))
        began = trio.current_time()
        await trio.sleep(WORK_S)
        soon = [at for at in ticks if at >= began]
        assert len(soon) >= 0.8 * WORK_S / node.config.tick_interval_s
