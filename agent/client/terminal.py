"""Connects a local or remote command to this process's standard streams: a terminal, or pipes."""

import os
import signal
import sys
import termios
import tty
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

import trio

from agent.sessions.command import Command, Start, Wanted
from agent.sessions.frames import Kind
from cluster.ops import ClusterError

READ_BYTES = 1 << 16
INTERRUPTED = 130


def is_terminal() -> bool:
    return sys.stdin.isatty() and sys.stdout.isatty()


def wanted_here(task: str, container: str, command: tuple[str, ...], *, has_terminal: bool) -> Wanted:
    """Return what asks for a command with a terminal like this one."""
    wanted = Wanted(task=task, container=container, command=command)
    if not has_terminal:
        return wanted
    rows, columns = _size()
    return replace(wanted, has_terminal=True, term=os.environ.get("TERM", ""), rows=rows, columns=columns)


async def sit_at(start: Start, wanted: Wanted) -> int:
    """Run a command with this process's input and output; return its exit code. Raises ``ClusterError``.

    Ctrl-C is the command's. Where there is no terminal that could pass it on, a second one leaves it.
    """
    code = INTERRUPTED
    failure: ClusterError | BrokenPipeError | None = None
    async with start(wanted) as command:
        with _raw_terminal(wanted.has_terminal):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_pass_input, command)
                if wanted.has_terminal:
                    nursery.start_soon(_follow_size, command)
                else:
                    nursery.start_soon(_interrupt, command, nursery.cancel_scope)
                try:
                    code = await command.run(_print)
                except (ClusterError, BrokenPipeError) as error:  # raised below, where no group wraps it
                    failure = error
                nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure
    return code


async def _print(kind: Kind, data: bytes) -> None:
    """Raises ``BrokenPipeError`` where nobody reads it any more."""
    where = 2 if kind is Kind.ERRORS else 1
    await trio.to_thread.run_sync(_write, where, data, abandon_on_cancel=True)


def _write(descriptor: int, data: bytes) -> None:
    with memoryview(data) as view:
        at = 0
        while at < len(view):
            at += os.write(descriptor, view[at:])


async def _pass_input(command: Command) -> None:
    """Hand on what comes in until its end, and tell the command of that end."""
    data = b"-"
    while data:
        try:
            # A read of a terminal cannot be cancelled: its thread is left behind when we go.
            data = await trio.to_thread.run_sync(os.read, 0, READ_BYTES, abandon_on_cancel=True)
        except OSError:
            data = b""
        await command.hear(data)


async def _follow_size(command: Command) -> None:
    with trio.open_signal_receiver(signal.SIGWINCH) as changes:
        await command.resize(*_size())  # it may have changed before we listened
        async for _ in changes:
            await command.resize(*_size())


async def _interrupt(command: Command, leave: trio.CancelScope) -> None:
    with trio.open_signal_receiver(signal.SIGINT) as signals:
        await anext(signals)
        await command.interrupt()
        await anext(signals)
        leave.cancel()


def _size() -> tuple[int, int]:
    """Return the terminal's rows and columns; zeros where there is none."""
    try:
        found = os.get_terminal_size(0)
    except OSError:
        return 0, 0
    return found.lines, found.columns


@contextmanager
def _raw_terminal(wanted: bool) -> Iterator[None]:
    """Let every key through as it is, also Ctrl-C, where the input is a terminal."""
    if not wanted or not os.isatty(0):
        yield
        return
    before = termios.tcgetattr(0)
    try:
        tty.setraw(0, termios.TCSANOW)  # what was typed ahead is not dropped
        yield
    finally:
        with suppress(termios.error):  # it was closed
            termios.tcsetattr(0, termios.TCSADRAIN, before)
