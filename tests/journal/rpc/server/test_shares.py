"""Readers' time slices of the event loop, on a virtual clock that only work and the loop's waits advance."""

from __future__ import annotations

import asyncio
import selectors
from functools import partial

import pytest

from journal.rpc.server.shares import (
    CATCH_UP_SLICE_S,
    CURRENT_SLICE_S,
    SEND_S_PER_BYTE,
    STEP_COST_S_MAX,
    ReaderShares,
)

STEP_S = 0.004


class Clock(selectors.DefaultSelector):
    now = polled_at = longest_stall_s = 0.0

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
            runner.run(test(ReaderShares(loop), clock))

    return run


async def read(share, clock, position=0, steps=3):
    for _ in range(steps):
        await share.submit(position, clock.work)


def crowd(share, clock, position=0):
    return asyncio.gather(*[read(share, clock, position) for _ in range(500)])


@on_virtual_time
async def test_readers_that_catch_up_get_half_of_the_time_in_short_slices(shares, clock):
    await crowd(shares.catch_up, clock)
    assert clock.longest_stall_s <= CATCH_UP_SLICE_S + STEP_S
    assert clock.now == pytest.approx(2 * 1500 * STEP_S, rel=0.01)


@on_virtual_time
async def test_current_readers_get_all_idle_time_in_short_slices(shares, clock):
    await crowd(shares.current, clock)
    assert clock.longest_stall_s <= CURRENT_SLICE_S + STEP_S
    assert clock.now == pytest.approx(1500 * STEP_S)


@on_virtual_time
async def test_slightly_lagging_reader_overtakes_far_lagging_ones(shares, clock):
    others = crowd(shares.catch_up, clock)
    await asyncio.sleep(0)
    await read(shares.catch_up, clock, position=1)
    assert clock.now < 0.2
    await others


@on_virtual_time
async def test_far_lagging_reader_is_not_starved(shares, clock):
    others = crowd(shares.catch_up, clock, position=1)
    await asyncio.sleep(0)
    await read(shares.catch_up, clock, steps=1)
    served_at = clock.now
    await others
    assert served_at < clock.now / 2


@on_virtual_time
async def test_a_chunk_in_memory_is_finished_before_others_are_read(shares, clock):
    others = crowd(shares.catch_up, clock)
    await asyncio.sleep(0)
    for _ in range(2):
        began = clock.now
        assert await shares.catch_up.submit_first(clock.work) < began + 2 * CATCH_UP_SLICE_S
    await others


@on_virtual_time
async def test_a_step_that_fails_or_is_withdrawn_affects_no_other(shares, clock):
    steps = [partial(clock.work, 0.1), pytest.fail, lambda: 1 / 0, lambda: "done"]
    _, withdrawn, failed, last = [shares.catch_up.submit(0, step) for step in steps]
    withdrawn.cancel()
    assert await last == "done"
    assert isinstance(failed.exception(), ZeroDivisionError)


@on_virtual_time
async def test_sending_and_unqueued_work_are_charged_to_the_share(shares, clock):
    share = shares.catch_up
    await share.submit(0, partial(share.charge_sending, int(0.1 / SEND_S_PER_BYTE)))
    share.charge(partial(clock.work, 0.05))
    assert await share.submit(0, lambda: clock.now) == pytest.approx(0.15)


@on_virtual_time
async def test_charge_for_a_process_suspension_is_capped(shares, clock):
    await shares.catch_up.submit(0, partial(clock.work, 60))
    assert await shares.catch_up.submit(0, lambda: clock.now) == 60 + STEP_COST_S_MAX
