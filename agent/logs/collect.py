"""Copies one container's output from its runtime's buffer into the store.

The buffer (a supervisor's spool, the engine's log files) fills whether the agent runs or not. The cursor
into it is stored in the same write as the lines, so a restarted agent goes on exactly where it was.
"""

from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from typing import Any

import trio

from agent.logs.lines import NO_ROOM, Batch, Line, notice
from agent.logs.multiline import OPEN_MS, Joiner
from agent.logs.store import About, Store
from journal.util.lazy import dataclass

Batches = Callable[[Any], Generator[Batch]]
"""Yields what is in a buffer after a cursor. It blocks, and raises ``OSError``."""
Source = Callable[[str, str], Awaitable[Batches | None]]
"""Opens the buffer of a (task, container); None if it has none. Raises ``OSError``."""


@dataclass(eq=False)
class Collector:
    """Of one stream. Its state in the store is [cursor, the event that is still open]."""

    store: Store
    about: About
    joiner: Joiner | None
    threads: trio.CapacityLimiter
    """Shared with other collectors, a batch at a time, so that a busy one starves none."""
    stored: Callable[[], None]
    """Is called after each write, in its thread."""

    def __post_init__(self) -> None:
        self._key = self.about.task, self.about.container

    async def copy(self, batches: Batches) -> bool:
        """Copy what is new; say whether there was anything. Raises ``OSError``."""
        pending, has_copied = batches(self._state()[0]), False
        try:
            while batch := await trio.to_thread.run_sync(
                next, pending, None, limiter=self.threads, abandon_on_cancel=True
            ):
                await trio.to_thread.run_sync(self._write, batch, limiter=self.threads)
                has_copied = True
        finally:
            with suppress(ValueError):  # an abandoned thread is still in it
                pending.close()
        return has_copied

    async def close_event(self, now_ms: int | None) -> None:
        """Store the open event if no more lines can join it by ``now_ms``; None: in any case."""
        cursor, held = self._state()
        if held is not None and (now_ms is None or now_ms - Line(*held).at_ms >= OPEN_MS):
            await trio.to_thread.run_sync(self.store.append, self._key, [Line(*held)], [cursor, None])

    def note_loss(self) -> None:
        """End the stream with a notice that its last lines found no room. Blocks, and raises ``OSError``."""
        stream, (cursor, held) = self.store.create(self.about), self._state()
        lines = [Line(*held)] if held else []
        end = lines[-1].end if lines else stream.end
        lines.append(notice(end, end + 1, stream.last_ms or self.about.created_ms, NO_ROOM))
        self.store.append(self._key, lines, [cursor, None])

    def _state(self) -> tuple[Any, Any]:
        stream = self.store.get(self._key)
        cursor, held = stream.state if stream and stream.state else (None, None)
        return cursor, held

    def _write(self, batch: Batch) -> None:
        self.store.create(self.about)
        lines, held = batch.lines, self._state()[1]
        if self.joiner is not None:
            lines, held = self.joiner.join(held, lines)
        if batch.lacks_start:
            self.store.update(self._key, has_dropped=True)
        self.store.append(self._key, lines, [batch.cursor, held])
        self.stored()
