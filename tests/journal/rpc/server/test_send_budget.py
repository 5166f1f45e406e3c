"""The pacing of large messages, on a virtual clock."""

import asyncio
from unittest.mock import Mock

from journal.rpc.server.send_budget import CROWD_PATIENCE_S, SMALL_BYTES, STALLED_S, SendBudget, SlowReaders
from tests.journal.rpc.server.test_shares import on_virtual_time

MB = 2**20


def full_budget(slow=None):
    """Return a budget whose lanes are full, of the readers and connections "a" and "b"."""
    loop = asyncio.get_running_loop()
    budget = SendBudget(loop, 4 * MB, slow or SlowReaders(loop))
    assert [budget.admit(name, name, MB) for name in "abc"] == [True, True, False]
    return budget


@on_virtual_time
async def test_only_large_messages_wait_and_one_over_the_budget_is_sent_alone(_shares, _clock):
    budget = full_budget()
    assert budget.admit("small", "c", SMALL_BYTES)
    granted = budget.wait("huge", "c", 3 * MB)
    budget.release("a", "a")
    assert not granted.done()
    assert not budget.admit("later", "d", MB), "it would fit, but must not overtake"
    budget.release("b", "b")
    assert granted.done()
    assert budget.admit("huge", "c", 3 * MB)


@on_virtual_time
async def test_readers_that_never_finish_are_admitted_at_one_budget_per_stall_time(_shares, clock):
    budget = full_budget()
    assert [budget.admit(reader, "a", MB) for reader in "xyz"] == [True, True, False]
    await asyncio.gather(*[budget.wait(reader, f"{reader // 2}", MB) for reader in range(20)])
    assert clock.now == 5 * STALLED_S


@on_virtual_time
async def test_one_connections_many_streams_do_not_queue_ahead_of_another_connection(_shares, clock):
    budget = full_budget()
    for reader in range(500):
        budget.wait(reader, "a", MB)
    await budget.wait("single", "b", MB)
    assert clock.now == STALLED_S


@on_virtual_time
async def test_connection_that_reads_never_waits_for_those_that_have_stalled(_shares, clock):
    async def send(reader):
        if not budget.admit(reader, "reads", MB):
            await budget.wait(reader, "reads", MB)
        await asyncio.sleep(0)
        budget.release(reader, "reads")

    budget = full_budget()
    for reader in range(500):
        budget.wait(reader, "ab"[reader % 2], MB)
    await asyncio.sleep(1.5 * STALLED_S)
    await asyncio.gather(*[send(f"reader {number}") for number in range(10)])
    assert clock.now == 1.5 * STALLED_S


@on_virtual_time
async def test_crowd_that_stalls_at_once_delays_a_reader_briefly_and_later_ones_get_their_time(
    _shares, clock
):
    budget = full_budget()
    for reader in range(60):
        budget.wait(reader, f"{reader}", MB)
    await budget.wait("reads", "reads", MB)
    assert clock.now <= CROWD_PATIENCE_S + 2 * STALLED_S
    await asyncio.gather(*[budget.wait(name, name, MB) for name in "xy"])
    assert clock.now > CROWD_PATIENCE_S + 2.5 * STALLED_S


@on_virtual_time
async def test_stalled_crowd_is_hurried_although_one_of_them_reads_slowly(_shares, clock):
    budget = full_budget()
    for reader in range(60):
        budget.wait(reader, f"{reader}", MB)
    asyncio.get_running_loop().call_later(3.2 * STALLED_S, budget.note_taken, "a", "a")
    await budget.wait("reads", "reads", MB)
    assert clock.now <= CROWD_PATIENCE_S + 2 * STALLED_S


@on_virtual_time
async def test_crowd_is_hurried_only_once_the_slow_readers_that_hold_a_budget_have_stalled(_shares, clock):
    budget = full_budget(slow := SlowReaders(asyncio.get_running_loop()))
    granted = [budget.wait(reader, f"{reader}", MB) for reader in range(60)]
    connection = Mock(stream_bytes=4 * MB)
    while clock.now < 6 * STALLED_S:
        slow.note(connection)
        await asyncio.sleep(STALLED_S / 2)
    assert sum(share.done() for share in granted) <= 2 * 6
    await granted[-1]
    assert clock.now <= 8 * STALLED_S


@on_virtual_time
async def test_crowd_that_reads_slowly_is_not_taken_for_a_stalled_one(_shares, _clock):
    async def send(reader):
        await budget.wait(reader, reader, MB)
        sending.append(reader)
        assert len(sending) <= 4
        await asyncio.sleep(1.7 * STALLED_S)
        sending.remove(reader)
        budget.note_taken(reader, reader)
        budget.release(reader, reader)

    budget, sending = full_budget(), []
    await asyncio.gather(*[send(f"{number}") for number in range(40)])


@on_virtual_time
async def test_reader_that_leaves_while_waiting_takes_no_share(_shares, _clock):
    budget = full_budget()
    budget.wait("gone", "c", MB)
    granted = budget.wait("next", "d", MB)
    budget.release("gone", "c")
    budget.release("a", "a")
    assert granted.done()
