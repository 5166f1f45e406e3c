"""What ``transact`` needs of a client, so that one implementation serves trio, asyncio and threads."""

from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

import trio

from journal.client.get_batching import GetMany
from journal.client.turns import Signal, Turns
from journal.connection import ScanReply
from journal.offers import Offer
from journal.types import Revision


class Caller(NamedTuple):
    """A client's operations, as the application's task or thread calls them."""

    get: GetMany
    """Like ``GetBatcher.get``."""
    scan: Callable[..., Awaitable[ScanReply]]
    """Like ``Reads.scan``."""
    offer: Callable[..., Awaitable[Revision]]
    """Like ``Journal.offer``."""
    offer_expiring: Callable[[Offer, Mapping[int, float], float | None], Awaitable[Revision]]
    """Like ``Expiry.offer``."""
    signal: Callable[[float], Signal]
    """Returns a signal whose wait ends after that many seconds."""
    turns: Turns


def trio_signal(timeout_s: float) -> Signal:
    """Return a signal for tasks under one trio."""
    woken = trio.Event()

    async def wait() -> None:
        with trio.move_on_after(timeout_s):
            await woken.wait()

    return woken.set, wait
