"""Handles a reader that closes the pipe of a command's output (``synod tail | head -3``).

A command that only prints ends then, with 0. Any other finishes its work, so that its exit code is true:
``synod.cli.terminal`` discards what it prints.
"""

import select
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress

lazy import trio

from synod.cli.failures import CommandFailed


class ReaderGone(Exception):
    """Nobody reads the output of a command that only prints. That is no fault."""


async def while_read[T](use: Callable[[], Awaitable[T]]) -> T:
    """Run ``use`` until it is done.

    Raises ``ReaderGone`` as soon as nobody reads standard output any more, also while there is nothing to
    print.
    """
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_until_unread, nursery.cancel_scope)
        value = await use()
        nursery.cancel_scope.cancel()
        return value
    raise ReaderGone


def check_read() -> None:
    """Raise ``ReaderGone`` if nobody reads standard output any more."""
    if is_unread():
        raise ReaderGone


def require_reader() -> None:
    """Refuse to create a secret that is shown only once, if nobody would see it."""
    if is_unread():
        raise CommandFailed(
            "nobody reads standard output, so the secret would be lost", hint="Nothing was changed."
        )


def is_unread() -> bool:
    watched = select.poll()
    with suppress(OSError, ValueError):  # it has no descriptor
        watched.register(sys.stdout.fileno(), 0)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in watched.poll(0))


async def _until_unread(printing: trio.CancelScope) -> None:
    """Cancel when the other end of standard output is closed."""
    with select.epoll() as watched:
        try:
            watched.register(sys.stdout.fileno(), 0)  # errors and hang-ups are always reported
        except OSError, ValueError:
            return  # a file, or no file at all: it can always be written to
        await trio.lowlevel.wait_readable(watched.fileno())
        printing.cancel()
