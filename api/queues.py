"""This process's copy of the message queues: their settings and envelopes, never a body."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

import trio
from structlog.typing import FilteringBoundLogger

from cluster.codec import RecordInvalid
from cluster.messages import offers
from cluster.messages.backlog import Backlog
from cluster.messages.offers import Stored
from cluster.messages.records import DEDUPLICATION_S, ENVELOPES, QUEUES, SENT, Envelope, Queue, Sent
from journal.client import Journal, OfferRejected
from journal.client.replica import Replica
from journal.errors import JournalError
from journal.offers import Delete, Offer, prefix_range
from journal.versions import Record

INDEXED_AT_ONCE = 100
SWEEP_S = 30.0
SWEPT_AT_ONCE = 300


@dataclass(slots=True)
class Store:
    """A backlog, and those who wait for it in this process."""

    backlog: Backlog = field(default_factory=Backlog)
    receiving: trio.Lock = field(default_factory=trio.Lock)
    """Receivers take turns: else all that a message wakes would offer to take it."""
    news: trio.lowlevel.ParkingLot = field(default_factory=trio.lowlevel.ParkingLot)


class Queues:
    """Fed by ``run``. Between two awaits nothing changes it."""

    def __init__(self) -> None:
        self.by_name: dict[str, tuple[Queue, int]] = {}
        """Each with the revision of its record."""
        self.waiting = 0
        """Long polls."""
        self._stores: dict[str, Store] = {}
        self._replica: Replica | None = None
        self._loaded = trio.Event()

    def store(self, name: str) -> Store:
        if name not in self._stores:
            self._stores[name] = Store()
        return self._stores[name]

    async def reached(self, revision: int) -> None:
        """Return once the copy stands at ``revision`` or later. Raises ``JournalError``."""
        await self._loaded.wait()
        assert self._replica is not None
        await self._replica.wait_for(revision)

    def expiry(self, queue: Queue, now: float) -> Offer | None:
        """Return the offer that deletes some of the messages that are past their retention, if any are."""
        old = self.store(queue.store).backlog.sent_before(now - queue.message_retention_period)
        some = list(islice(old, SWEPT_AT_ONCE))
        return offers.remove(queue, some) if some else None

    async def run(self, journal: Journal, wall: Callable[[], float], log: FilteringBoundLogger) -> None:
        """Follow the journal, and delete what has expired or was purged, until cancelled."""
        async with journal.replica(QUEUES, ENVELOPES) as replica:
            replica.subscribe(partial(self._hear, log))
            for number, key in enumerate([key for key, _ in replica.scan()]):
                if number % INDEXED_AT_ONCE == 0:  # full queues take seconds, and other calls go on
                    await trio.lowlevel.checkpoint()
                self._hear(log, key, replica.get(key))
            self._replica = replica
            self._loaded.set()
            while True:
                await trio.sleep(SWEEP_S)
                try:
                    while offer := next(self._outlived(wall()), None):
                        await replica.wait_for(await journal.offer(offer))
                    await _forget_deduplication_ids(journal, wall())
                except OfferRejected:
                    continue  # another process is at it
                except (JournalError, RecordInvalid) as error:
                    log.info("api.queues_not_swept", reason=str(error))

    def _outlived(self, now: float) -> Iterator[Offer]:
        for queue, _ in self.by_name.values():
            if offer := self.expiry(queue, now):
                yield offer
        for name in self._stores.keys() - {queue.store for queue, _ in self.by_name.values()}:
            if left := list(islice(self._stores[name].backlog.messages.values(), SWEPT_AT_ONCE)):
                yield offers.discard(name, left)
            else:
                del self._stores[name]

    def _hear(self, log: FilteringBoundLogger, key: bytes, record: Record | None) -> None:
        try:
            if key.startswith(QUEUES):
                self._hear_queue(key.removeprefix(QUEUES).decode(), record)
                return
            name, message_id = key.removeprefix(ENVELOPES).decode().split("/", 1)
            store = self.store(name)
            store.backlog.drop(message_id)
            if record is not None:
                store.backlog.put(
                    Stored(message_id, Envelope.unpack(record.value), record.create, record.mod)
                )
            store.news.unpark_all()
        except ValueError as error:  # operators can write anything to the journal
            log.warning("api.queue_record_ignored", key=repr(key), reason=str(error))

    def _hear_queue(self, name: str, record: Record | None) -> None:
        if name in self.by_name:
            self.store(self.by_name[name][0].store).news.unpark_all()
        if record is None:
            self.by_name.pop(name, None)
        else:
            self.by_name[name] = Queue.unpack(record.value), record.mod


async def _forget_deduplication_ids(journal: Journal, now: float) -> None:
    start: bytes | None = SENT
    while start is not None:
        page = await journal.scan_page(start, prefix_range(SENT)[1], limit_keys=SWEPT_AT_ONCE)
        old = [
            (key, at.mod) for key, at in page.items if Sent.unpack(at.value).sent_at < now - DEDUPLICATION_S
        ]
        if old:
            deletes = tuple(Delete(key) for key, _ in old)
            await journal.offer(Offer(deletes, expect=tuple(old), label="forget deduplication ids"))
        start = page.next_key
