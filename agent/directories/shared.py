"""The store on the shared file system, where a call may never return."""

from collections.abc import Callable
from pathlib import Path

import trio

from agent.directories.archives import MIB
from agent.directories.store import Store

THREADS = 4
"""For short calls, and as many for saves."""
WAIT_S, SLOWEST_BYTES_PER_S = 30.0, 8 * MIB


class SharedStore(Store):
    """A call is abandoned if it is cancelled or overdue. While an overdue one runs, others fail at once."""

    def __init__(self, root: Callable[[], Path], wait_s: float = WAIT_S) -> None:
        super().__init__(root)
        self.wait_s = wait_s
        self._short, self._long = trio.Semaphore(THREADS), trio.Semaphore(THREADS)
        self._abandoned: dict[trio.CapacityLimiter, float] = {}
        """Each has a token borrowed for as long as its thread runs; and when that is overdue."""

    @property
    def is_hung(self) -> bool:
        self._abandoned = {each: due for each, due in self._abandoned.items() if each.borrowed_tokens}
        return any(due <= trio.current_time() for due in self._abandoned.values())

    async def call[T](self, work: Callable[[], T], bytes_max: int = 0) -> T:
        """``work`` may go on after this has ended: it must write only to this store. Raises ``TimeoutError``.

        ``bytes_max``: how much it may write, which gives it more time.
        """
        async with self._long if bytes_max else self._short:
            if not self.is_hung:
                limiter = trio.CapacityLimiter(1)
                due = trio.current_time() + self.wait_s + bytes_max / SLOWEST_BYTES_PER_S
                try:
                    with trio.move_on_at(due):
                        return await trio.to_thread.run_sync(work, limiter=limiter, abandon_on_cancel=True)
                finally:
                    if limiter.borrowed_tokens:
                        self._abandoned[limiter] = due
        raise TimeoutError("the shared file system does not answer")
