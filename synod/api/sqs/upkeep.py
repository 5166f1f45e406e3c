"""Deletes expired and purged messages and old deduplication ids, and marks queues over their share."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

from cluster.controller import Context, Key, Result
from cluster.controller.runtime import Reading
from cluster.controller.scan import Page, Scan
from cluster.messages.records import SENT, Sent
from cluster.records.events import readable
from journal.client import Journal
from journal.offers import Delete, Offer
from synod.api.core.queues import Queues

SWEEP_S = 30.0
QUEUES_AT_ONCE = 16


class Upkeep(Reading):
    """One key; each queue is a part. It decides from ``Queues``, the copy that calls are answered from."""

    name = "messages"
    resync_s = SWEEP_S

    def __init__(self, queues: Queues) -> None:
        self._queues = queues

    def keys(self, context: Context) -> Iterable[Key]:
        return [("queues",)]

    async def read(self, journal: Journal, context: Context, key: Key) -> None:
        await self._queues.reached(await journal.revision())

    def reconcile(self, context: Context, key: Key) -> Result:
        due = (it for it in self._due(context.now) if it[0] not in context.held)
        return Result(parts=dict(islice(due, QUEUES_AT_ONCE)))

    def _due(self, now: float) -> Iterator[tuple[str, Offer | Exception]]:
        queues = self._queues
        for name, (queue, _) in queues.by_name.items():
            try:
                if offer := queues.expiry(queue, now) or queues.repair(queue, now):
                    yield name, offer
            except Exception as error:
                yield name, error
        yield from ((f"{store}/purged", offer) for store, offer in queues.discards())
        yield from ((f"{name}/upload", offer) for name, offer in queues.abandoned(now))
        yield from ((f"{name}/share", offer) for name, offer in queues.share_marks())


class Deduplication(Scan):
    name = "deduplication"

    def __init__(self) -> None:
        super().__init__(SENT, SWEEP_S)

    def expire(self, page: Page, now: float) -> Mapping[bytes, Offer]:
        old = [
            (key, at.mod) for key, at in page if (sent := readable(Sent, at.value)) and sent.has_expired(now)
        ]
        deletes = tuple(Delete(key) for key, _ in old)
        return {old[0][0]: Offer(deletes, expect=tuple(old), label="forget deduplication ids")} if old else {}
