"""gRPC's health service, with the status computed on demand.

The library expects the status to be set whenever it changes. Constant polling would wake an idle node,
so the polling task runs only while a client is watching.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from grpc_health.v1 import health  # type: ignore[import-untyped]

POLL_S = 0.25


class Health(health.aio.HealthServicer):  # type: ignore[misc]
    """Health servicer for ``services``; ``status_of`` returns the serving status of each."""

    def __init__(self, services: Sequence[str], status_of: Callable[[str], int | None]) -> None:
        super().__init__()
        self._services = services
        self._status_of = status_of
        self._watchers = 0
        self._polling: asyncio.Task[None] | None = None

    async def Watch(self, request: Any, context: Any) -> None:
        await self._update()
        self._watchers += 1
        if self._polling is None:
            self._polling = asyncio.get_running_loop().create_task(self._poll())
        try:
            await super().Watch(request, context)
        finally:
            self._watchers -= 1
            if not self._watchers:
                self._polling.cancel()
                self._polling = None

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            await self._update()

    async def _update(self) -> None:
        for service in self._services:
            await self.set(service, self._status_of(service))
