"""Runs a node's event loop and timers from the simulator's event queue, which is cheaper than trio tasks."""

from collections.abc import Callable
from functools import partial
from math import inf

import trio

from journal.node.trio_driver import TrioDriver
from synod.testing.sim.machine import Life


class SimDriver(TrioDriver):
    """Implements ``journal.ports.Driver`` on the simulator's event queue. Only writes use a trio task."""

    def __init__(self, life: Life) -> None:
        super().__init__(life.host.clock)
        self._life, self._host, self._world = life, life.host, life.host.world
        self._turn: Callable[[], None] | None = None
        self._is_due = False
        self._error: Exception
        self._failed = trio.Event()

    def wake(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._world.soon(self._take_turn)

    def _take_turn(self) -> None:
        self._is_due = False
        if self._turn is None or not self._life.is_alive:
            return
        try:
            self._turn()
        except Exception as error:
            self._turn, self._error = None, error
            self._failed.set()

    def wake_in(self, delay_s: float) -> None:
        wake_at = self._clock.now() + delay_s
        if wake_at < self._wake_at:
            self._wake_at = wake_at
            # Rounding can leave a delay that is too small to move the virtual clock.
            self._world.after(max(delay_s, 1e-9), self._end_delay)

    def _end_delay(self) -> None:
        self._wake_at = inf
        self.wake()

    def set_timer(self, delay_s: float, ring: Callable[[], None]) -> None:
        self._alarm = alarm = delay_s, ring
        self._world.after(delay_s / self._host.clock.rate, partial(self._ring_if_set, alarm))

    def _ring_if_set(self, alarm: tuple[float, Callable[[], None]]) -> None:
        if alarm is not self._alarm:
            return
        if self._host.is_paused:
            self._host.hold(partial(self._ring_if_set, alarm))
        else:
            alarm[1]()

    async def run(self, turn: Callable[[], None]) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._store)
            self._turn = turn
            self.wake()
            try:
                await self._failed.wait()
            finally:
                self._turn = None
            raise self._error

    async def _write_batch(self) -> None:
        try:
            await super()._write_batch()
        except BaseException:
            self._turn = None
            raise
