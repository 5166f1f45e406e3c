"""The stand-in: a process that answers at an agent's DNS sockets while no agent does.

An agent that has tasks starts one (``standby``), as ``python -m agent.dns.stand_in AGENT-DIRECTORY INODE``.
Its standard input is a socket, which brings its listener for ``handover``, the DNS sockets, and then
``updates``. When that ends, so has the agent. The sockets are never closed in between: a query that arrives
at that moment waits in the kernel.

It imports all that it needs at its start, because an upgrade may remove its installation.
"""

import os
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import trio

from agent.dns.handover import QUIT, SERVING, SOCKET, receive_sockets, send_sockets
from agent.dns.server import DnsServer
from agent.dns.updates import Replica
from agent.dns.upstream import Upstream

POLL_S = 2.0
"""How soon it notices that its socket's file is gone."""


class StandIn:
    def __init__(self, file: Path, inode: int, sockets: list[socket.socket]) -> None:
        self._file, self._inode = file, inode
        self._sockets = [trio.socket.from_stdlib_socket(each) for each in sockets]
        self._agents_serving = 0
        self._changed = trio.Event()

    async def run(self, agent: socket.socket, listener: socket.socket) -> NoReturn:
        replica = Replica()
        with suppress(trio.BrokenResourceError):
            async for data in trio.SocketStream(trio.socket.from_stdlib_socket(agent)):
                replica.feed(data)
        setting = replica.setting
        if not (setting.has_tasks and self._is_wanted()):
            _exit()
        upstream = Upstream(setting.upstreams, {each.getsockname()[:2] for each in self._sockets})
        server = DnsServer(
            lambda: replica.state.names,
            setting.cluster,
            upstream,
            setting.local,
            blocks=lambda: setting.blocks,
        )
        listeners = [trio.SocketListener(trio.socket.from_stdlib_socket(listener))]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, self._hand_over, listeners)
            nursery.start_soon(self._serve, server)
            while self._is_wanted():  # noqa: ASYNC110
                await trio.sleep(POLL_S)
            _exit()

    def _is_wanted(self) -> bool:
        try:
            return self._file.stat().st_ino == self._inode
        except FileNotFoundError, NotADirectoryError:
            return False
        except OSError:  # a disk that fails is no reason to stop answering
            return True

    async def _serve(self, server: DnsServer) -> None:
        while True:
            self._changed = trio.Event()
            async with trio.open_nursery() as nursery:
                if not self._agents_serving:
                    nursery.start_soon(server.serve, self._sockets)
                await self._changed.wait()
                nursery.cancel_scope.cancel()

    async def _hand_over(self, stream: trio.SocketStream) -> None:
        with suppress(OSError, trio.BrokenResourceError):
            with socket.socket(fileno=os.dup(stream.socket.fileno())) as connection:
                send_sockets(connection, [each.fileno() for each in self._sockets])
            request = await stream.receive_some(1)
            if request == SERVING:
                self._count_agents(+1)
                try:
                    request = await stream.receive_some(1)
                finally:
                    self._count_agents(-1)
            if request == QUIT:
                for each in self._sockets:  # before the connection, whose end says that they are closed
                    each.close()
                _exit()

    def _count_agents(self, change: int) -> None:
        self._agents_serving += change
        self._changed.set()


def _exit() -> NoReturn:
    os._exit(0)  # at once, since the next agent may be about to bind these addresses


def main(folder: Path, inode: int) -> None:
    os.chdir("/")
    agent = socket.socket(fileno=0)
    if sockets := receive_sockets(agent):
        listener, *sockets = sockets
        trio.run(StandIn(folder / SOCKET, inode, sockets).run, agent, listener)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
