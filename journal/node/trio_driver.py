"""The trio driver: runs a node's event loop and performs its disk writes.

A *turn* is one iteration of ``NodeLoop``, and never blocks. Any event may request one, and requests that
arrive before it starts share it. Turns continue during a write; when that completes, the driver runs its
callback and schedules another turn.

``TrioDriver`` works with any storage and clock; the simulator and tests use it. Under asyncio,
``rpc.driver.HostDriver`` does the same without trio's scheduler between a message, its turn and the disk
thread.
"""

from collections.abc import Callable, Sequence
from math import inf

import trio

from journal.ports import Clock
from journal.storage import Storage, Write


class TrioClock:
    """Trio's clock: real in production, virtual under ``trio.testing.MockClock``."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms

    def now(self) -> float:
        return trio.current_time()

    def wall_ms(self) -> int:
        return self._wall_ms()

    async def sleep_until(self, deadline: float) -> None:
        await trio.sleep_until(deadline)


class TrioDriver:
    """Schedules a node's event-loop iterations, its timer and its disk writes with trio tasks."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._alarm: tuple[float, Callable[[], None]] | None = None
        self._waiting_to_ring = trio.CancelScope()
        self._due = trio.Event()
        self._wake_at = inf
        self._nursery: trio.Nursery | None = None
        self._taken = trio.Event()
        self._batch: tuple[Storage, Sequence[Write], bool, Callable[[], None]] | None = None

    def wake(self) -> None:
        self._due.set()

    def wake_in(self, delay_s: float) -> None:
        wake_at = self._clock.now() + delay_s
        if self._nursery is not None and wake_at < self._wake_at:
            self._wake_at = wake_at
            self._nursery.start_soon(self._wake_after, delay_s)

    async def _wake_after(self, delay_s: float) -> None:
        await trio.sleep(delay_s)
        self._wake_at = inf
        self.wake()

    def set_timer(self, delay_s: float, ring: Callable[[], None]) -> None:
        self._alarm = self._clock.now() + delay_s, ring
        self._waiting_to_ring.cancel()

    async def _ring(self) -> None:
        while True:
            with trio.CancelScope() as self._waiting_to_ring:
                alarm = self._alarm
                if alarm is None:
                    await trio.sleep_forever()
                await self._clock.sleep_until(alarm[0])
                if alarm is self._alarm:  # otherwise it was replaced just as it fired
                    self._alarm = None
                    alarm[1]()

    def write(
        self, storage: Storage, writes: Sequence[Write], *, sync: bool, written: Callable[[], None]
    ) -> None:
        assert self._batch is None, "one batch at a time"
        self._batch = storage, writes, sync, written
        self._taken.set()

    async def run(self, turn: Callable[[], None]) -> None:
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(self._store)
            self._nursery.start_soon(self._ring)
            while True:
                await self._due.wait()
                self._due = trio.Event()
                turn()

    async def _store(self) -> None:
        while True:
            try:
                await self._taken.wait()
            finally:  # a submitted batch is written even on cancellation
                self._taken = trio.Event()
                await self._write_batch()

    async def _write_batch(self) -> None:
        if self._batch is None:
            return
        storage, writes, sync, written = self._batch
        # Shielded: a batch that was taken and not written would leave a hole below the next one.
        with trio.CancelScope(shield=True):
            await storage.write(writes, sync=sync)
        self._batch = None
        written()
        self.wake()
