"""This process's copy of the message queues: their settings and envelopes, never a body."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import field, replace
from functools import partial
from itertools import islice

import trio
from structlog.typing import FilteringBoundLogger

from cluster.messages import offers, records
from cluster.messages.backlog import Backlog
from cluster.messages.offers import Stored
from cluster.messages.records import Envelope, Message, Queue, Upload
from journal.client import Journal
from journal.client.replica import Replica
from journal.model.clocks import FUTURE_MIN_S
from journal.offers import Offer
from journal.util.lazy import dataclass
from journal.versions import Record
from synod.api.auth.policy.teams import NO_TEAMS, Teams
from synod.api.core.quotas import SHARE_RULE, Tally, Usage

INDEXED_AT_ONCE = 100
SWEPT_AT_ONCE = 200
"""A message in parts takes five of an offer's operations."""
QUEUE_MAX = Usage(records.QUEUE_MESSAGES_MAX, records.QUEUE_BYTES_MAX)
TOTAL_MAX = Usage(records.TOTAL_MESSAGES_MAX, records.TOTAL_BYTES_MAX)
LEAST = Usage(1, 1)
"""The smallest message."""


@dataclass(slots=True)
class Store:
    """A backlog, and those who wait for it in this process."""

    backlog: Backlog = field(default_factory=Backlog)
    queue: str = ""
    """The queue that it belongs to, or did before a purge or a deletion."""
    receiving: trio.Lock = field(default_factory=trio.Lock)
    """Receivers take turns: else all that a message wakes would offer to take it."""
    news: trio.lowlevel.ParkingLot = field(default_factory=trio.lowlevel.ParkingLot)


