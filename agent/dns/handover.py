"""Protocol for handing the DNS server's sockets from a stand-in (``stand_in``) to the next agent.

The stand-in listens at ``dns.sock`` in the agent's directory, and exits when that file is no longer its own.
This protocol crosses releases, so it must not change: whoever connects gets one byte with the sockets
attached, and may then send ``SERVING`` or ``QUIT``.
"""

import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

SOCKET = "dns.sock"
SERVING, QUIT = b"s", b"q"
"""The stand-in stops answering until this connection ends; it exits."""
SOCKETS_MAX = 32
RESPONSE_S_MAX = 30.0
"""A stand-in that has just been started, on a starved machine."""


@contextmanager
def address_of(path: Path) -> Iterator[str]:
    """Yield a name for a Unix socket that fits an address's 108 bytes, however long ``path`` is."""
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)


def send_sockets(connection: socket.socket, files: Sequence[int]) -> None:
    socket.send_fds(connection, [b"\0"], files)


def receive_sockets(connection: socket.socket) -> list[socket.socket]:
    sockets = [socket.socket(fileno=file) for file in socket.recv_fds(connection, 1, SOCKETS_MAX)[1]]
    for each in sockets:
        each.set_inheritable(False)
    return sockets


def connect(folder: Path) -> tuple[socket.socket, list[socket.socket]] | None:
    """Return a connection to an agent's stand-in, and its sockets; None if none runs. Raises ``OSError``."""
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(RESPONSE_S_MAX)
        with suppress(FileNotFoundError, ConnectionError), address_of(folder / SOCKET) as address:
            connection.connect(address)
            if sockets := receive_sockets(connection):
                return connection.dup(), sockets
        return None
    finally:
        connection.close()


def dismiss(folder: Path) -> None:
    """End an agent's stand-in, if one runs, and wait until its ports are free. Raises ``OSError``."""
    if stand_in := connect(folder):
        connection, sockets = stand_in
        for each in sockets:
            each.close()
        with connection, suppress(ConnectionError):
            connection.sendall(QUIT)
            connection.recv(1)
    (folder / SOCKET).unlink(missing_ok=True)
