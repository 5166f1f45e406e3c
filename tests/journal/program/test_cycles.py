"""An idle process still frees its reference cycles."""

import gc
import weakref

import trio

from journal.program.process import CYCLES_INTERVAL_S, free_cycles


class Call:
    def __init__(self):
        self.callback = self.__init__


async def test_free_cycles_collects_a_reference_cycle_in_an_idle_process(autojump_clock, nursery):
    gc.disable()
    try:
        call = weakref.ref(Call())
        nursery.start_soon(free_cycles)
        await trio.sleep(CYCLES_INTERVAL_S / 2)
        assert call() is not None
        await trio.sleep(CYCLES_INTERVAL_S)
        assert call() is None
    finally:
        gc.enable()
