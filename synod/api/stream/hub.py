"""Fans events out from a few journal tails to any number of readers.

A *window* is one reading with its latest events in memory. A reader is only a position: each time it asks,
the oldest window that covers the position answers. So all who are up to date share one window; one who
starts in the past gets another, and moves over on catching up. Nothing is queued for a reader, so a slow one
costs no memory and holds nobody up. A window reads on only while somebody waits at its end, and closes when
nobody uses it: a process without readers pays nothing.
"""

from bisect import bisect_right
from collections.abc import Sequence

import trio
from structlog.typing import FilteringBoundLogger

from journal.client import Journal
from journal.errors import JournalError, RevisionCompacted, Unavailable
from journal.types import Revision
from synod.api.ecs.arns import EcsArns
from synod.api.stream import derive
from synod.api.stream.event import Event, Position
from synod.api.stream.reading import Fold, earliest, read_after

WINDOWS_MAX = 4
"""Each holds a copy of the cluster's state. The last one is kept for readers of the present."""
WINDOW_BYTES_MAX = 16 * 1024 * 1024
BATCH_BYTES_MAX = 32 * 1024
NEAR_REVISIONS = 500
"""A window starts so far before its first reader, and takes readers twice as far ahead of it: those who all
come back after a restart are close to each other, and not at the same revision."""
WOKEN_AT_ONCE = 50
"""Readers; between two such groups the process answers its calls."""
HEARTBEAT_S = 15.0
UNUSED_S = 30.0
"""A window closes when nobody has used it for so long..."""
CROWDED_UNUSED_S = 2.0
"""...or for so long, if a reader is waiting for its place."""


class _Window:
    def __init__(self, start: int) -> None:
        self.floor = Position(start)
        """It holds all events after this position, up to the revision ``head``."""
        self.head = start
        self.compacted = 0
        """Where the history begins, if the window could not start as early as it should."""
        self.error = ""
        self.scope = trio.CancelScope()
        self._events: list[Event] = []
        self._bytes = 0
        self._foremost = self.floor
        self._used_at = trio.current_time()
        self._idle = trio.lowlevel.ParkingLot()
        self._following = trio.lowlevel.ParkingLot()
        """Readers that wait for events."""
        self._finishing = trio.lowlevel.ParkingLot()
        """Readers that also wait for ``head``, because they end at a revision."""
        self._news = trio.Event()

    def covers(self, position: Position) -> bool:
        return self.floor <= position and position.revision <= self.head + 2 * NEAR_REVISIONS

    @property
    def unused_s(self) -> float:
        return 0.0 if self._following or self._finishing else trio.current_time() - self._used_at

    def after(self, position: Position) -> tuple[Sequence[Event], Position]:
        self._used_at = trio.current_time()
        if position < self.floor:
            return (), position
        start = end = bisect_right(self._events, position, key=lambda event: event.position)
        size = 0
        while end < len(self._events) and size < BATCH_BYTES_MAX:
            size += len(self._events[end].json)
            end += 1
        reached = Position(self.head) if end == len(self._events) else self._events[end - 1].position
        return self._events[start:end], max(position, reached)

    async def wait(self, position: Position, *, follows: bool) -> None:
        self._foremost = max(self._foremost, position)
        self._idle.unpark()
        await (self._following if follows else self._finishing).park()

    async def fill(self, journal: Journal, arns: EcsArns, fold: Fold) -> None:
        start = await earliest(journal, self.head)
        if start > self.head:
            self.floor, self.head, self.compacted = Position(start), start, start
            self.release_readers()
        async with read_after(journal, self.head, arns, fold=fold) as reading:
            while True:
                while self._events and self._events[-1].position > self._foremost:
                    await self._idle.park()
                new = [event for _, events in await reading.step() for event in events]
                self.head = reading.revision
                self._finishing.unpark_all()
                if new:
                    self._add(new)
                    self._news.set()

    def _add(self, new: Sequence[Event]) -> None:
        dropped = 0
        while self._bytes > WINDOW_BYTES_MAX:
            self._bytes -= len(self._events[dropped].json)
            self.floor = self._events[dropped].position
            dropped += 1
        del self._events[:dropped]
        self._events += new
        self._bytes += sum(len(event.json) for event in new)

    async def wake_readers(self) -> None:
        """Wake all readers when there is news, and for heartbeats. Ends the window when it is unused."""
        while self.unused_s < UNUSED_S:
            with trio.move_on_after(HEARTBEAT_S):
                await self._news.wait()
            self._news = trio.Event()
            for left in range(len(self._following), 0, -WOKEN_AT_ONCE):
                self._used_at = trio.current_time()
                self._following.unpark(count=min(left, WOKEN_AT_ONCE))
                await trio.lowlevel.checkpoint()
        self.scope.cancel()

    def release_readers(self) -> None:
        self._following.unpark_all()
        self._finishing.unpark_all()


