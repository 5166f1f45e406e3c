"""What tasks have written, wherever they run: asked of their agents, and shown in the order of time."""

from __future__ import annotations

import datetime
import os
import re
import sys
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import click
import trio

from agent.logs.client import LogReader
from agent.logs.lines import LINES_MAX, Line, Wanted
from agent.logs.merge import Stream, merged
from agent.places import names_of
from journal.text import printable
from synod.cli.failures import UNAVAILABLE, CommandFailed
from synod.cli.output import emit_bytes
from synod.cli.terminal import screen

if TYPE_CHECKING:
    from cluster.feed import ClusterFeed
    from cluster.state import ClusterState, TaskView
    from journal.security.access import Access

FOLLOW_INTERVAL_S = 0.5
SHOWN_TASK = 8
COLOURS = ("cyan", "yellow", "green", "magenta", "blue", "bright_cyan", "bright_yellow", "bright_magenta")
_AGO = re.compile(r"(\d{1,9})([smhd])")
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def since_ms(text: str) -> int:
    """Return the time that ``10m`` or ``2026-01-31T12:00`` means, in ms. Raises ``BadParameter``."""
    ago = _AGO.fullmatch(text)
    if ago:
        return max(round((time.time() - int(ago[1]) * _SECONDS[ago[2]]) * 1000), 0)
    try:
        return max(round(datetime.datetime.fromisoformat(text).timestamp() * 1000), 0)
    except (ValueError, OverflowError, OSError):
        raise click.BadParameter(
            f"{text!r} is neither such as 10m, 2h or 1d nor a time such as 2026-01-31T12:00",
            param_hint="'--since'",
        ) from None


async def print_merged(
    feed: ClusterFeed,
    access: Access | None,
    choose: Callable[[ClusterState], Sequence[TaskView]],
    *,
    container: str | None,
    since: int,
    lines: int | None,
    follow: bool,
    is_one_task: bool,
) -> None:
    """Print the lines of all tasks that ``choose`` finds; with ``follow`` also what they write from then on.

    ``access``: as whom agents are asked. Of ``lines``, if given, only the last so many of each container.
    Who follows one task is done when that has stopped. Raises ``CommandFailed`` at the end where something
    could not be read.
    """
    streams: dict[tuple[str, str], Stream] = {}
    told: set[str] = set()
    async with LogReader(access=access) as reader:
        while True:
            views = choose(feed.state)
            are_over = all(view.stopped for view in views)  # before reading: what was written last is seen
            for view in views:
                for name in names_of(feed.state, view, None):
                    if container in (None, name) and (view.id, name) not in streams:
                        newest = lines is not None
                        limit = LINES_MAX if lines is None else min(lines, LINES_MAX)
                        wanted = Wanted(since_ms=since, newest=newest, limit=max(limit, 1))
                        streams[view.id, name] = Stream(view, name, wanted)
            if views and not streams:
                names_of(feed.state, views[0], container)  # raises, with the names that there are
            has_names = not is_one_task or len(streams) > 1
            listed = list(streams.values())
            async for number, line in merged(listed, reader, lambda: feed.state):
                if lines != 0:
                    _print(listed[number], line, COLOURS[number % len(COLOURS)] if has_names else "")
            for why in [str(each.trouble) for each in listed if each.trouble]:
                if why not in told:
                    click.echo(f"synod: {why}", err=True)
                    told.add(why)
            lines = None
            if not follow or (is_one_task and are_over):
                break
            with trio.move_on_after(FOLLOW_INTERVAL_S):
                while True:
                    await feed.step()
    missing = [stream for stream in streams.values() if stream.trouble]
    if missing:
        what = f"the logs of {len(missing)} of {len(streams)} containers" if len(streams) > 1 else "the log"
        raise CommandFailed(f"{what} could not be read", code=UNAVAILABLE)


def _print(stream: Stream, line: Line, colour: str) -> None:
    """Print a line, behind the name of its container where there is a colour for that."""
    if colour:
        name = f"{stream.view.id[:SHOWN_TASK]} {printable(stream.container)} | "
        if sys.stdout.isatty() and "NO_COLOR" not in os.environ:
            terminal = screen(sys.stdout)
            terminal.write(click.style(name, fg=colour))
            terminal.flush()
        else:
            emit_bytes(name.encode())
    emit_bytes(line.data + b"\n")
