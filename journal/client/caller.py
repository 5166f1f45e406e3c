"""What ``transact`` needs of a client, so that one implementation serves trio, asyncio and threads."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

import trio

if TYPE_CHECKING:
    from journal.client.journal import Journal
    from journal.client.turns import Turns
    from journal.connection import Consistency, GetReply
    from journal.offers import Offer
    from journal.types import Revision

Signal = tuple[Callable[[], object], Callable[[], Awaitable[object]]]


class Caller(Protocol):
    """The application's side of a client. Outside trio, that is a ``Portal``."""

    @property
    def turns(self) -> Turns: ...

    async def get(
        self, keys: Sequence[bytes], at: int | None, consistency: Consistency, timeout_s: float | None
    ) -> GetReply:
        """Like ``GetBatcher.get``."""

    async def offer(self, offer: Offer, *, timeout_s: float | None) -> Revision:
        """Like ``Journal.offer``."""

    async def call[T](self, function: Callable[..., Awaitable[T]], /, *args: Any) -> T:
        """Run ``function(journal, ...)`` under the client's trio."""

    def signal(self, timeout_s: float | None = None) -> Signal:
        """Return ``(wake, wait)``: ``wait()`` returns once ``wake()`` was called, or after ``timeout_s``."""


class TrioCaller:
    """The ``Caller`` of an application that shares the client's trio."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self.turns = journal._turns
        self.get = journal._reads.batcher.get
        self.offer = journal.offer

    async def call[T](self, function: Callable[..., Awaitable[T]], /, *args: Any) -> T:
        return await function(self._journal, *args)

    def signal(self, timeout_s: float | None = None) -> Signal:
        woken = trio.Event()

        async def wait() -> None:
            with trio.move_on_after(math.inf if timeout_s is None else timeout_s):
                await woken.wait()

        return woken.set, wait
