"""Paces the large messages of all tails and watches of a node, so that they are not all in memory at once.

A reader needs a share of the budget for a large message, and returns it once the transport has taken the
message. Without one it drops the message and waits, holding only its position.

A client that does not read would keep its share forever, so a share expires after ``STALLED_S``. From then on
the message counts only against ``EdgeLimits.direct_stream_bytes_max``, past which streams are failed. Failing
a stream frees its memory only seconds later on grpcio; the pace bounds what accumulates meanwhile.

Other clients must not wait for those expiries. So half of the budget is for *lanes*, of which a connection
has one, and a reader stays in its lane until its message is taken. A connection that has stalled thus draws
only on the other half, however many streams it has. Readers that wait there are served round-robin by
connection, and move to their connection's lane when that becomes free.

Many connections may stall at once, as when a rack is cut off, and fill the lanes again and again. So if that
has gone on for ``CROWD_PATIENCE_S``, shares expire much sooner, until nobody waits. That would overrun
slow readers, so there are two brakes. Shares last their full time while readers that are seen to move
(``SlowReaders``) hold a whole budget's worth. And since grpcio shows only whole messages, the count starts
again once enough of the expired ones have been taken after all.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from math import inf
from typing import Final, Protocol

SMALL_BYTES: Final = 32 * 1024
"""Messages up to this size need no share."""
STALLED_S: Final = 1.0
CROWD_PATIENCE_S: Final = 2.0
"""Counted from the first expiry."""
CROWD_SPEEDUP: Final = 32
"""Shares expire this many times sooner while a crowd of stalled connections holds up the lanes."""
SLOW_DIVISOR: Final = 4
"""A crowd is slow, not stalled, if it takes this fraction of the messages whose shares have expired."""
BUDGET_DIVISOR: Final = 4
"""Each budget is this fraction of ``direct_stream_bytes_max``."""

_Request = tuple[int, asyncio.Future[None]]
"""The size of a message, and the future that is resolved when its reader has a share."""


class _Connection(Protocol):
    stream_bytes: int


class SlowReaders:
    """The connections that have taken a part of a buffered message within ``STALLED_S``."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._moved_at: OrderedDict[_Connection, float] = OrderedDict()  # oldest first

    def note(self, connection: _Connection) -> None:
        self._moved_at[connection] = self._loop.time()
        self._moved_at.move_to_end(connection)
        self._forget_stalled()

    def forget(self, connection: _Connection) -> None:
        self._moved_at.pop(connection, None)

    def __contains__(self, connection: _Connection) -> bool:
        self._forget_stalled()
        return connection in self._moved_at

    def held_bytes(self) -> int:
        self._forget_stalled()
        return sum([connection.stream_bytes for connection in self._moved_at])

    def _forget_stalled(self) -> None:
        stalled_at = self._loop.time() - STALLED_S
        while self._moved_at and next(iter(self._moved_at.values())) < stalled_at:
            self._moved_at.popitem(last=False)


