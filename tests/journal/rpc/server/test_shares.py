"""Readers' time slices of the event loop, on a virtual clock that only work and the loop's waits advance."""

import asyncio
import selectors
from functools import partial

import pytest

from journal.rpc.server.shares import (
    CATCH_UP_SLICE_S,
    CURRENT_SLICE_S,
    SCAN_SLICE_S,
    SEND_S_PER_BYTE,
    STEP_COST_S_MAX,
    ReaderShares,
    SmallReads,
)
from journal.security.policy import Caller

STEP_S = 0.004


class Clock(selectors.DefaultSelector):
    """A selector that advances virtual time instead of waiting, and records the longest gap between polls."""

    now = polled_at = longest_stall_s = 0.0
    writes_wait = False

    def select(self, timeout=None):
        assert timeout is not None, "the loop would wait forever"
        self.longest_stall_s = max(self.longest_stall_s, self.now - self.polled_at)
        self.polled_at = self.now = self.now + timeout
        return []

    def work(self, seconds=STEP_S):
        self.now += seconds
        return self.now


def on_virtual_time(test):
    def run():
        loop = asyncio.SelectorEventLoop(clock := Clock())
        loop.time = lambda: clock.now
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(test(ReaderShares(loop, lambda: clock.writes_wait), clock))

    return run


async def read(share, clock, position=0, steps=3):
    for _ in range(steps):
        await share.submit(position, clock.work)


def many_readers(share, clock, position=0):
    return asyncio.gather(*[read(share, clock, position) for _ in range(500)])


@on_virtual_time
async def test_lagging_readers_get_half_of_the_event_loops_time_in_short_slices(shares, clock):
    await many_readers(shares.catch_up, clock)
    assert clock.longest_stall_s <= CATCH_UP_SLICE_S + STEP_S
    assert clock.now == pytest.approx(2 * 1500 * STEP_S, rel=0.01)


@on_virtual_time
async def test_up_to_date_readers_get_all_of_the_event_loops_idle_time_in_short_slices(shares, clock):
    await many_readers(shares.current, clock)
    assert clock.longest_stall_s <= CURRENT_SLICE_S + STEP_S
    assert clock.now == pytest.approx(1500 * STEP_S)


@on_virtual_time
async def test_readers_leave_most_of_the_time_to_a_fold_for_which_all_writes_wait(shares, clock):
    clock.writes_wait = True
    for share in (shares.scans, shares.current, shares.catch_up):
        began = clock.now
        await many_readers(share, clock)
        assert 0.1 <= 1500 * STEP_S / (clock.now - began) <= 0.125


@on_virtual_time
async def test_readers_go_on_as_soon_as_that_fold_has_ended(shares, clock):
    clock.writes_wait = True
    asyncio.get_running_loop().call_later(SCAN_SLICE_S + 3 * STEP_S, setattr, clock, "writes_wait", False)
    await read(shares.scans, clock, steps=10)
    assert clock.now == pytest.approx(10 * STEP_S + SCAN_SLICE_S)


@on_virtual_time
async def test_slightly_lagging_reader_overtakes_far_lagging_ones(shares, clock):
    others = many_readers(shares.catch_up, clock)
    await asyncio.sleep(0)
    await read(shares.catch_up, clock, position=1)
    assert clock.now < 0.2
    await others


@on_virtual_time
async def test_reader_between_nearer_and_further_ones_is_not_starved(shares, clock):
    others = [read(shares.catch_up, clock, position, steps=100) for position in (-1, 1) * 25]
    reading = asyncio.gather(*others)
    await asyncio.sleep(0)
    await read(shares.catch_up, clock, steps=1)
    # Each of the others goes first once at most. Few slices are first come, and slices get half of the time.
    assert clock.now <= len(others) * STEP_S * 4 * 2
    await reading


@on_virtual_time
async def test_reader_that_is_furthest_behind_gets_to_join_the_others(shares, clock):
    others = many_readers(shares.catch_up, clock, position=1)
    await asyncio.sleep(0)
    await read(shares.catch_up, clock)
    assert clock.now < 0.2
    await others


@on_virtual_time
async def test_step_submitted_with_priority_overtakes_the_queued_steps_of_lagging_readers(shares, clock):
    others = many_readers(shares.catch_up, clock)
    await asyncio.sleep(0)
    for _ in range(2):
        began = clock.now
        assert await shares.catch_up.submit_first(clock.work) < began + 2 * CATCH_UP_SLICE_S
    await others


@on_virtual_time
async def test_readers_step_that_fails_or_is_cancelled_does_not_affect_later_steps(shares, clock):
    steps = [partial(clock.work, 0.1), pytest.fail, lambda: 1 / 0, lambda: "done"]
    _, withdrawn, failed, last = [shares.catch_up.submit(0, step) for step in steps]
    withdrawn.cancel()
    assert await last == "done"
    assert isinstance(failed.exception(), ZeroDivisionError)


@on_virtual_time
async def test_bytes_sent_and_work_outside_the_queue_count_against_the_readers_time_budget(shares, clock):
    share = shares.catch_up
    await share.submit(0, partial(share.charge_sending, int(0.1 / SEND_S_PER_BYTE)))
    share.charge(partial(clock.work, 0.05))
    assert await share.submit(0, lambda: clock.now) == pytest.approx(0.15)


@on_virtual_time
async def test_step_during_which_the_process_was_suspended_delays_the_next_by_at_most_the_cap(shares, clock):
    await shares.catch_up.submit(0, partial(clock.work, 60))
    assert await shares.catch_up.submit(0, lambda: clock.now) == 60 + STEP_COST_S_MAX


@on_virtual_time
async def test_only_the_party_whose_small_reads_are_slow_queues_with_the_scans(shares, clock):
    reads = SmallReads(asyncio.get_running_loop(), shares.scans.submit)
    greedy = [asyncio.ensure_future(reads.run(Caller(address="greedy"), clock.work)) for _ in range(200)]
    await asyncio.sleep(0)
    began = clock.now
    assert await reads.run(Caller(address="other"), clock.work) == began + STEP_S
    await asyncio.gather(*greedy)
    assert clock.longest_stall_s < 3 * SCAN_SLICE_S
