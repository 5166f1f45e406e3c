"""Hedged keep-alives: a second connection avoids head-of-line blocking by the client's own large reads.

On a slow link that delay can exceed a lease's TTL. The spare is opened when a renewal is late, and then kept.
"""

from contextlib import suppress
from typing import Final

import trio

from journal.connection import CanForward, Connection, Connector
from journal.errors import JournalError

LATE_S_MIN: Final = 0.25


class SpareConnections:
    """A client's second connection to each node, used only for keep-alives that are late on the first."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self._connections: dict[str, Connection] = {}
        self._connecting = trio.Lock()

    async def keep_alive(self, usual: Connection, lease: int, timeout_s: float) -> int:
        """Renew ``lease`` on the ``usual`` connection; if that is slow, race it against a second one."""
        results: list[int | JournalError] = []

        async def try_spare() -> None:
            await trio.sleep(max(LATE_S_MIN, timeout_s / 3))
            with suppress(JournalError):
                results.append(await (await self._spare_for(usual)).lease_keep_alive(lease))
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(try_spare)
            try:
                results.append(await usual.lease_keep_alive(lease))
            except JournalError as error:
                results.append(error)
            nursery.cancel_scope.cancel()
        if isinstance(results[0], JournalError):
            raise results[0]
        return results[0]

    async def _spare_for(self, usual: Connection) -> Connection:
        async with self._connecting:
            if usual.endpoint not in self._connections:
                self._connections[usual.endpoint] = await self._connector.connect(usual.endpoint)
        spare = self._connections[usual.endpoint]
        if isinstance(spare, CanForward):  # a load balancer may route it to another node
            spare.forwards = True
        return spare

    def release(self, endpoint: str) -> Connection | None:
        """Remove and return the second connection to ``endpoint``, if any. The caller must close it."""
        return self._connections.pop(endpoint, None)

    async def aclose(self) -> None:
        while self._connections:
            await self._connections.popitem()[1].aclose()
