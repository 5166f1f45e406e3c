"""Starts an agent's supervisors, and sends them requests (``agent.supervision.server``)."""

import json
import os
import signal
import socket
import sys
import weakref
from collections.abc import Callable, Mapping
from pathlib import Path

import trio

from agent import supervisor
from agent.supervision.server import FULL, RUNS

RESPONSE_S_MAX = 10.0
RETRY_S = 0.01


class Supervisors:
    """Those that one agent process has started. Only the newest gets requests; the others run out."""

    def __init__(self, folder: Path, place: Callable[[int], None] | None = None) -> None:
        """``place`` moves a new one, by its pid, out of the agent's control group."""
        self._folder = folder
        self._place = place
        self._newest: list[socket.socket] = []
        """Its socket, if there is one."""
        self._children: set[int] = set()
        weakref.finalize(self, _hang_up, self._newest)

    async def request(self, folder: Path, held: Mapping[str, int], *, adopts: bool = False) -> bool:
        """Have a container started or adopted; say whether it runs by that. Raises ``OSError``."""
        packet = json.dumps({"folder": str(folder), "adopts": adopts, "held": [*held]}).encode()
        asked = None
        with trio.move_on_after(RESPONSE_S_MAX):
            while True:
                ours, theirs = os.pipe()
                try:
                    try:
                        asked = await self._send(packet, [theirs, *held.values()])
                    finally:
                        os.close(theirs)
                    await trio.lowlevel.wait_readable(ours)
                    response = os.read(ours, 1)
                finally:
                    os.close(ours)
                if response != FULL:
                    return response == RUNS
                if asked in self._newest:
                    _hang_up(self._newest)
        if (
            asked is None or asked in self._newest
        ):  # it is stuck, or was stopped: the next request gets another
            _hang_up(self._newest)
        return False

    async def _send(self, packet: bytes, files: list[int]) -> socket.socket:
        while True:
            is_new = not self._newest
            if is_new:
                self._newest.append(self._spawn())
            try:
                socket.send_fds(self._newest[0], [packet], files)
            except BlockingIOError:
                await trio.sleep(RETRY_S)
            except ConnectionError:  # it was killed
                _hang_up(self._newest)
                if is_new:
                    raise
            else:
                return self._newest[0]

    def _spawn(self) -> socket.socket:
        self._reap()
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        errors = self._folder / "supervisor.log"
        try:
            pid = os.posix_spawn(
                sys.executable,
                [sys.executable, "-I", "-S", supervisor.__file__, str(self._folder)],
                os.environ,
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0),
                    (os.POSIX_SPAWN_OPEN, 1, errors, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600),
                    (os.POSIX_SPAWN_DUP2, 1, 2),
                ],
                setsigmask=(),
                setsigdef=(signal.SIGPIPE, signal.SIGINT, signal.SIGTERM),
            )
            self._children.add(pid)
            if self._place is not None:
                self._place(pid)
        except OSError:
            ours.close()
            raise
        finally:
            theirs.close()
        ours.setblocking(False)
        return ours

    def _reap(self) -> None:
        for pid in sorted(self._children):
            try:
                done, _ = os.waitpid(pid, os.WNOHANG)
            except ChildProcessError:
                done = pid
            if done:
                self._children.discard(pid)


def _hang_up(sockets: list[socket.socket]) -> None:
    while sockets:
        sockets.pop().close()
