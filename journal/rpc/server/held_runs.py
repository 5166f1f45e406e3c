"""Bounds the memory of tails and watches that are in the middle of a run of several messages.

One commit may list 40 MiB of deleted keys. A reader that sends it in parts keeps all of it until the last
one, while only the part that it is writing counts as a stream's buffer. Reading the commit again for each
part would cost too much. So the runs are counted here, and readers that have stalled lose their streams.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from journal.errors import Overloaded
from journal.rpc.server.send_budget import STALLED_S

FACTOR: Final = 2
"""Runs may take this many times ``direct_stream_bytes_max``. At twice that, slow readers are failed too."""
RETRY_AFTER_MS: Final = 1_000


class HeldRun(NamedTuple):
    name: Hashable
    """Equal for readers that share the run's memory."""
    size: int


class HeldRuns:
    def __init__(self, now: Callable[[], float], stream_bytes_max: int) -> None:
        self.bytes = 0
        self._now, self._stream_bytes_max = now, stream_bytes_max
        self._readers: OrderedDict[asyncio.Timeout, tuple[HeldRun, float]] = OrderedDict()
        """Each with its run and the time of its last progress, oldest first."""
        self._shares = Counter[HeldRun]()

    @asynccontextmanager
    async def holding(self, run: HeldRun) -> AsyncIterator[Callable[[], None]]:
        """Count ``run`` during the block, which must call the yielded function whenever it makes progress.
        Cancels the block and raises ``Overloaded`` if others need the memory."""

        def note_progress() -> None:
            if self._readers.pop(reader, None):
                self._readers[reader] = run, self._now()

        try:
            async with asyncio.timeout(None) as reader:
                self._add(reader, run)
                try:
                    yield note_progress
                finally:
                    self._remove(reader)
        except TimeoutError:
            raise Overloaded("direct_stream_bytes_max", self._stream_bytes_max, RETRY_AFTER_MS) from None

    def _add(self, reader: asyncio.Timeout, run: HeldRun) -> None:
        self.bytes += 0 if run in self._shares else run.size
        self._shares[run] += 1
        bytes_max = FACTOR * self._stream_bytes_max
        while self._readers and self.bytes > bytes_max:
            oldest, (_run, moved_at) = next(iter(self._readers.items()))
            if moved_at > self._now() - STALLED_S and self.bytes <= 2 * bytes_max:
                break
            self._remove(oldest)
            oldest.reschedule(0)
        self._readers[reader] = run, self._now()

    def _remove(self, reader: asyncio.Timeout) -> None:
        if reader in self._readers:
            run, _moved_at = self._readers.pop(reader)
            self._shares[run] -= 1
            if not self._shares[run]:
                del self._shares[run]
                self.bytes -= run.size
