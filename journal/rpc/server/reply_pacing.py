"""Makes a connection's reads wait while it has large responses unread.

A thousand reads of a large value may be due in one iteration of the event loop. Answered at once, they would
all be in memory together, and even a client that keeps reading would lose its connection
(``direct_unread_bytes_max``). A waiting read holds only its request, and delays no other connection.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from journal.security.policy import Caller

LARGE_REPLY_BYTES: Final = 32 * 1024
"""Smaller responses are not looked at."""
UNREAD_BYTES_MAX: Final = 2 * 1024 * 1024
_POLL_S: Final = 0.005


class _Line(NamedTuple):
    unread_bytes: Callable[[], int]
    lock: asyncio.Lock
    """Held by the first read that waits, so that only one polls."""


class ReplyPacing:
    def __init__(self) -> None:
        self._lines: dict[str, _Line] = {}  # by the address of each connection that was sent a large response

    def note_large(self, caller: Caller, unread_bytes: Callable[[], int]) -> None:
        """Pace the connection of ``caller`` from now on."""
        if caller.address not in self._lines:
            self._lines[caller.address] = _Line(unread_bytes, asyncio.Lock())

    def forget(self, caller: Caller) -> None:
        self._lines.pop(caller.address, None)

    def must_wait(self, caller: Caller) -> bool:
        line = self._lines.get(caller.address)
        return line is not None and line.unread_bytes() > UNREAD_BYTES_MAX

    async def wait(self, caller: Caller) -> None:
        """Wait until a read may be answered, which must then be done without another pause."""
        async with self.turn(caller):
            pass

    @asynccontextmanager
    async def turn(self, caller: Caller) -> AsyncIterator[None]:
        """Like ``wait``, for a read that may pause in the block. The connection's other reads wait for it."""
        line = self._lines.get(caller.address)
        async with line.lock if line else asyncio.Lock():  # without one, the connection has just closed
            while self.must_wait(caller):  # noqa: ASYNC110  # neither transport reports what was read
                await asyncio.sleep(_POLL_S)
            yield
