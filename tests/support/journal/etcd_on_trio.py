"""A node's real handlers of etcd's KV service, on trio's virtual time in place of asyncio."""

from collections.abc import Callable, Generator
from typing import Any
from unittest.mock import patch

import structlog
import trio

from journal.node import Node
from journal.rpc.etcd.backend import Backend
from journal.rpc.etcd.checks import Operation
from journal.rpc.etcd.kv import Kv
from journal.rpc.server.edge import Edge, EdgeLimits
from journal.security.policy import NOBODY


class _Future:
    def __init__(self) -> None:
        self._event = trio.Event()
        self.done = self._event.is_set

    def set_result(self, result: object) -> None:
        self._result = result
        self._event.set()

    def __await__(self) -> Generator[Any, None, object]:
        yield from self._event.wait().__await__()
        return self._result


class _Loop:
    """A stand-in, on trio, for the few methods of asyncio's event loop that small etcd requests use."""

    create_future = _Future
    time = staticmethod(trio.current_time)

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery

    def call_soon(self, callback: Callable[..., None], *arguments: object) -> None:
        async def call() -> None:
            callback(*arguments)

        self._nursery.start_soon(call)


class EtcdOnTrio:
    def __init__(self, node: Node, nursery: trio.Nursery) -> None:
        with patch("asyncio.get_running_loop", lambda: _Loop(nursery)), patch("asyncio.Lock", trio.Lock):
            self._backend = Backend(Edge(node, EdgeLimits(), structlog.get_logger()))
        self._kv = Kv(self._backend)

    async def serve(self, request: Operation) -> Any:
        """Serve one etcd KV request and return its response. Raises ``CallFailed``."""
        with self._backend.translating():
            return await self._kv.serve(request, NOBODY)
