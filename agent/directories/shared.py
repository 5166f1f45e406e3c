"""Saves to the shared file system, where a call may never return."""

from __future__ import annotations

from collections.abc import Callable
from typing import IO

import trio

from agent.directories.archives import MIB
from agent.directories.model import Archive
from agent.directories.store import Store

THREADS = 4
WAIT_S, SLOWEST_BYTES_PER_S = 30.0, 8 * MIB


def wait_s_for(bytes_max: int) -> float:
    """Return how long a save may take, if a directory may have ``bytes_max``."""
    return WAIT_S + bytes_max / SLOWEST_BYTES_PER_S


class SharedSaves:
    """A save that takes too long is abandoned. Until its thread has ended, others fail at once."""

    def __init__(self, store: Store, wait_s: float) -> None:
        self._store, self.wait_s = store, wait_s
        self._turns = trio.Semaphore(THREADS)
        self._abandoned: list[trio.CapacityLimiter] = []
        """Each has a token borrowed for as long as its thread runs."""

    @property
    def is_hung(self) -> bool:
        self._abandoned = [each for each in self._abandoned if each.borrowed_tokens]
        return bool(self._abandoned)

    async def save(self, archive: Archive, write: Callable[[IO[bytes]], int]) -> int:
        """As ``Store.save``. ``write`` must check for cancellation: its source may be deleted after that."""
        async with self._turns:
            if not self.is_hung:
                limiter = trio.CapacityLimiter(1)
                with trio.move_on_after(self.wait_s):
                    return await trio.to_thread.run_sync(
                        self._store.save, archive, write, limiter=limiter, abandon_on_cancel=True
                    )
                self._abandoned.append(limiter)
        raise TimeoutError(f"the shared file system has not answered for {self.wait_s:g} s")
