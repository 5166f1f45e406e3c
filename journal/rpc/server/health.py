"""gRPC's health service, with the status computed on demand.

The library expects the status to be set whenever it changes. Constant polling would wake an idle node,
so the polling task runs only while a client is watching.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from grpc_health.v1 import health  # type: ignore[import-untyped]

LOOK_S = 0.25


class Health(health.aio.HealthServicer):  # type: ignore[misc]
    """Health servicer for ``services``; ``status_of`` returns the serving status of each."""

    def __init__(self, services: Sequence[str], status_of: Callable[[str], int | None]) -> None:
        super().__init__()
        self._services = services
        self._status_of = status_of
        self._watchers = 0
        self._looking: asyncio.Task[None] | None = None

    async def Watch(self, request: Any, context: Any) -> None:
        await self._look()
        self._watchers += 1
        if self._looking is None:
            self._looking = asyncio.get_running_loop().create_task(self._look_on())
        try:
            await super().Watch(request, context)
        finally:
            self._watchers -= 1
            if not self._watchers:
                self._looking.cancel()
                self._looking = None

    async def _look_on(self) -> None:
        while True:
            await asyncio.sleep(LOOK_S)
            await self._look()

    async def _look(self) -> None:
        for service in self._services:
            await self.set(service, self._status_of(service))
