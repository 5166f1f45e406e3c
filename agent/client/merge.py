"""Merges the logs of several containers in time order, reading them from their agents page by page."""

import heapq
import math
import time
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import field, replace
from functools import partial

import trio

from agent.client.logs import ASKED_AT_ONCE, LogReader, LogsAway
from agent.logs.lines import LINES_MAX, Line, Lines, Wanted
from cluster.state import ClusterState, TaskView
from journal.util.lazy import dataclass

Read = Callable[[Wanted], Awaitable[Lines]]


@dataclass(slots=True)
class Stream:
    """What one container writes, as far as it was read."""

    view: TaskView
    container: str
    wanted: Wanted
    is_backward: bool = False
    """Whether it is read from its newest line to its oldest; then ``wanted`` is for the ``newest``."""
    begins_ms: int | None = None
    """If known, a time that its first line does not precede (backward: follow). Until then it is not read."""
    last: int | None = None
    """If set, the next merge yields only the last so many lines, and later ones what follows them."""
    lines: deque[Line] = field(default_factory=deque)
    more: bool = True
    trouble: LogsAway | None = None
    """Why it could not be read the last time."""
    _left: int | None = None
    """How many of the ``last`` lines are still to be read."""

    async def fetch(self, reader: LogReader, state: ClusterState) -> None:
        """Read the next page; it is empty only if there is no more."""
        while True:
            try:
                found = await self._next(partial(reader.read, state, self.view, self.container))
            except LogsAway as away:
                self.trouble, self.more = away, False
                return
            self.trouble = None
            self._take(found)
            if self.lines or not self.more:
                return

    async def _next(self, read: Read) -> Lines:
        if self.last is not None:
            page, self._left = await _tail(read, self.wanted, self.last)
            self.last = None
            return page
        if self._left is None:
            return await read(self.wanted)
        page = await read(replace(self.wanted, limit=min(self._left, LINES_MAX)))
        left = self._left - len(page.lines)
        self._left = left if left and page.more else None
        return replace(page, more=self._left is not None)

    def _take(self, found: Lines) -> None:
        wanted = self.wanted
        limit = min(2 * wanted.limit, LINES_MAX)
        if self.is_backward:
            self.lines.extend(reversed(found.lines))
            self.more = bool(found.lines)
            if found.lines:
                self.wanted = replace(wanted, before=found.lines[0].place, limit=limit)
        else:
            self.lines.extend(found.lines)
            self.more = found.more
            self.wanted = replace(wanted, after=max(found.next, wanted.after), newest=False, limit=limit)


async def _tail(read: Read, wanted: Wanted, count: int) -> tuple[Lines, int | None]:
    """Return the first page of a stream's last ``count`` lines, and how many follow it; None: none.

    It pages backward to find that page and keeps no other, so memory does not grow with ``count``.
    """
    asked_ms = time.time() * 1000
    wanted = replace(wanted, newest=True, limit=min(max(count, 1), LINES_MAX))
    page = await read(wanted)
    while page.more and (not page.lines or page.lines[-1].at_ms < asked_ms):
        # These are not the last lines. If the agent cannot collect the rest, reading on raises the reason.
        await read(replace(wanted, newest=False, after=page.next, limit=1))
        page = await read(wanted)
    if not count:
        return Lines((), page.next), None
    found = len(page.lines)
    while 0 < found < count:
        earlier = await read(replace(wanted, before=page.lines[0].place, limit=min(count - found, LINES_MAX)))
        if not earlier.lines:
            break
        page, found = earlier, found + len(earlier.lines)
    left = found - len(page.lines)
    return replace(page, more=left > 0), left or None


async def merged(
    streams: Sequence[Stream], reader: LogReader, state: Callable[[], ClusterState]
) -> AsyncGenerator[tuple[int, Line]]:
    """Yield each line that is there and was not read yet, with the number of its stream: oldest first, or,
    if the streams are read backward, in exactly the opposite order."""
    sign = -1 if any(stream.is_backward for stream in streams) else 1
    limit = trio.CapacityLimiter(ASKED_AT_ONCE)
    heads: list[tuple[int, int]] = []
    begins = [-math.inf if each.begins_ms is None else sign * each.begins_ms for each in streams]
    unread = sorted(range(len(streams)), key=begins.__getitem__, reverse=True)

    async def begin(number: int) -> None:
        async with limit:
            await streams[number].fetch(reader, state())
        if lines := streams[number].lines:
            heapq.heappush(heads, (sign * lines[0].at_ms, sign * number))

    while heads or unread:
        if unread and (not heads or begins[unread[-1]] <= heads[0][0]):
            due, count = heads[0][0] if heads else begins[unread[-1]], 0
            async with trio.open_nursery() as nursery:
                while unread and (begins[unread[-1]] <= due or count < ASKED_AT_ONCE):
                    nursery.start_soon(begin, unread.pop())
                    count += 1
            continue
        number = sign * heapq.heappop(heads)[1]
        stream = streams[number]
        yield number, stream.lines.popleft()
        if not stream.lines and stream.more:
            await stream.fetch(reader, state())
        if stream.lines:
            heapq.heappush(heads, (sign * stream.lines[0].at_ms, sign * number))