class SendBudget:
    """The bytes of the large messages that are being written: in each half, at most half of ``bytes_max``
    or a single message."""

    def __init__(self, loop: asyncio.AbstractEventLoop, bytes_max: int, slow: SlowReaders) -> None:
        self._loop = loop
        self._for_lanes = _Pool(loop, bytes_max // 2, lambda: slow.held_bytes() < bytes_max)
        self._for_others = _Pool(loop, bytes_max // 2, lambda: False)
        self._lanes: dict[str, object] = {}  # the reader in each connection's lane

    def admit(self, reader: object, connection: str, size: int) -> bool:
        """Return whether ``reader`` may send ``size`` bytes now. If not, it must drop them and ``wait``."""
        if size <= SMALL_BYTES:
            return True
        if reader in self._for_others or self._lanes.get(connection, reader) != reader:
            return self._for_others.admit(reader, size)
        if is_admitted := self._for_lanes.admit(reader, size):
            self._lanes[connection] = reader
        return is_admitted

    def wait(self, reader: object, connection: str, size: int) -> asyncio.Future[None]:
        """Return a future that is resolved when ``reader`` has a share. ``release`` withdraws the request."""
        granted: asyncio.Future[None] = self._loop.create_future()
        pool = self._for_lanes if self._lanes.setdefault(connection, reader) == reader else self._for_others
        pool.enqueue(reader, connection, (size, granted))
        return granted

    def note_taken(self, reader: object, connection: str) -> None:
        """Note that the transport has taken a message of ``reader``."""
        if self._lanes.get(connection) == reader and reader not in self._for_lanes:
            self._for_lanes.note_taken_late()

    def release(self, reader: object, connection: str) -> None:
        """Return the share of ``reader``, if it has one or waits for one."""
        if self._lanes.get(connection) != reader:
            self._for_others.release(reader, connection)
            return
        del self._lanes[connection]
        self._for_lanes.release(reader, connection)
        if (following := self._for_others.first_waiting(connection)) is not None:
            reader, request = following
            self._for_others.release(reader, connection)
            self._lanes[connection] = reader
            self._for_lanes.enqueue(reader, connection, request)


class _Pool:
    """Shares of at most ``bytes_max`` in all, or a single share, and the readers that wait for one."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, bytes_max: int, may_hurry: Callable[[], bool]
    ) -> None:
        self._loop = loop
        self._bytes_max = bytes_max
        self._may_hurry = may_hurry
        self._expiring_since = inf
        """The first expiry since nobody waited, or since the crowd proved to be only slow."""
        self._expired = self._taken_late = 0  # messages since then
        self._bytes = 0
        self._shares: OrderedDict[object, tuple[int, float]] = OrderedDict()  # size and time, oldest first
        self._waiting: OrderedDict[str, OrderedDict[object, _Request]] = OrderedDict()
        self._timer: asyncio.TimerHandle | None = None

    def __contains__(self, reader: object) -> bool:
        return reader in self._shares

    def admit(self, reader: object, size: int) -> bool:
        if reader in self._shares:
            self._free(reader)
        elif self._waiting or not self._fits(size):
            return False
        self._grant(reader, size)
        return True

    def enqueue(self, reader: object, connection: str, request: _Request) -> None:
        self._waiting.setdefault(connection, OrderedDict())[reader] = request
        self._serve()

    def first_waiting(self, connection: str) -> tuple[object, _Request] | None:
        return next(iter(self._waiting[connection].items())) if connection in self._waiting else None

    def release(self, reader: object, connection: str) -> None:
        if reader in self._shares:
            self._free(reader)
        elif reader in self._waiting.get(connection, ()):
            self._withdraw(reader, connection)
        else:
            return
        self._serve()

    def note_taken_late(self) -> None:
        self._taken_late += 1
        if SLOW_DIVISOR * self._taken_late >= self._expired:
            self._restart_patience()

    def _restart_patience(self) -> None:
        self._expiring_since, self._expired, self._taken_late = inf, 0, 0

    def _fits(self, size: int) -> bool:
        return not self._shares or self._bytes + size <= self._bytes_max

    def _grant(self, reader: object, size: int) -> None:
        self._shares[reader] = size, self._loop.time()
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
                if not self._expire_oldest():
                    return
                continue
            self._waiting.move_to_end(connection)
            self._withdraw(reader, connection)
            if not granted.done():
                self._grant(reader, size)
                granted.set_result(None)
        self._restart_patience()

    def _expire_oldest(self) -> bool:
        """Free the oldest share and return True if it has expired. Otherwise serve again when it does."""
        reader, (_size, granted_at) = next(iter(self._shares.items()))
        now = self._loop.time()
        is_crowd_stalled = now >= self._expiring_since + CROWD_PATIENCE_S and self._may_hurry()
        expiry = granted_at + STALLED_S / (CROWD_SPEEDUP if is_crowd_stalled else 1)
        if expiry > now:
            if self._timer is None or self._timer.when() > expiry:
                if self._timer is not None:
                    self._timer.cancel()
                self._timer = self._loop.call_at(expiry, self._on_expiry)
            return False
        self._expiring_since = min(self._expiring_since, now)
        self._expired += 1
        self._free(reader)
        return True

    def _on_expiry(self) -> None:
        self._timer = None
        self._serve()
