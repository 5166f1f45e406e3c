"""A TCP server with a handler supplied by the test."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio
import trio.testing


@asynccontextmanager
async def tcp_server(handler: object) -> AsyncIterator[str]:
    """Yield the address of a listener that is not a node."""
    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(
            trio.serve_tcp,
            handler,
            0,
        )
        port = listeners[0].socket.getsockname()[1]
        yield f"127.0.0.1:{port}"
        nursery.cancel_scope.cancel()
