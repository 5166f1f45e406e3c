"""The pacing of large messages, on a virtual clock."""

from __future__ import annotations

import asyncio

from journal.rpc.server.send_budget import SMALL_BYTES, STALLED_S, SendBudget
from tests.journal.rpc.server.test_shares import on_virtual_time

MB = 2**20


def full_budget():
    budget = SendBudget(asyncio.get_running_loop(), 2 * MB)
    assert [budget.admit(reader, MB) for reader in "abc"] == [True, True, False]
    return budget


@on_virtual_time
async def test_only_large_messages_wait_and_one_over_the_budget_is_sent_alone(_shares, _clock):
    budget = full_budget()
    assert budget.admit("small", SMALL_BYTES)
    granted = budget.wait("huge", "", 3 * MB)
    budget.release("a", "")
    assert not granted.done()
    assert not budget.admit("later", MB), "it would fit, but must not overtake"
    budget.release("b", "")
    assert granted.done()
    assert budget.admit("huge", 3 * MB)


@on_virtual_time
async def test_readers_that_never_finish_are_admitted_at_one_budget_per_stall_time(_shares, clock):
    budget = full_budget()
    await asyncio.gather(*[budget.wait(reader, "", MB) for reader in range(10)])
    assert clock.now == 5 * STALLED_S


@on_virtual_time
async def test_one_connections_many_streams_do_not_queue_ahead_of_another_connection(_shares, clock):
    budget = full_budget()
    for reader in range(500):
        budget.wait(reader, "many", MB)
    await budget.wait("single", "other", MB)
    assert clock.now == STALLED_S


@on_virtual_time
async def test_reader_that_leaves_while_waiting_takes_no_share(_shares, _clock):
    budget = full_budget()
    budget.wait("gone", "", MB)
    granted = budget.wait("next", "", MB)
    for reader in ("gone", "a"):
        budget.release(reader, "")
    assert granted.done()
