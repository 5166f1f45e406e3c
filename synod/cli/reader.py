"""Ends a command when the reader of its standard output closes the pipe (``synod tail | head -3``)."""

import select
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio


async def while_read[T](use: Callable[[], Awaitable[T]]) -> T:
    """Run ``use`` until it is done.

    Raises ``BrokenPipeError`` as soon as nobody reads standard output any more, also while there is nothing
    to print.
    """
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_until_unread, nursery.cancel_scope)
        value = await use()
        nursery.cancel_scope.cancel()
        return value
    raise BrokenPipeError


def check_read() -> None:
    """Raise ``BrokenPipeError`` if nobody reads standard output any more."""
    watched = select.poll()
    with suppress(OSError, ValueError):  # it has no descriptor
        watched.register(sys.stdout.fileno(), 0)
    if any(events & (select.POLLERR | select.POLLHUP) for _, events in watched.poll(0)):
        raise BrokenPipeError


async def _until_unread(printing: trio.CancelScope) -> None:
    """Cancel when the other end of standard output is closed, where the system tells that of a pipe."""
    if not hasattr(select, "epoll"):
        return
    with select.epoll() as watched:
        try:
            watched.register(sys.stdout.fileno(), 0)  # errors and hang-ups are always reported
        except OSError, ValueError:
            return  # a file, or no file at all: it can always be written to
        await trio.lowlevel.wait_readable(watched.fileno())
        printing.cancel()
