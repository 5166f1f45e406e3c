"""Exec for the process runtime: uses the container's groups, limits, user, environment and directory."""

import os
import signal
import subprocess
import sys
import termios
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import cast

import trio

from agent.host.folder import container_folder
from agent.process.files import attempt_folder
from agent.process.runtime import beside_command
from agent.sessions import on_terminal
from agent.sessions.command import CannotRun, Command, Say, Start, Wanted
from agent.sessions.frames import DATA_MAX, Kind
from agent.sessions.processes import end_session, signal_process
from agent.supervision.state import read_json
from journal.util.files import exists
from journal.util.lazy import dataclass

END_OF_INPUT = b"\x04"
"""What Ctrl-D sends."""
LINGER_S = 0.25
"""How long nothing may come once the command has ended: what it left behind may hold its output open."""
LEFT_BYTES_MAX = 1 << 20
"""So much may still come then: more than a pipe holds."""


def words_beside(agent_folder: Path, task: str, container: str, command: Sequence[str]) -> list[str]:
    """Return what runs a command beside a process. Raises ``CannotRun`` unless that is running."""
    folder = attempt_folder(container_folder(agent_folder, task, container))[0]
    if not exists(folder / "process.json") or exists(folder / "exit.json"):
        raise CannotRun(f"container {container} of task {task} does not run")
    if (read_json(folder / "spec.json") or {}).get("isSandbox"):
        raise CannotRun(f"task {task} is a process in a sandbox, which no other command can enter")
    return beside_command(folder, command)


def beside_processes(agent_folder: Path) -> Start:
    """Return what runs commands beside the processes of an agent."""

    @asynccontextmanager
    async def start(wanted: Wanted) -> AsyncIterator[Command]:
        if not wanted.command:
            raise CannotRun(f"task {wanted.task} is a process: only a container can be attached to")
        words = words_beside(agent_folder, wanted.task, wanted.container, wanted.command)
        environment = {name: value for name, value in os.environ.items() if name != "TERM"}
        async with AsyncExitStack() as stack:
            if wanted.has_terminal:
                command = await _on_terminal(wanted, words, environment, stack)
            else:
                command = await _on_pipes(words, environment, stack)
            try:
                yield command
            finally:
                if not command.has_ended:
                    await end_session(command.process.pid)
                    with trio.CancelScope(shield=True):
                        await command.process.wait()

    return start


async def _on_pipes(words: list[str], environment: dict[str, str], stack: AsyncExitStack) -> _Beside:
    process = await trio.lowlevel.open_process(
        words,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment,
        start_new_session=True,
    )
    assert process.stdin and process.stdout and process.stderr
    for stream in (process.stdin, process.stdout, process.stderr):
        stack.push_async_callback(trio.aclose_forcefully, stream)
    return _Beside(process, process.stdin, {Kind.OUTPUT: process.stdout, Kind.ERRORS: process.stderr})


async def _on_terminal(
    wanted: Wanted, words: list[str], environment: dict[str, str], stack: AsyncExitStack
) -> _Beside:
    ours, theirs = os.openpty()
    terminal = trio.lowlevel.FdStream(ours)
    stack.push_async_callback(trio.aclose_forcefully, terminal)
    try:
        termios.tcsetwinsize(theirs, (wanted.rows, wanted.columns))
        process = await trio.lowlevel.open_process(
            [sys.executable, "-I", "-S", on_terminal.__file__, *words],
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            env={**environment, "TERM": wanted.term or "dumb"},
            start_new_session=True,
        )
    finally:
        os.close(theirs)
    return _Beside(process, terminal, {Kind.OUTPUT: terminal}, ours)


@dataclass(eq=False)
class _Beside:
    """See ``Command``."""

    process: trio.Process
    given: trio.abc.SendStream
    outputs: dict[Kind, trio.abc.ReceiveStream]
    terminal: int | None = None

    def __post_init__(self) -> None:
        self.has_ended = False
        self._waits = dict.fromkeys(self.outputs, trio.CancelScope())

    async def run(self, say: Say) -> int:
        async with trio.open_nursery() as nursery:
            for kind in self.outputs:
                nursery.start_soon(self._hand_on, kind, say)
            code = await self.process.wait()
            self.has_ended = True
            for waits in self._waits.values():
                waits.deadline = trio.current_time() + LINGER_S
        return code if code >= 0 else 128 - code

    async def _hand_on(self, kind: Kind, say: Say) -> None:
        left = LEFT_BYTES_MAX
        while left > 0:
            data = b""
            deadline = trio.current_time() + LINGER_S if self.has_ended else float("inf")
            # A terminal that nobody has open any more is broken.
            with trio.CancelScope(deadline=deadline) as self._waits[kind], suppress(trio.BrokenResourceError):
                data = bytes(await self.outputs[kind].receive_some(DATA_MAX))
            if self._waits[kind].cancelled_caught:  # perhaps it was the agent that stalled
                with suppress(OSError):
                    data = os.read(cast("trio.lowlevel.FdStream", self.outputs[kind]).fileno(), DATA_MAX)
            if not data:
                return
            if self.has_ended:
                left -= len(data)
            await say(kind, data)

    async def hear(self, data: bytes) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # it reads no more
            if data:
                await self.given.send_all(data)
            elif self.terminal is None:
                await self.given.aclose()
            else:
                await self.given.send_all(END_OF_INPUT)

    async def resize(self, rows: int, columns: int) -> None:
        if self.terminal is not None:
            termios.tcsetwinsize(self.terminal, (rows, columns))

    async def interrupt(self) -> None:
        if self.terminal is None and not self.has_ended:
            signal_process(-self.process.pid, signal.SIGINT)
