"""Fetches tasks' logs from their agents on any machine, and prints them merged in time order."""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import aclosing

import click
import trio

from agent.client.deletions import Deletions
from agent.client.fallback import FallbackReader
from agent.client.follow import FOLLOW_INTERVAL_S, Piece, Selection, written
from agent.client.logs import LogsAway
from agent.logs.lines import has_gap
from cluster.feed import ClusterFeed
from cluster.state import ClusterState, TaskView
from journal.client import Journal
from journal.errors import JournalError
from journal.security.access import Access
from journal.util.text import printable
from synod.cli.failures import CommandFailed
from synod.cli.output import emit_bytes, warn
from synod.cli.terminal import screen
lazy from synod.admin.users import TABLE

SHOWN_TASK = 8
COLOURS = ("cyan", "yellow", "green", "magenta", "blue", "bright_cyan", "bright_yellow", "bright_magenta")


def log_reader(journal: Journal, access: Access | None) -> FallbackReader:
    """Return a command's reader. It reads the teams when it first looks for a moved log."""
    names: set[str] | None = None

    async def teams() -> set[str]:
        nonlocal names
        if names is None:
            try:
                names = {team for user in (await TABLE.list(journal)).values() for team in user.teams}
            except JournalError as error:
                raise LogsAway(f"moved logs cannot be located: {error}") from error
        return names

    return FallbackReader(access, teams)


async def print_merged(
    journal: Journal,
    feed: ClusterFeed,
    access: Access | None,
    choose: Callable[[ClusterState], Sequence[TaskView]],
    selection: Selection,
    *,
    has_names: bool = True,
    deletions: Deletions | None = None,
) -> None:
    """Print the lines of all tasks that ``choose`` finds. ``access``: as whom agents are asked.

    Raises ``LogsAway`` at the end if something could not be read, or ``CommandFailed`` if lines are missing.
    """

    async def pause() -> None:
        with trio.move_on_after(FOLLOW_INTERVAL_S):
            while True:
                await feed.step()

    has_gaps = False
    async with (
        log_reader(journal, access) as reader,
        aclosing(written(reader, lambda: feed.state, choose, pause, selection, deletions)) as pieces,
    ):
        async for piece in pieces:
            print_piece(piece if has_names else piece._replace(task=""))
            has_gaps |= has_gap(piece.data)
    if has_gaps:
        raise incomplete()


def incomplete() -> CommandFailed:
    """Return the failure of a command that has printed a log with a gap."""
    hint = (
        "A line that begins with [synod] marks each gap. To keep more, raise the agent's --log-size-mib or"
        " --log-files, or write to a file."
    )
    return CommandFailed("the output is incomplete: lines were dropped or lost", hint=hint)


def print_piece(piece: Piece) -> None:
    """Print a line, behind the name of its container where there are several."""
    if piece.trouble:
        warn(printable(piece.trouble))
    if piece.task:
        name = f"{piece.task[:SHOWN_TASK]} {printable(piece.container)} | "
        if sys.stdout.isatty() and "NO_COLOR" not in os.environ:
            terminal = screen(sys.stdout)
            terminal.write(click.style(name, fg=COLOURS[piece.stream % len(COLOURS)]))
            terminal.flush()
        else:
            emit_bytes(name.encode())
    emit_bytes(piece.data)
