"""The subscriptions that this process serves. Each has a lease, so it ends when the process does."""

import math
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress

import trio

from cluster.feed import SharedFeed
from cluster.offers import frameworks
from cluster.records.frameworks import Notice
from cluster.update import change
from journal.commits import Commit
from journal.errors import JournalError
from journal.http.recordio import frame
from journal.offers import Offer
from synod.api.aws.errors import ApiError
from synod.api.core.calls import Api
from synod.api.mesos.outbox import Outbox, Outboxes
from synod.api.mesos.wire import Json, dumps, event

HEARTBEAT_S = 5.0
"""Some clients give up after 10 silent seconds."""
LEASE_S = 10.0
BEGIN_S = 20.0
"""How long a stream waits for its first reader."""
STREAMS_MAX = 500
NOTICE_BYTES_MAX = 256 * 1024
NOTICES_MAX = 1_000
"""Of one framework, on their way to another process."""
RETRY_S = 1.0

_HEARTBEAT = frame(event("HEARTBEAT"))


class Stream(AsyncIterator[bytes]):
    """The events of one subscription, one record in each piece."""

    def __init__(self, api: Api, outbox: Outbox, first: Json) -> None:
        self.outbox = outbox
        self.changed, self.begun = trio.Event(), trio.Event()
        self.scope = trio.CancelScope()
        """Cancelled when the connection closes."""
        self._api = api
        self._pieces = deque([frame(first), _HEARTBEAT])
        self._after_pieces: list[Offer] = []
        self._chores, self._due = trio.open_memory_channel[list[Offer]](1)

    async def __anext__(self) -> bytes:
        self.begun.set()
        quiet_until = trio.current_time() + HEARTBEAT_S
        while not self._pieces:
            if self.outbox.is_over:
                raise StopAsyncIteration
            with trio.move_on_at(quiet_until) as waiting:
                await self._next_burst()
            if waiting.cancelled_caught:
                self._pieces.append(_HEARTBEAT)
        return self._pieces.popleft()

    async def _next_burst(self) -> None:
        if self._after_pieces:
            await self._chores.send(self._after_pieces)
            self._after_pieces = []
        with trio.move_on_after(max(0.0, self.outbox.wake_at - self._api.wall())):
            await self.changed.wait()
        self.changed = trio.Event()
        events, self._after_pieces = self.outbox.take(self._api.live.state, self._api.wall())
        if events:  # some clients see an event only when the next one begins
            self._pieces += *map(frame, events), _HEARTBEAT

    async def do_chores(self) -> None:
        async for offers in self._due:
            while True:
                with suppress(JournalError):
                    await self._api.journal.offer_many(offers)
                    break
                await trio.sleep(RETRY_S)

    async def aclose(self) -> None:
        self.begun.set()
        self.scope.cancel()


class Streams:
    def __init__(
        self, api: Api, feed: SharedFeed, cluster: str, stop: trio.Event, nursery: trio.Nursery
    ) -> None:
        self._api, self._cluster, self._stop, self._nursery = api, cluster, stop, nursery
        self._outboxes = Outboxes(cluster)
        self._open: dict[Outbox, Stream] = {}
        self.count = 0
        feed.listen(self._touched)

    def _touched(self, commit: Commit | None) -> None:
        for outbox in self._outboxes.touched(self._api.live.state, commit):
            self._open[outbox].changed.set()

    async def open(
        self, framework: str, stream_id: str, first: Json, subscribe: Callable[[int], Awaitable[None]]
    ) -> Stream:
        """Return a stream, once ``subscribe`` has committed its subscription under the given lease."""
        if self.count >= STREAMS_MAX:
            raise ApiError(
                "Unavailable", f"This process serves at most {STREAMS_MAX} frameworks.", status=503
            )
        stream = await self._nursery.start(self._serve, framework, stream_id, first, subscribe)
        assert isinstance(stream, Stream)
        return stream

    async def _serve(
        self,
        framework: str,
        stream_id: str,
        first: Json,
        subscribe: Callable[[int], Awaitable[None]],
        task_status: trio.TaskStatus[Stream],
    ) -> None:
        api = self._api
        self.count += 1
        try:
            async with api.journal.lease(LEASE_S, cancel_on_loss=False) as lease:
                await subscribe(lease.id)
                outbox = self._outboxes.open(api.live.state, framework, stream_id)
                stream = self._open[outbox] = Stream(api, outbox, first)
                for other in (it for it in self._open.values() if it.outbox.framework == framework):
                    other.changed.set()
                try:
                    task_status.started(stream)
                    with stream.scope:
                        stream.scope.deadline = trio.current_time() + BEGIN_S
                        await stream.begun.wait()
                        stream.scope.deadline = math.inf
                        await stream.do_chores()
                finally:
                    outbox.is_over = True
                    self._outboxes.close(outbox)
                    del self._open[outbox]
                if not self._stop.is_set():  # otherwise it is not the framework's doing
                    await self._note_disconnected(framework, stream_id)
        finally:
            self.count -= 1

    async def _note_disconnected(self, framework: str, stream_id: str) -> None:
        api, where = self._api, (self._cluster, framework, stream_id)
        api.log.info("mesos.disconnected", framework=framework)
        with suppress(JournalError, ApiError):  # the lease ends all the same
            await change(
                api.journal, api.live, lambda state: (frameworks.disconnect(state, *where, api.wall()), None)
            )

    async def reply(self, framework: str, events: Sequence[Json]) -> None:
        """Have events sent once, also where another process serves the stream. Raises ``JournalError``."""
        state, outbox = self._api.live.state, self._outboxes.get(framework)
        at = frameworks.subscription_of(state, self._cluster, framework)
        if at is None or not events:
            return
        if outbox and outbox.stream == at.record.stream:
            outbox.reply(events)
            self._open[outbox].changed.set()
            return
        batches: list[list[str]] = []
        size = NOTICE_BYTES_MAX
        for text in map(dumps, events):
            if (size := size + len(text)) > NOTICE_BYTES_MAX:
                batches.append([])
                size = len(text)
            batches[-1].append(text)
        if len(frameworks.notices(state, self._cluster, framework)) + len(batches) > NOTICES_MAX:
            raise ApiError("Unavailable", "The framework does not read its stream.", status=503)
        numbers = (frameworks.number(state, self._api.rng, index) for index in range(len(batches)))
        notices = zip(numbers, (Notice(events=tuple(batch)) for batch in batches), strict=True)
        await self._api.journal.offer_many(
            [frameworks.notify(self._cluster, framework, at.record, *it) for it in notices]
        )
