"""Carries messages between an agent's executors and their frameworks, through the journal."""

import time
from collections.abc import Callable
from contextlib import suppress

from cluster import keys
from cluster.codec import RecordInvalid
from cluster.kinds import Kind
from cluster.records.frameworks import ExecutorEvent, FrameworkMessage, Launch
from journal.client import Journal, OfferRejected, at_least
from journal.offers import Delete, Offer, Put
from journal.types import Revision
from journal.versions import Record

TAKEN_AT_ONCE_MAX = 64


class Mail:
    """Of one agent. Each method that waits raises ``JournalError``."""

    def __init__(self, journal: Journal, cluster: str, instance: str) -> None:
        self._journal = journal
        self._where = (cluster, instance)
        self._outbox: dict[str, dict[bytes, bytes]] = {}
        self._inbox: dict[str, dict[bytes, bytes]] = {}
        """Both by task."""
        self._number = 0

    async def follow(self, changed: Callable[[str], None]) -> None:
        """Tail both boxes. ``changed`` gets the task of each change."""

        def hear(key: bytes, record: Record | None) -> None:
            if (parsed := keys.parse(key)) is None:
                return
            is_incoming = parsed.kind is Kind.FRAMEWORK_MESSAGE
            box = self._inbox if is_incoming else self._outbox
            if record is None:
                _discard(box, parsed.task, key)
            else:
                box.setdefault(parsed.task, {})[key] = record.value if is_incoming else b""
            changed(parsed.task)

        prefixes = (kind.key(*self._where) for kind in (Kind.EXECUTOR_EVENT, Kind.FRAMEWORK_MESSAGE))
        async with self._journal.replica(*prefixes) as replica:
            before = [*self._outbox]
            self._outbox, self._inbox = {}, {}
            replica.subscribe(hear)
            for key, record in replica.scan():
                hear(key, record)
            for task in before:
                changed(task)
            while True:
                await replica.changed(replica.revision)

    async def launch(self, task: str, revision: Revision) -> tuple[Launch, Revision] | None:
        """Return how a task was launched, and where that stands; None if it is gone, or invalid."""
        record = await self._journal.get(Kind.LAUNCH.key(*self._where, task), consistency=at_least(revision))
        with suppress(RecordInvalid):
            return record and (Launch.unpack(record.value), record.mod)
        return None

    def unacknowledged(self, task: str) -> int:
        return len(self._outbox.get(task, ()))

    def next_number(self) -> int:
        """Return the number of a message: the time, so that it also grows from one agent to the next."""
        self._number = max(self._number + 1, time.time_ns() // 1000)
        return self._number

    async def send(self, task: str, launch_revision: int, number: int, event: ExecutorEvent) -> None:
        """Write an event, unless it is there already, or the framework is done with the task."""
        if not launch_revision:
            return
        key = Kind.EXECUTOR_EVENT.key(*self._where, task, f"{number:020}")
        expect = ((key, 0), (Kind.LAUNCH.key(*self._where, task), launch_revision))
        offer = Offer((Put(key, event.pack()),), expect=expect, label=f"executor event of {task}")
        try:
            await self._journal.offer(offer)
        except OfferRejected as rejected:
            if not rejected.receipt.where.startswith("expect"):
                raise

    def has_messages(self, task: str) -> bool:
        return task in self._inbox

    async def take_messages(self, task: str) -> list[str]:
        """Delete the oldest messages for an executor, and return their data."""
        taken = sorted(self._inbox.get(task, {}).items())[:TAKEN_AT_ONCE_MAX]
        if taken:
            deletions = tuple(Delete(key) for key, _ in taken)
            await self._journal.offer(Offer(deletions, label=f"take messages for {task}"))
        messages = []
        for key, value in taken:
            _discard(self._inbox, task, key)
            with suppress(RecordInvalid):
                messages.append(FrameworkMessage.unpack(value).data)
        return messages


def _discard(box: dict[str, dict[bytes, bytes]], task: str, key: bytes) -> None:
    box.get(task, {}).pop(key, None)
    if not box.get(task):
        box.pop(task, None)
