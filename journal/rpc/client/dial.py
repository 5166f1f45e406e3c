"""A connection attempt that outlives the calls that wait for it.

An abandoned handshake costs the node as much as a successful one. If every call's timeout aborted the
handshake, a busy node would finish none, and a call with a short timeout could never use a slow link.
"""

from collections.abc import Awaitable, Callable

import trio

from journal.connection import Deferred
from journal.rpc.http2.on_trio import TrioConnection

TICKS = 10


class Dial:
    """One connection attempt, in a task of its own. Its owner takes the ``result``, or calls ``close``."""

    def __init__(self, connect: Callable[[], Awaitable[TrioConnection]], timeout_s: float) -> None:
        """After ``timeout_s`` the attempt ``is_overdue``, but it keeps running."""
        self.done = trio.Event()
        self._began_at = self._ended_at = trio.current_time()
        self._tick_s, self._ticks = timeout_s / TICKS, 0
        self._scope = trio.CancelScope()
        self._outcome: TrioConnection | Exception = OSError("the connection was closed")
        trio.lowlevel.spawn_system_task(self._run, connect, name="synod dial")
        trio.lowlevel.spawn_system_task(self._tick, name="synod dial, timing")

    async def _run(self, connect: Callable[[], Awaitable[TrioConnection]]) -> None:
        try:
            with self._scope:
                self._outcome = await connect()
        except Exception as error:  # a system task must not raise
            self._outcome = error
        finally:
            if self._scope.cancel_called:
                self.close()
            self._ended_at = trio.current_time()
            self.done.set()

    async def _tick(self) -> None:
        """Count the timeout in ticks, so that time during which this process was suspended barely counts."""
        while not (self.done.is_set() or self.is_overdue):
            with trio.move_on_after(self._tick_s):
                await self.done.wait()
            self._ticks += 1

    @property
    def is_overdue(self) -> bool:
        return self._ticks >= TICKS

    @property
    def is_starved(self) -> bool:
        """True if this process got too little CPU time to blame the node for the delay."""
        return not self.is_overdue and trio.current_time() > self._began_at + (self._ticks + 2) * self._tick_s

    @property
    def is_stale(self) -> bool:
        """True if the attempt has ended with no result that a later call could use."""
        if isinstance(self._outcome, Deferred):
            return self._remaining_s(self._outcome) == 0
        return self.done.is_set() and (isinstance(self._outcome, Exception) or self._outcome.is_closed)

    def _remaining_s(self, deferral: Deferred) -> float:
        return max(0.0, self._ended_at + deferral.delay_s - trio.current_time())

    def result(self) -> TrioConnection:
        """Return the open connection, once ``done``. Raises ``OSError``, or what the attempt raised."""
        if isinstance(self._outcome, Deferred):
            raise Deferred(str(self._outcome), self._remaining_s(self._outcome))
        if isinstance(self._outcome, Exception):
            raise self._outcome
        if self._outcome.is_closed:
            raise OSError("the connection was closed")
        return self._outcome

    def close(self) -> None:
        self._scope.cancel()
        if not isinstance(self._outcome, Exception):
            self._outcome.close()
