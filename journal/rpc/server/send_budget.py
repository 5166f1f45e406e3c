"""Paces the large messages of all tails and watches of a node, so that they are not all in memory at once.

A reader needs a share of the budget for a large message, and returns it once the transport has taken the
message. Without one it drops the message and waits, holding only its position. Waiting readers are served
round-robin by connection, so one client's thousand streams do not queue ahead of another's single one.

A client that does not read would keep its share forever, so a share expires after ``STALLED_S``. From then on
the message counts only against ``EdgeLimits.direct_stream_bytes_max``, past which streams are failed. Failing
a stream frees its memory only seconds later on grpcio; the pace bounds what accumulates meanwhile.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import Final

SMALL_BYTES: Final = 32 * 1024
"""Messages up to this size need no share."""
STALLED_S: Final = 1.0
BUDGET_DIVISOR: Final = 4
"""Each budget is this fraction of ``direct_stream_bytes_max``."""


class SendBudget:
    """The bytes of the large messages that are being written, at most ``bytes_max`` or a single message."""

    def __init__(self, loop: asyncio.AbstractEventLoop, bytes_max: int) -> None:
        self._loop = loop
        self._bytes_max = bytes_max
        self._bytes = 0
        self._shares: OrderedDict[object, tuple[int, float]] = OrderedDict()  # size and expiry, oldest first
        self._waiting: OrderedDict[str, OrderedDict[object, tuple[int, asyncio.Future[None]]]] = OrderedDict()
        self._timer: asyncio.TimerHandle | None = None

    def admit(self, reader: object, size: int) -> bool:
        """Return whether ``reader`` may send ``size`` bytes now. If not, it must drop them and ``wait``."""
        if reader in self._shares:
            self._free(reader)
        elif size <= SMALL_BYTES:
            return True
        elif self._waiting or not self._fits(size):
            return False
        self._grant(reader, size)
        return True

    def wait(self, reader: object, connection: str, size: int) -> asyncio.Future[None]:
        """Return a future that is resolved when ``reader`` has a share. ``release`` withdraws the request."""
        granted: asyncio.Future[None] = self._loop.create_future()
        self._waiting.setdefault(connection, OrderedDict())[reader] = size, granted
        self._serve()
        return granted

    def release(self, reader: object, connection: str) -> None:
        """Return the share of ``reader``, if it has one or waits for one."""
        if reader in self._shares:
            self._free(reader)
        elif reader in self._waiting.get(connection, ()):
            self._withdraw(reader, connection)
        else:
            return
        self._serve()

    def _fits(self, size: int) -> bool:
        return not self._shares or self._bytes + size <= self._bytes_max

    def _grant(self, reader: object, size: int) -> None:
        self._shares[reader] = size, self._loop.time() + STALLED_S
        self._bytes += size

    def _free(self, reader: object) -> None:
        self._bytes -= self._shares.pop(reader)[0]

    def _withdraw(self, reader: object, connection: str) -> None:
        del self._waiting[connection][reader]
        if not self._waiting[connection]:
            del self._waiting[connection]

    def _serve(self) -> None:
        while self._waiting:
            connection, readers = next(iter(self._waiting.items()))
            reader, (size, granted) = next(iter(readers.items()))
            if not self._fits(size):
                stalled, (_size, expiry) = next(iter(self._shares.items()))
                if expiry > self._loop.time():
                    self._timer = self._timer or self._loop.call_at(expiry, self._on_expiry)
                    return
                self._free(stalled)
                continue
            self._waiting.move_to_end(connection)
            self._withdraw(reader, connection)
            if not granted.done():
                self._grant(reader, size)
                granted.set_result(None)

    def _on_expiry(self) -> None:
        self._timer = None
        self._serve()
