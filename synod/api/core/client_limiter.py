"""Queues one client's requests, for clients that send many at once and never retry one."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from weakref import WeakValueDictionary

import trio


class ClientLimiter:
    """Lets ``at_once`` requests of each client through. One that has waited for ``wait_max_s`` goes on too:
    the gate then decides about it."""

    def __init__(self, at_once: int, wait_max_s: float) -> None:
        self._at_once, self._wait_max_s = at_once, wait_max_s
        self._seats: WeakValueDictionary[str, trio.Semaphore] = WeakValueDictionary()

    @asynccontextmanager
    async def of(self, client: str) -> AsyncIterator[None]:
        seats = self._seats.setdefault(client, trio.Semaphore(self._at_once))
        with trio.move_on_after(self._wait_max_s) as waiting:
            await seats.acquire()
        try:
            yield
        finally:
            if not waiting.cancelled_caught:
                seats.release()
