"""Closes connections of grpcio's server, which has no API for that, by shutting down their sockets."""

import asyncio
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from journal.rpc.http2.server import LINGER_S
from journal.util.endpoints import endpoint_of

_OPEN_FILES = Path("/proc/self/fd")


class Sockets:
    """The sockets that one port has accepted, each named by its client's address.

    Finding one takes a pass over all open files. So they are closed in batches, in a thread, unless urgent.
    """

    def __init__(self, port: int, on_closed: Callable[[set[str]], None]) -> None:
        self._port = port
        self._on_closed = on_closed
        self._descriptors: dict[str, Path] = {}  # as of the latest pass
        self._to_close: set[str] = set()
        self._close_all_but: set[str] | None = None
        self._closer: asyncio.Task[None] | None = None

    def close_soon(self, address: str) -> None:
        """Close a socket after its client has had time to read the final statuses."""
        self._to_close.add(address)
        self._start_closer()

    def keep(self, address: str) -> None:
        """Cancel ``close_soon``, because the address now belongs to a connection that is in use."""
        self._to_close.discard(address)

    def close_now(self, address: str) -> None:
        """Close a socket at once, to free what grpcio has buffered for it."""
        known = self._descriptors.get(address)
        if known is None or address not in self._shut_down([known], address.__eq__):
            self._shut_down_all(address.__eq__)

    def close_all_but(self, addresses: set[str]) -> None:
        self._close_all_but = addresses
        self._start_closer()

    async def aclose(self) -> None:
        if self._closer is not None:
            self._closer.cancel()
            await asyncio.wait([self._closer])

    def _start_closer(self) -> None:
        if self._closer is None:
            self._closer = asyncio.create_task(self._close_in_batches())

    async def _close_in_batches(self) -> None:
        while self._to_close or self._close_all_but is not None:
            await self._close_batch()
        self._closer = None

    async def _close_batch(self) -> None:
        spared, self._close_all_but = self._close_all_but, None
        if spared is not None:
            await asyncio.to_thread(self._shut_down_all, lambda address: address not in spared)
        if batch := set(self._to_close):
            await asyncio.sleep(LINGER_S)
            await asyncio.to_thread(
                self._shut_down_all, lambda address: address in batch and address in self._to_close
            )
            self._to_close -= batch
            self._on_closed(batch)

    def _shut_down_all(self, is_chosen: Callable[[str], bool]) -> None:
        with suppress(OSError):  # out of descriptors: the calls are refused, and each asks again for closing
            self._descriptors = self._shut_down(_OPEN_FILES.iterdir(), is_chosen)

    def _shut_down(self, files: Iterable[Path], is_chosen: Callable[[str], bool]) -> dict[str, Path]:
        """Shut down the chosen connections among open ``files``. Return all connections to the port."""
        connections = {}
        for file in files:
            with suppress(OSError):  # closed meanwhile, or not connected
                # Other files must not be duplicated: closing a copy would release LevelDB's lock.
                if not str(file.readlink()).startswith("socket:"):
                    continue
                # A copy cannot become another socket between the check and the shutdown.
                with socket.fromfd(int(file.name), socket.AF_INET6, socket.SOCK_STREAM) as copy:
                    local, remote = copy.getsockname(), copy.getpeername()
                    if isinstance(local, tuple) and local[1] == self._port:
                        address = endpoint_of(remote[0].removeprefix("::ffff:"), remote[1])
                        connections[address] = file
                        if is_chosen(address):
                            copy.shutdown(socket.SHUT_RDWR)
        return connections
