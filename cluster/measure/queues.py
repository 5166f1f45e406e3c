"""The source of ``AWS/SQS``. Messages are counted from a copy of the journal, so counting writes nothing.

The API has a copy of all queues. Any other process follows a queue from when it first reads its metrics.
"""

from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import field
from functools import partial
from typing import Protocol

import trio

from cluster.codec import RecordInvalid
from cluster.keys import NameInvalid
from cluster.measure.depths import AGE, NAMES, VISIBLE, Depth, Depths
from cluster.measure.model import Series
from cluster.measure.namespaces import SQS
from cluster.messages.backlog import Backlog
from cluster.messages.offers import Stored
from cluster.messages.records import QUEUES, Envelope, Queue, envelope_key, queue_key
from cluster.records.metrics import Metric
from cluster.update import Table
from journal.client import Journal
from journal.client.replica import Replica
from journal.errors import JournalError
from journal.util.lazy import dataclass
from journal.versions import Record

READ_TIMEOUT_S = 10.0
UNREAD_S = 600.0
"""A queue whose metrics nobody has read for this long is no longer followed."""
INDEXED_AT_ONCE = 100

_QUEUES = Table(Queue, queue_key, QUEUES)


def metric_of(queue: str, name: str = VISIBLE) -> Metric:
    return Metric(namespace=SQS, name=name, dimensions={"QueueName": queue})


class Backlogs(Protocol):
    async def backlog(self, queue: str) -> Backlog | None:
        """Return a queue's messages as of now; None: there is no such queue. Raises ``JournalError``."""


class QueueMetrics:
    namespaces = (SQS,)

    def __init__(self, journal: Journal, backlogs: Backlogs, wall: Callable[[], float]) -> None:
        self._journal, self._backlogs, self._wall = journal, backlogs, wall
        self.depths: dict[str, Depths] = {}

    def note(self, queue: str, backlog: Backlog, now: float) -> Depths:
        if queue not in self.depths:
            self.depths[queue] = Depths()
        self.depths[queue].note(Depth.of(backlog, now), now)
        return self.depths[queue]

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series:
        if metric.name not in NAMES or metric.dimensions.keys() != {"QueueName"}:
            return Series()
        queue, asked_at = metric.dimensions["QueueName"], self._wall()
        try:
            with trio.fail_after(READ_TIMEOUT_S):
                backlog = await self._backlogs.backlog(queue)
        except JournalError, trio.TooSlowError:
            return Series(complete=False)
        if backlog is None:
            self.depths.pop(queue, None)
            return Series()
        depths = self.note(queue, backlog, self._wall())
        points = depths.points(metric.name, start, end, period_s, asked_at)
        return Series(points, unit="Seconds" if metric.name == AGE else "Count")

    async def listed(self) -> list[Metric]:
        return [metric_of(queue, name) for queue in await _QUEUES.list(self._journal) for name in NAMES]


@dataclass(slots=True)
class _Copy:
    store: str
    replica: Replica
    stack: AsyncExitStack
    unindexed: list[bytes]
    """A full queue takes seconds. If a read is cancelled meanwhile, the next one goes on from there."""
    read_at: float = 0.0
    backlog: Backlog = field(default_factory=Backlog)


class Followed:
    """Copies of the queues that were asked for."""

    def __init__(
        self, journal: Journal, wall: Callable[[], float], on_message: Callable[[str], object]
    ) -> None:
        """``on_message``: called with a queue's name when a message was sent to it. It must not block."""
        self._journal, self._wall, self._on_message = journal, wall, on_message
        self.metrics = QueueMetrics(journal, self, wall)
        self._copies: dict[str, _Copy] = {}
        self._lock = trio.Lock()

    async def backlog(self, queue: str) -> Backlog | None:
        try:
            key = queue_key(queue)
        except NameInvalid:
            return None
        reply = await self._journal.get_many([key])
        settings = _QUEUES.decode(key, reply.records[0].value if reply.records[0] else None)
        async with self._lock:
            now = trio.current_time()
            for name, copy in list(self._copies.items()):
                is_purged = name == queue and (settings is None or settings.store != copy.store)
                if is_purged or (name != queue and now - copy.read_at > UNREAD_S):
                    await self._drop(name)
            if settings is None:
                return None
            copy = self._copies.get(queue) or await self._follow(queue, settings.store)
            copy.read_at = now
            try:
                while copy.unindexed:
                    if len(copy.unindexed) % INDEXED_AT_ONCE == 0:
                        await trio.lowlevel.checkpoint()
                    waiting = copy.unindexed.pop()
                    _index(copy.backlog, waiting, copy.replica.get(waiting))
                await copy.replica.wait_for(reply.revision)
            except JournalError:
                await self._drop(queue)
                raise
            return copy.backlog

    async def aclose(self) -> None:
        for name in list(self._copies):
            await self._drop(name)

    async def _drop(self, queue: str) -> None:
        self.metrics.depths.pop(queue, None)
        await self._copies.pop(queue).stack.aclose()

    async def _follow(self, queue: str, store: str) -> _Copy:
        stack = AsyncExitStack()
        replica = await stack.enter_async_context(self._journal.replica(envelope_key(store, "")))
        copy = self._copies[queue] = _Copy(store, replica, stack, [key for key, _ in replica.scan()])
        replica.subscribe(partial(self._hear, queue, copy))
        return copy

    def _hear(self, queue: str, copy: _Copy, key: bytes, record: Record | None) -> None:
        _index(copy.backlog, key, record)
        if not copy.unindexed and self._copies.get(queue) is copy:
            self.metrics.note(queue, copy.backlog, self._wall())
        if record is not None and record.version == 1:
            self._on_message(queue)


def _index(backlog: Backlog, key: bytes, record: Record | None) -> None:
    message_id = key.rpartition(b"/")[2].decode(errors="replace")
    backlog.drop(message_id)
    try:
        if record is not None:
            backlog.put(Stored(message_id, Envelope.unpack(record.value), record.create, record.mod))
    except RecordInvalid:
        pass  # nobody can receive it, and the API logs it
