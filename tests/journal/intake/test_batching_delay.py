"""Batching on a running node: a lone client never waits, and concurrent clients wait briefly."""

import trio
from trio.testing import MockClock

from journal.intake.pace import DELAY_PER_CALL_S, DELAY_S_MAX
from journal.node import Node
from journal.types import Slot
from tests.journal.node.cluster import Cluster, put, running, submit


async def leader_at_rest(cluster: Cluster) -> Node:
    leader = await cluster.leader()
    await submit(leader, put("first"))
    await cluster.until(lambda: not leader.slots_in_flight)
    return leader


async def rounds(leader: Node, clients: int, count: int) -> tuple[float, Slot]:
    """Have each client submit ``count`` offers in sequence. Return the (seconds, slots) used."""
    began, slot = trio.current_time(), leader.space.applied

    async def client(number: int) -> None:
        for turn in range(count):
            assert len(await submit(leader, put(f"{number}/{turn}"))) == 1
            # Responses reach the clients one by one, so their next requests are staggered too.
            await trio.sleep(0.0001 * number)

    async with trio.open_nursery() as nursery:
        for number in range(clients):
            nursery.start_soon(client, number)
    return trio.current_time() - began, Slot(leader.space.applied - slot)


async def test_lone_client_has_no_batching_delay(autojump_clock: MockClock) -> None:
    async with running(1) as cluster:
        leader = await leader_at_rest(cluster)
        seconds, slots = await rounds(leader, 1, 50)
        assert slots == 50
        assert seconds < DELAY_S_MAX / 5


async def test_offers_of_clients_that_arrive_one_by_one_are_batched_into_shared_slots(
    autojump_clock: MockClock,
) -> None:
    """Without the batching delay, this zero-latency disk would give each request its own slot."""
    async with running(1) as cluster:
        leader = await leader_at_rest(cluster)
        _seconds, slots = await rounds(leader, 8, 50)
        assert slots < 8 * 50 / 4


async def test_batching_delay_ends_once_all_clients_have_submitted(autojump_clock: MockClock) -> None:
    async with running(1) as cluster:
        leader = await leader_at_rest(cluster)
        seconds, _slots = await rounds(leader, 8, 50)
        assert seconds < 50 * 8 * DELAY_PER_CALL_S / 2


async def test_batching_delay_decays_when_the_load_drops(autojump_clock: MockClock) -> None:
    async with running(1) as cluster:
        leader = await leader_at_rest(cluster)
        await rounds(leader, 8, 10)
        await rounds(leader, 1, 40)
        seconds, _slots = await rounds(leader, 1, 10)
        assert seconds < DELAY_S_MAX / 5


async def test_delayed_offer_is_proposed_on_time_if_nothing_else_wakes_the_leader(
    autojump_clock: MockClock,
) -> None:
    """Ticks are 5 s apart here, so only the batching delay's own timer can wake the node in time."""
    async with running(1, tick_interval_s=5.0) as cluster:
        leader = await leader_at_rest(cluster)
        await rounds(leader, 8, 5)
        began = trio.current_time()
        await submit(leader, put("last"))
        assert trio.current_time() - began <= 2 * DELAY_S_MAX
