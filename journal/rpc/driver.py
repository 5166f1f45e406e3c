"""Runs a node's main loop as asyncio callbacks, so that an offer's path involves no trio scheduling or task.

Each iteration of the node's loop (a *turn*) is a callback that runs after the gRPC handlers that are ready. A
write batch goes to this driver's disk thread and completes as a callback. As trio tasks, turns and writes
would wake trio's scheduler eight times for a single offer on three nodes, and each batch would pass through
two more thread queues (docs/concepts/decisions.md has the cost).
"""

import asyncio
import os
import queue
import threading
import time
from collections.abc import Callable, Sequence

import trio

from journal.storage import Storage, Write

_Job = tuple[Storage, Sequence[Write], bool]
_TIMER_RESOLUTION_S = 0.001


class HostClock:
    """The system's clocks, read directly. Trio's clock costs four calls, and an offer reads it ten times."""

    now = staticmethod(time.monotonic)

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    async def sleep_until(self, deadline: float) -> None:
        await trio.sleep(max(0.0, deadline - time.monotonic()))


class HostDriver:
    """Schedules a node's loop and disk writes as callbacks of ``loop``, the asyncio loop that hosts trio."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._turn: Callable[[], None] | None = None
        self._is_due = False
        self._delay: asyncio.TimerHandle | None = None
        self._alarm: asyncio.TimerHandle | None = None
        self._jobs: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()
        self._written: Callable[[], None] | None = None
        """Completion callback of the write batch in progress."""
        self._write_error: BaseException | None = None
        """The failure of that batch, set by the disk thread before it reports the completion."""
        self._idle: trio.Event | None = None
        """Exists while ``run`` waits for the last write."""
        self._error: BaseException | None = None
        self._failed = trio.Event()

    def wake(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._take_due_turn)

    def wake_in(self, delay_s: float) -> None:
        if self._delay is not None:
            if self._delay.when() <= time.monotonic() + delay_s + _TIMER_RESOLUTION_S:
                return
            self._delay.cancel()
        self._delay = self._loop.call_later(delay_s, self._on_delay_over)

    def _on_delay_over(self) -> None:
        self._delay = None
        self._take_turn()

    def set_timer(self, delay_s: float, ring: Callable[[], None]) -> None:
        if self._alarm is not None:
            self._alarm.cancel()
        self._alarm = self._loop.call_later(delay_s, ring)

    def write(
        self, storage: Storage, writes: Sequence[Write], *, sync: bool, written: Callable[[], None]
    ) -> None:
        assert self._written is None, "one batch at a time"
        self._written = written
        self._jobs.put((storage, writes, sync))

    async def run(self, turn: Callable[[], None]) -> None:
        # An eventfd costs the disk thread and the loop one system call each, and no callback object.
        completions = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        self._loop.add_reader(completions, self._stored, completions)
        thread = threading.Thread(target=self._store, args=(completions,), name="synod-disk", daemon=True)
        thread.start()
        self._turn = turn
        self.wake()
        try:
            await self._failed.wait()
        finally:
            self._turn = None
            if self._alarm is not None:
                self._alarm.cancel()
            if self._written is not None:
                self._idle = trio.Event()
                with trio.CancelScope(shield=True):
                    await self._idle.wait()
            self._jobs.put(None)
            thread.join()
            self._loop.remove_reader(completions)
            os.close(completions)
        assert self._error is not None
        raise self._error

    def _take_due_turn(self) -> None:
        if self._is_due:  # otherwise a finished write or a timer has taken it meanwhile
            self._take_turn()

    def _take_turn(self) -> None:
        self._is_due = False
        if self._turn is None:
            return
        try:
            self._turn()
        except BaseException as error:
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        """Make ``run`` raise the first error, and stop running the node's loop."""
        if self._error is None:
            self._error = error
            self._failed.set()
        self._turn = None

    # -- the disk thread ------------------------------------------------------------------

    def _store(self, completions: int) -> None:
        while (job := self._jobs.get()) is not None:
            storage, writes, sync = job
            try:
                storage.write_now(writes, sync=sync)
            except BaseException as error:
                self._write_error = error
            os.eventfd_write(completions, 1)

    def _stored(self, completions: int) -> None:
        os.eventfd_read(completions)
        written, self._written = self._written, None
        assert written is not None
        if self._write_error is not None:
            self._fail(self._write_error)
        else:
            try:
                written()
            except BaseException as raised:
                self._fail(raised)
            # Run the turn now, ahead of other ready handlers, so that durable writes are acted on at once.
            self._take_turn()
        if self._idle is not None and self._written is None:
            self._idle.set()
