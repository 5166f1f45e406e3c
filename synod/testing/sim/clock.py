"""A node's simulated clock. It may run fast or slow, and jump forward as after a suspend."""

import trio

from synod.testing.sim.agenda import Agenda

EPOCH_S = 1_800_000_000
"""The time of day at the start of a run."""


class SimClock:
    """Implements ``journal.ports.Clock`` on the simulator's virtual time, running ``rate`` times as fast."""

    def __init__(self, world: Agenda, rate: float, wall_offset_ms: int) -> None:
        self.rate = rate
        self._world = world
        self._jumped = 0.0
        self.wall_offset_ms = wall_offset_ms
        """How far the wall clock is ahead of the right time."""
        self._resumed: trio.Event | None = None
        """Set while the node is paused. No sleep returns until this event fires."""

    def now(self) -> float:
        return trio.current_time() * self.rate + self._jumped

    def wall_ms(self) -> int:
        return int(trio.current_time() * 1000) + EPOCH_S * 1000 + self.wall_offset_ms

    async def sleep_until(self, deadline: float) -> None:
        while (left := deadline - self.now()) > 1e-9:  # a jump during the sleep makes the tick late
            await self._world.sleep(left / self.rate)
        while self._resumed is not None:
            await self._resumed.wait()

    def jump(self, forward_s: float, wall_ms: int) -> None:
        self._jumped += forward_s
        self.wall_offset_ms += wall_ms

    def pause(self) -> None:
        if self._resumed is None:
            self._resumed = trio.Event()

    def resume(self) -> None:
        if self._resumed is not None:
            self._resumed.set()
            self._resumed = None