class Queues:
    """Fed by ``run``. Between two awaits nothing changes it."""

    def __init__(self, teams: Teams = NO_TEAMS) -> None:
        self._teams = teams
        self.by_name: dict[str, tuple[Queue, int]] = {}
        """Each with the revision of its record."""
        self._stores: dict[str, Store] = {}
        self._uploads: dict[str, Upload] = {}
        self._unreadable: set[str] = set()
        """Queues whose record does not decode."""
        self._replica: Replica | None = None
        self._loaded = trio.Event()

    @property
    def state(self) -> Queues:
        """Itself, for ``cluster.update.change``."""
        return self

    def store(self, name: str) -> Store:
        if name not in self._stores:
            self._stores[name] = Store()
        return self._stores[name]

    async def reached(self, revision: int) -> None:
        """Return once the copy stands at ``revision`` or later. Raises ``JournalError``."""
        await self._loaded.wait()
        assert self._replica is not None
        await self._replica.wait_for(revision)

    def refusal(self, queue: Queue, messages: Sequence[Message]) -> str:
        """Return why a queue or its team has no room for messages; an empty string if they have.

        Sends that are under way are not counted yet. The limits of a queue and of all queues are exact.
        """
        if why := self.upload_refusal(queue, messages):
            return why
        team, more = self._teams.owner(queue.name), Usage(len(messages), sum(it.size for it in messages))
        if not team or self._held().admits(team, more, TOTAL_MAX):
            return ""
        limit = f"{TOTAL_MAX.count} messages and {TOTAL_MAX.bytes >> 20} MiB"
        return f"team {team} has used its share of the limit for all queues ({limit}): {SHARE_RULE}"

    def upload_refusal(self, queue: Queue, messages: Sequence[Message]) -> str:
        """Return why it is useless to upload large messages: the journal would reject only their send."""
        if not any(offers.too_large(messages)):
            return ""
        backlog, more = self.store(queue.store).backlog, Usage(len(messages), sum(it.size for it in messages))
        for subject, held, limit in (
            ("it holds", Usage(len(backlog.messages), backlog.size), QUEUE_MAX),
            ("all queues together hold", self._held().total, TOTAL_MAX),
        ):
            if not (held + more).within(limit):
                return f"{subject} at most {limit.count} messages and {limit.bytes >> 20} MiB"
        return ""

    def abandoned(self, now: float) -> Iterator[tuple[str, Offer]]:
        """Yield each upload that was never sent, or whose message is gone, with its deletion."""
        for name, upload in self._uploads.items():
            stored = self.store(upload.store).backlog.messages.get(upload.message)
            if (stored is None or stored.envelope.upload != name) and upload.is_overdue(now):
                yield name, offers.abandon(name, upload, stored.revision if stored else 0)

    def _held(self) -> Tally:
        counts: defaultdict[str, int] = defaultdict(int)  # plain numbers: every send adds up all queues
        sizes: defaultdict[str, int] = defaultdict(int)
        for store in self._stores.values():
            if store.backlog.messages:
                team = self._teams.owner(store.queue) if store.queue else ""
                counts[team] += len(store.backlog.messages)
                sizes[team] += store.backlog.size
        return Tally((team, Usage(count, sizes[team])) for team, count in counts.items())

    def share_marks(self) -> Iterator[tuple[str, Offer]]:
        """Yield each queue whose ``is_over_share`` is out of date, with the offer that corrects it."""
        held = self._held()
        if self._teams is NO_TEAMS and not (held.total + LEAST).within(TOTAL_MAX - held.total - LEAST):
            return  # some team may be over its share, and only a process that knows the teams can tell
        for queue, revision in self.by_name.values():
            is_over = not held.admits(self._teams.owner(queue.name), LEAST, TOTAL_MAX)
            if is_over != queue.is_over_share:
                yield queue.name, offers.put_queue(replace(queue, is_over_share=is_over), queue, revision)

    def expiry(self, queue: Queue, now: float) -> Offer | None:
        """Return the offer that deletes some of the messages that are past their retention, if any are."""
        old = self.store(queue.store).backlog.sent_before(now - queue.message_retention_period)
        some = list(islice(old, SWEPT_AT_ONCE))
        return offers.remove(queue, some) if some else None

    def repair(self, queue: Queue, now: float) -> Offer | None:
        """Return the offer that makes messages visible which a wrong clock put in the future, if any are."""
        backlog, limit = self.store(queue.store).backlog, now + FUTURE_MIN_S
        future = list(islice(backlog.sent_after(limit), SWEPT_AT_ONCE))
        future = future or list(
            islice(backlog.hidden_beyond(limit + records.VISIBILITY_S_MAX), SWEPT_AT_ONCE)
        )
        reset = [
            stored._replace(
                envelope=replace(stored.envelope, sent_at=min(stored.envelope.sent_at, now), visible_at=now)
            )
            for stored in future
        ]
        label = f"queue {queue.name}: reset {len(reset)} from the future"
        return offers.hide(queue, reset)._replace(label=label) if reset else None

    async def run(self, journal: Journal, log: FilteringBoundLogger) -> None:
        """Follow the journal until cancelled. ``synod.api.sqs.upkeep`` does the expiry."""
        async with journal.replica(records.QUEUES, records.ENVELOPES, records.UPLOADS) as replica:
            replica.subscribe(partial(self._hear, log))
            for number, key in enumerate([key for key, _ in replica.scan()]):
                if number % INDEXED_AT_ONCE == 0:  # full queues take seconds, and other calls go on
                    await trio.lowlevel.checkpoint()
                self._hear(log, key, replica.get(key))
            self._replica = replica
            self._loaded.set()
            await trio.sleep_forever()

    def discards(self) -> Iterator[tuple[str, Offer]]:
        """Yield each store that a purge or a deletion left behind, with the offer that empties some of it."""
        if self._unreadable:  # any store may be theirs
            return
        for name in self._stores.keys() - {queue.store for queue, _ in self.by_name.values()}:
            if left := list(islice(self._stores[name].backlog.messages.values(), SWEPT_AT_ONCE)):
                yield name, offers.discard(name, left)
            else:
                del self._stores[name]

    def _hear(self, log: FilteringBoundLogger, key: bytes, record: Record | None) -> None:
        try:
            if key.startswith(records.QUEUES):
                self._hear_queue(key.removeprefix(records.QUEUES).decode(), record)
                return
            if key.startswith(records.UPLOADS):
                self._uploads.pop(name := key.removeprefix(records.UPLOADS).decode(), None)
                if record is not None:
                    self._uploads[name] = Upload.unpack(record.value)
                return
            name, message_id = key.removeprefix(records.ENVELOPES).decode().split("/", 1)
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
            self._unreadable.add(name)
            queue = Queue.unpack(record.value)
            self.by_name[name] = queue, record.mod
            self.store(queue.store).queue = name
        self._unreadable.discard(name)
