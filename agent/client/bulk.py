"""Opens a channel for bulk data (``agent.volumes.channel``)."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Self

import trio

from agent.client.reach import connect
from agent.client.sessions import upgraded
from agent.sessions.frames import FROM_AGENT
from agent.volumes.channel import Channel
from cluster.codec import Record
from journal.security.access import Access
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True)
class Remote:
    """One route of an agent.

    ``connect`` opens a connection to it, or to an API that stands in for it. ``target`` returns the path and
    the headers of a request with a given body.
    """

    instance: str
    connect: Callable[[], Awaitable[trio.abc.Stream]]
    target: Callable[[bytes], tuple[str, Mapping[str, str]]]

    @classmethod
    def at(cls, access: Access | None, instance: str, address: str, path: str) -> Self:
        """Return one that is asked at its own port. ``access``: as whom."""
        return cls(instance, partial(connect, access, address, instance), lambda _: (path, {"host": address}))

    @property
    def peer(self) -> str:
        return f"the agent of instance {self.instance}"

    @asynccontextmanager
    async def channel(self, request: Record) -> AsyncIterator[Channel]:
        """Raises ``AgentAway`` and ``CannotRun``."""
        body, stream = request.pack(), await self.connect()
        try:
            yield Channel(stream, FROM_AGENT, await upgraded(stream, body, self.peer, *self.target(body)))
        finally:
            await trio.aclose_forcefully(stream)
