"""Batching of concurrent gets, those of transactions included.

Gets with the same revision, consistency and timeout share requests. Up to ``CALLS_INFLIGHT_MAX`` are in
flight; gets that arrive meanwhile queue for the next one (natural batching: a lone get never waits). A
request is sent after every get in it has started, so each result is as fresh as an unbatched one.

A queued get needs neither a task nor a timer: the requests ahead of it time out before it does.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

import trio

from journal.connection import Consistency, GetReply

CALLS_INFLIGHT_MAX = 4
"""Requests in flight for one kind of get."""
CALL_KEYS_MAX = 128
"""Keys in a shared request. A get with more has a request of its own."""

GetMany = Callable[[Sequence[bytes], int | None, Consistency, float | None], Awaitable[GetReply]]
Terms = tuple[int | None, Consistency, float | None]
"""What the gets of one request have in common: revision, consistency and timeout."""
Result = GetReply | Exception | None
"""None: the shared request failed, and the caller must repeat its get with ``GetBatcher.alone``."""


class QueuedGet:
    """A get that waits for a shared request."""

    __slots__ = ("deadline", "done", "keys", "request", "terms")

    def __init__(self, keys: Sequence[bytes], terms: Terms, done: Callable[[Result], object]) -> None:
        self.keys = keys
        self.terms = terms
        self.done: Callable[[Result], object] | None = done  # None: answered or cancelled
        self.deadline = math.inf
        self.request: _Request | None = None

    def answer(self, result: Result) -> None:
        done, self.done, self.request = self.done, None, None
        if done is not None:
            done(result)

    def cancel(self) -> None:
        """Drop the get. Its request is cancelled if no other get waits for it."""
        request, self.done, self.request = self.request, None, None
        if request is not None:
            request.waiting -= 1
            if not request.waiting:
                request.scope.cancel()


class _Request:
    __slots__ = ("scope", "waiting")

    def __init__(self, waiting: int) -> None:
        self.scope = trio.CancelScope()
        self.waiting = waiting


class _Queue:
    """The unsent gets of one kind, and the number of requests in flight or about to be."""

    __slots__ = ("calls", "gets", "has_sender")

    def __init__(self) -> None:
        self.gets: deque[QueuedGet] = deque()
        self.calls = 0
        self.has_sender = False  # a task has been started, and has yet to take its gets

    def take(self) -> list[QueuedGet]:
        """Remove and return the gets of the next request."""
        batch: list[QueuedGet] = []
        keys, gets = 0, self.gets
        while gets and (not batch or keys + len(gets[0].keys) <= CALL_KEYS_MAX):
            get = gets.popleft()
            if get.done is not None:
                batch.append(get)
                keys += len(get.keys)
        return batch


class GetBatcher:
    """Combines concurrent gets into ``get_many`` calls, which run in ``nursery``."""

    def __init__(self, get_many: GetMany, nursery: trio.Nursery) -> None:
        self._get_many = get_many
        self._nursery = nursery
        self._now = trio.lowlevel.current_clock().current_time
        self._queues: dict[Terms, _Queue] = {}
        self._was_shared = False  # the last request was: more gets are then likely in this round, too

    async def get(
        self, keys: Sequence[bytes], at: int | None, consistency: Consistency, timeout_s: float | None
    ) -> GetReply:
        """Return the records of ``keys``. Raises the same errors as ``Reads.get_many``."""
        terms = at, consistency, timeout_s
        if terms not in self._queues and not self._was_shared:  # a lone get saves the switches between tasks
            queue = self._queues[terms] = _Queue()
            queue.calls += 1
            try:
                return await self._get_many(keys, *terms)
            finally:
                self._end_call(terms, queue)
        answered, results = trio.Event(), list[Result]()

        def done(result: Result) -> None:
            results.append(result)
            answered.set()

        get = QueuedGet(keys, terms, done)
        self.add(get)
        try:
            await answered.wait()
        finally:
            get.cancel()
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0] or await self.alone(get)

    def add(self, get: QueuedGet) -> None:
        """Queue a get for the scheduler's next round."""
        terms = get.terms
        if terms[2] is not None:
            get.deadline = self._now() + terms[2]
        queue = self._queues.get(terms) or self._queues.setdefault(terms, _Queue())
        queue.gets.append(get)
        self._start_sender(terms, queue)

    async def alone(self, get: QueuedGet) -> GetReply:
        """Repeat a get in a request of its own, so that any error is about its keys."""
        return await self._get_many(get.keys, *get.terms[:2], self._time_left(get))

    def _start_sender(self, terms: Terms, queue: _Queue) -> None:
        if not queue.gets or queue.has_sender or queue.calls >= CALLS_INFLIGHT_MAX:
            return
        if self._nursery.cancel_scope.cancel_called:  # the client is closed
            while queue.gets:
                queue.gets.popleft().answer(None)
            return
        queue.calls += 1
        queue.has_sender = True
        self._nursery.start_soon(self._send, terms, queue)

    def _end_call(self, terms: Terms, queue: _Queue) -> None:
        queue.calls -= 1
        self._start_sender(terms, queue)
        if not queue.calls:
            del self._queues[terms]

    async def _send(self, terms: Terms, queue: _Queue) -> None:
        """Send one request for the queue's first gets, and answer them."""
        queue.has_sender = False
        batch = queue.take()
        self._start_sender(terms, queue)
        request, self._was_shared = _Request(len(batch)), len(batch) > 1 or queue.calls > 1
        for get in batch:
            get.request = request
        try:
            if batch:
                with request.scope:
                    keys = list({key: None for get in batch for key in get.keys})
                    reply = await self._get_many(keys, *terms[:2], self._time_left(batch[0]))
                    records = dict(zip(keys, reply.records, strict=True))
                    for get in batch:
                        get.answer(GetReply(reply.revision, [records[key] for key in get.keys]))
        except Exception as error:  # even TypeError: the key that is not bytes may be another caller's
            for get in batch:
                if len(batch) == 1 or get.deadline <= self._now():
                    get.answer(error)
        finally:
            for get in batch:
                get.answer(None)
            self._end_call(terms, queue)

    def _time_left(self, get: QueuedGet) -> float | None:
        return None if get.deadline == math.inf else max(0.0, get.deadline - self._now())