class Hub:
    """The windows of one process. They live within ``run``."""

    def __init__(
        self, journal: Journal, arns: EcsArns, log: FilteringBoundLogger, fold: Fold = derive.fold
    ) -> None:
        self._fold = fold
        self.windows: list[_Window] = []
        self._journal = journal
        self.arns = arns
        self._opened, self._to_run = trio.open_memory_channel[_Window](WINDOWS_MAX)
        self._log = log
        self._compacted = 0

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            async for window in self._to_run:
                nursery.start_soon(self._run, window)

    def holds(self, position: Position) -> bool:
        """Say whether it is known, without asking the journal, that what follows a position can be read."""
        return any(one.covers(position) for one in self.windows)

    async def after(self, position: Position, *, follows: bool = True) -> tuple[Sequence[Event], Position]:
        """Return the next events, and the position from which to go on.

        Where nothing happens it returns without events after a while, for a heartbeat; unless the reader
        ``follows``, as soon as the position moves. Raises ``JournalError``, such as ``RevisionCompacted``.
        """
        await trio.lowlevel.checkpoint()
        window = next((one for one in self.windows if one.covers(position)), None) or self._open(position)
        if window is None:
            await trio.sleep(CROWDED_UNUSED_S)
            return (), position
        events, reached = window.after(position)
        if events or (reached > position and not follows):
            return events, reached
        await window.wait(reached, follows=follows)
        if window.error:
            raise Unavailable(window.error)
        self._compacted = max(self._compacted, window.compacted)
        return window.after(reached)

    async def until(self, position: Position, end: Position | None) -> tuple[Sequence[Event], Position]:
        """As ``after``, for a reader that stops at ``end``; None: it follows."""
        events, reached = await self.after(position, follows=end is None)
        reached = min(reached, end or reached)
        return [event for event in events if event.position <= reached], reached

    def _open(self, position: Position) -> _Window | None:
        if position.complete < self._compacted:
            raise RevisionCompacted(Revision(position.complete), Revision(self._compacted))
        is_present = position.revision >= self._journal.seen - 2 * NEAR_REVISIONS
        if len(self.windows) >= (WINDOWS_MAX if is_present else WINDOWS_MAX - 1):
            unused = max(self.windows, key=lambda window: window.unused_s)
            if unused.unused_s >= CROWDED_UNUSED_S:
                unused.scope.cancel()
            return None
        window = _Window(max(position.complete - NEAR_REVISIONS, self._compacted))
        self.windows.append(window)
        self._opened.send_nowait(window)
        return window

    async def _run(self, window: _Window) -> None:
        try:
            with window.scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(window.wake_readers)
                    await window.fill(self._journal, self.arns, self._fold)
        except* RevisionCompacted:
            pass  # it fell behind: the next window finds out which readers did too
        except* JournalError as errors:
            window.error = str(errors.exceptions[0])
        except* Exception as errors:
            self._log.error("api.bug", exc_info=errors)
            window.error = "internal error"
        finally:
            self.windows.remove(window)
            window.release_readers()
