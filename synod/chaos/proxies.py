"""Partitions without privileges: a TCP proxy in front of each node, in threads of this process.

The proxy has the node's endpoint, and the node listens on the same port of another loopback address. A cut
link holds its bytes back until it is healed, which is how lost packets look to both ends of TCP. All
connections come from one address, so the sender is found by the process that owns the socket.
"""

import signal
import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path

import psutil

from synod.chaos.network import CLIENTS, Cuts
from synod.local import LocalCluster
from synod.local.commands import overridden
from synod.local.state import HOST, NodePlan

NODE_HOST = "127.0.0.2"
CHUNK_BYTES = 1 << 16


class Proxies:
    """The links of one cluster. ``sender`` gives the node that connects from one port to another."""

    def __init__(self, sender: Callable[[int, int], int]) -> None:
        self.cuts: Cuts = {}
        self._sender = sender
        self._changed = threading.Condition()
        self._listeners: dict[int, tuple[socket.socket, threading.Thread]] = {}

    def cut(self, cuts: Cuts) -> None:
        """Cut these directed links entirely, and heal all others."""
        with self._changed:
            self.cuts = dict(cuts)
            self._changed.notify_all()

    def heal(self) -> None:
        self.cut({})

    def open(self, node: int, port: int) -> None:
        listener = socket.create_server((HOST, port))
        thread = threading.Thread(target=self._accept, args=(listener, node, port), daemon=True)
        self._listeners[node] = listener, thread
        thread.start()

    def close(self, node: int) -> None:
        """Refuse connections, as the port of a dead node does. Open ones end with the node."""
        if node in self._listeners:
            listener, thread = self._listeners.pop(node)
            _shut(listener)
            thread.join()
            listener.close()

    def _accept(self, listener: socket.socket, node: int, port: int) -> None:
        with suppress(OSError):
            while True:
                caller, (_, from_port) = listener.accept()
                sender = cache(partial(self._sender, from_port, port))
                threading.Thread(target=self._relay, args=(caller, sender, node, port), daemon=True).start()

    def _relay(self, caller: socket.socket, sender: Callable[[], int], node: int, port: int) -> None:
        with caller, suppress(OSError), socket.create_connection((NODE_HOST, port)) as callee:
            callee.settimeout(None)
            back = threading.Thread(
                target=self._pump, args=(callee, caller, lambda: (node, sender())), daemon=True
            )
            back.start()
            self._pump(caller, callee, lambda: (sender(), node))
            back.join()

    def _pump(
        self, source: socket.socket, target: socket.socket, link: Callable[[], tuple[int, int]]
    ) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(CHUNK_BYTES):
                if self.cuts:  # only then is the sender looked up
                    self._wait_until_whole(link())
                target.sendall(data)
        _shut(source)
        _shut(target)

    def _wait_until_whole(self, link: tuple[int, int]) -> None:
        with self._changed:
            self._changed.wait_for(lambda: link not in self.cuts)


def _shut(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


class ProxiedCluster(LocalCluster):
    """A local cluster without TLS whose nodes are reached through ``proxies``."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.proxies = Proxies(self._sender)

    def start_node(self, node: int) -> int:
        if self.pid(node) is None:  # it may have exited by itself
            self.proxies.close(node)
        return super().start_node(node)

    def kill_node(self, node: int, sig: signal.Signals = signal.SIGKILL) -> None:
        super().kill_node(node, sig)
        if self.pid(node) is None:
            self.proxies.close(node)

    def kill_all(self) -> None:
        super().kill_all()
        self.proxies.heal()
        for node in self.nodes:
            self.proxies.close(node)

    def _status_endpoint(self, plan: NodePlan) -> str:
        return f"{NODE_HOST}:{plan.port}"

    def _command(self, name: str, command: Sequence[str]) -> list[str]:
        for plan in self.plans():
            if plan.name == name:
                self.proxies.open(plan.node, plan.port)
                command = overridden(command, ["--listen", self._status_endpoint(plan)])
        return super()._command(name, command)

    def _sender(self, from_port: int, to_port: int) -> int:
        for node in self.nodes:
            with suppress(psutil.NoSuchProcess):
                pid = self.pid(node)
                for each in psutil.Process(pid).net_connections("tcp") if pid else ():
                    if each.laddr and each.raddr and (each.laddr[1], each.raddr[1]) == (from_port, to_port):
                        return node
        return CLIENTS
