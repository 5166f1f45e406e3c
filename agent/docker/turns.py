"""Limits concurrent container starts: the engine finishes sooner with a few at a time than all at once."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

STARTS_A_CORE = 4
TURN_S_MAX = 10.0
"""A start that takes longer waits for something else than a core, and must not hold up the others."""


class Turns:
    def __init__(self, at_once: int) -> None:
        self._at_once = at_once
        self._line = trio.Lock()
        self._until: dict[object, float] = {}
        """Of the turns under way, oldest first."""
        self._ended = trio.Event()

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        async with self._line:
            while len(self._until) >= self._at_once:
                self._ended = trio.Event()
                oldest, until = next(iter(self._until.items()))
                with trio.move_on_at(until) as waiting:
                    await self._ended.wait()
                if waiting.cancelled_caught:
                    self._until.pop(oldest, None)
            self._until[token := object()] = trio.current_time() + TURN_S_MAX
        try:
            yield
        finally:
            self._until.pop(token, None)
            self._ended.set()
