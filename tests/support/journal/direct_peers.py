"""Peer transports that listen on the built-in HTTP/2 server's port, and ports that refuse or ignore calls."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import AsyncIterator
from typing import Any

import trio
import trio.testing

from journal.rpc.http2.frames import HEADERS
from journal.types import NodeId
from tests.support.journal.http2_client import Client
from tests.support.journal.peers import Peer, peer
from tests.support.waiting import eventually


@contextlib.contextmanager
def closed_port() -> Any:
    """Yield a port without a listener."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield taken.getsockname()[1]


@contextlib.asynccontextmanager
async def silent_port(words: bytes = b"") -> AsyncIterator[int]:
    """Yield a port that accepts connections and sends only ``words``."""

    async def take(stream: trio.SocketStream) -> None:
        with contextlib.suppress(trio.BrokenResourceError):
            await stream.send_all(words)
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(
            trio.serve_tcp,
            take,
            0,
        )
        yield listeners[0].socket.getsockname()[1]
        nursery.cancel_scope.cancel()


@contextlib.asynccontextmanager
async def pair(**options: Any) -> AsyncIterator[tuple[Peer, Peer]]:
    """Yield two nodes, the first of which has a stream to the other."""
    async with peer(1, direct=True) as one, peer(2, direct=True, **options) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        yield one, two


async def status_of(client: Client) -> str:
    kind, _flags, _stream, payload = await client.frame()
    assert kind == HEADERS
    return client.headers(payload).get("grpc-status", "none")
