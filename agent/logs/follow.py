"""What ``synod logs`` shows of some tasks, whether the command asks their agents or the API does."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from typing import NamedTuple

from agent.logs.client import LogReader, LogsAway
from agent.logs.lines import LINES_MAX, Wanted
from agent.logs.merge import Stream, merged
from agent.places import names_of
from cluster.state import ClusterState, TaskView

FOLLOW_INTERVAL_S = 0.5


class Selection(NamedTuple):
    """Which lines are wanted."""

    container: str | None
    since_ms: int
    lines: int | None
    """Only the last so many of each container."""
    follow: bool
    is_one_task: bool
    """Then following ends when it has stopped."""


class Piece(NamedTuple):
    """A line with its end, or why some cannot be read. An empty one says that all was read for now."""

    data: bytes = b""
    task: str = ""
    """Empty where there is only one container to tell of."""
    container: str = ""
    stream: int = 0
    trouble: str = ""


async def written(
    reader: LogReader,
    state: Callable[[], ClusterState],
    choose: Callable[[ClusterState], Sequence[TaskView]],
    pause: Callable[[], Awaitable[None]],
    selection: Selection,
) -> AsyncGenerator[Piece, None]:
    """Yield the lines of the tasks that ``choose`` finds. Raises ``LogsAway`` at the end if some lack."""
    streams: dict[tuple[str, str], Stream] = {}
    told: set[str] = set()
    lines = selection.lines
    while True:
        views = choose(state())
        are_over = all(view.stopped for view in views)  # before reading: what was written last is seen
        limit = LINES_MAX if lines is None else min(lines, LINES_MAX)
        wanted = Wanted(since_ms=selection.since_ms, newest=lines is not None, limit=max(limit, 1))
        for view in views:
            for name in names_of(state(), view, None):
                if selection.container in (None, name) and (view.id, name) not in streams:
                    streams[view.id, name] = Stream(view, name, wanted)
        if views and not streams:
            names_of(state(), views[0], selection.container)  # raises, with the names that there are
        has_names = not selection.is_one_task or len(streams) > 1
        listed = list(streams.values())
        async with aclosing(merged(listed, reader, state)) as found:
            async for number, line in found:
                if lines != 0:
                    task = listed[number].view.id if has_names else ""
                    yield Piece(line.data + b"\n", task, listed[number].container, number)
        for why in [str(each.trouble) for each in listed if each.trouble]:
            if why not in told:
                told.add(why)
                yield Piece(trouble=why)
        lines = None
        if not selection.follow or (selection.is_one_task and are_over):
            break
        yield Piece()
        await pause()
    missing = [stream for stream in streams.values() if stream.trouble]
    if missing:
        what = f"the logs of {len(missing)} of {len(streams)} containers" if len(streams) > 1 else "the log"
        raise LogsAway(f"{what} could not be read")
