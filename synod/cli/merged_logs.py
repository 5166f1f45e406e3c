"""What tasks have written, wherever they run: asked of their agents, and shown in the order of time."""

from __future__ import annotations

import datetime
import os
import re
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING

import click
import trio

from agent.client.fallback import FallbackReader
from agent.client.follow import FOLLOW_INTERVAL_S, Piece, Selection, written
from agent.client.logs import LogsAway
from journal.text import printable
from synod.cli.failures import UNAVAILABLE, CommandFailed
from synod.cli.output import emit_bytes
from synod.cli.terminal import screen

if TYPE_CHECKING:
    from agent.client.deletions import Deletions
    from cluster.feed import ClusterFeed
    from cluster.state import ClusterState, TaskView
    from journal.security.access import Access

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
            f"expected a duration such as 10m, 2h or 1d, or a time such as 2026-01-31T12:00, got {text!r}",
            param_hint="'--since'",
        ) from None


async def print_merged(
    feed: ClusterFeed,
    access: Access | None,
    choose: Callable[[ClusterState], Sequence[TaskView]],
    selection: Selection,
    *,
    has_names: bool = True,
    deletions: Deletions | None = None,
) -> None:
    """Print the lines of all tasks that ``choose`` finds. ``access``: as whom agents are asked.

    Raises ``CommandFailed`` at the end where something could not be read.
    """

    async def pause() -> None:
        with trio.move_on_after(FOLLOW_INTERVAL_S):
            while True:
                await feed.step()

    try:
        async with (
            FallbackReader(access) as reader,
            aclosing(written(reader, lambda: feed.state, choose, pause, selection, deletions)) as pieces,
        ):
            async for piece in pieces:
                print_piece(piece if has_names else piece._replace(task=""))
    except LogsAway as error:
        raise CommandFailed(str(error), code=UNAVAILABLE) from None


def print_piece(piece: Piece) -> None:
    """Print a line, behind the name of its container where there are several."""
    if piece.trouble:
        click.echo(f"synod: {printable(piece.trouble)}", err=True)
    if piece.task:
        name = f"{piece.task[:SHOWN_TASK]} {printable(piece.container)} | "
        if sys.stdout.isatty() and "NO_COLOR" not in os.environ:
            terminal = screen(sys.stdout)
            terminal.write(click.style(name, fg=COLOURS[piece.stream % len(COLOURS)]))
            terminal.flush()
        else:
            emit_bytes(name.encode())
    emit_bytes(piece.data)
