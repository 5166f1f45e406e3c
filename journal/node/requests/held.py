"""Batches that must wait before the leader admits them. A client's later batches wait behind them. PURE."""

from collections import deque
from collections.abc import Callable, Hashable
from functools import partial
from typing import Final

from journal.errors import JournalError, Overloaded
from journal.intake.admission import RETRY_AFTER_MS
from journal.intake.parties import Holdings, party_of
from journal.intake.proposals import Reply
from journal.limits import Limits
from journal.offers import RawBatch
from journal.security.policy import Caller

BATCH_BYTES: Final = 4_096
"""Counted for each batch beyond its size, because a client's batches may all be admitted in one turn."""

type Ready = Callable[[JournalError | None], None]
"""Ends a batch's wait; with an error, if it is to be refused."""


class _Held:
    __slots__ = ("batch", "caller", "error", "is_ready", "reply")

    def __init__(self, batch: RawBatch, reply: Reply, caller: Caller | None) -> None:
        self.batch, self.reply, self.caller = batch, reply, caller
        self.is_ready = False
        self.error: JournalError | None = None


class HeldBatches:
    """The waiting batches, at most ``inflight_bytes_max``. ``take`` gets each in its turn, and may raise."""

    def __init__(self, limits: Limits, take: Callable[[RawBatch, Reply, Caller | None], None]) -> None:
        self.by_client: dict[Hashable, deque[_Held]] = {}
        self._bytes_max = limits.inflight_bytes_max
        self._take = take
        self._bytes = 0
        self._bytes_held = Holdings()

    def add(self, batch: RawBatch, reply: Reply, caller: Caller | None) -> Ready:
        """Hold a batch until the result is called, once. Raises ``Overloaded``."""
        party, size = party_of(batch.client, caller), len(batch.data) + BATCH_BYTES
        if self._bytes and not self._bytes_held.may_leave(party, self._bytes_max - self._bytes - size):
            raise Overloaded("inflight_bytes_max", self._bytes_max, RETRY_AFTER_MS)
        self._bytes += size
        self._bytes_held.take(party, size)
        held = _Held(batch, reply, caller)
        self.by_client.setdefault(batch.client or held, deque()).append(held)
        return partial(self._end_wait, held)

    def _end_wait(self, held: _Held, error: JournalError | None) -> None:
        held.is_ready, held.error = True, error
        client = held.batch.client or held
        while (queue := self.by_client.get(client)) and queue[0].is_ready:
            first = queue.popleft()
            if not queue:
                del self.by_client[client]
            self._pass_on(first)

    def _pass_on(self, held: _Held) -> None:
        size = len(held.batch.data) + BATCH_BYTES
        self._bytes -= size
        self._bytes_held.give_back(party_of(held.batch.client, held.caller), size)
        if held.error is not None:
            held.reply(held.error)
            return
        try:
            self._take(held.batch, held.reply, held.caller)
        except JournalError as error:
            held.reply(error)
