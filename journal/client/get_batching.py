"""Batching of concurrent single-key gets.

Up to ``CALLS_INFLIGHT_MAX`` requests are in flight; gets that arrive meanwhile queue for the next one
(natural batching: a lone get never waits). A request is sent after every get in it has started, so each
result is as fresh as an unbatched one. There is no background task: the caller that finishes a request wakes
the first waiter, which sends the other waiters' keys along with its own.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import field

import trio

from journal.connection import LINEARIZABLE, LOCAL, Consistency, GetReply
from journal.errors import Unavailable
from journal.util.lazy import dataclass
from journal.versions import Record

CALLS_INFLIGHT_MAX = 4
"""Requests in flight per consistency level."""
CALL_KEYS_MAX = 128

GetMany = Callable[[Sequence[bytes], int | None, Consistency, float | None], Awaitable[GetReply]]


@dataclass(slots=True, eq=False)
class _QueuedGet:
    """A get that waits to be batched. Its task is woken for one of three reasons: it has its result
    (``is_answered``), it must send the next batch (``sends_batch``), or its batch failed (neither flag)."""

    key: bytes
    deadline: float
    woken: trio.Event = field(default_factory=trio.Event)
    record: Record | None = None
    is_answered: bool = False
    sends_batch: bool = False


@dataclass(slots=True)
class _GetQueue:
    """The gets of one consistency level that wait to be sent, and the number of requests in flight."""

    calls: int = 0
    waiting: deque[_QueuedGet] = field(default_factory=deque)

    def wake_next_sender(self) -> None:
        """After a request has finished, wake the first waiting get, if any, to send the next batch."""
        if self.waiting:
            first = self.waiting.popleft()
            first.sends_batch = True
            first.woken.set()
        else:
            self.calls -= 1


class GetBatcher:
    """Combines concurrent single-key gets into ``get_many`` calls."""

    def __init__(self, get_many: GetMany) -> None:
        self._get_many = get_many
        self._queues = {LINEARIZABLE: _GetQueue(), LOCAL: _GetQueue()}

    async def get(self, key: bytes, consistency: Consistency, timeout_s: float | None) -> Record | None:
        """Return the record of ``key``, or None. Raises the same errors as ``Reads.get_many``."""
        queue = self._queues.get(consistency)
        if queue is None:
            return await self._get_unbatched(key, consistency, timeout_s)
        deadline = math.inf if timeout_s is None else trio.current_time() + timeout_s
        request = _QueuedGet(key, deadline)
        if queue.calls < CALLS_INFLIGHT_MAX:
            queue.calls += 1
            await self._send_batch(queue, request, consistency)
        elif await self._wait(queue, request):
            await self._send_batch(queue, request, consistency)
        if not request.is_answered:  # the batch failed: retry alone, so that any error is about this key
            return await self._get_unbatched(key, consistency, _time_left(deadline))
        return request.record

    async def _wait(self, queue: _GetQueue, request: _QueuedGet) -> bool:
        """Queue a get until it is woken or times out; return whether it must send the next batch."""
        queue.waiting.append(request)
        try:
            with trio.move_on_at(request.deadline):
                await request.woken.wait()
        except trio.Cancelled:
            if request.sends_batch:  # woken and cancelled at the same time
                queue.wake_next_sender()
            raise
        finally:
            if not request.woken.is_set():
                with suppress(ValueError):  # already taken into another caller's batch
                    queue.waiting.remove(request)
        if not request.woken.is_set():
            raise Unavailable("no node answered in time: earlier reads used up the timeout")
        return request.sends_batch

    async def _send_batch(self, queue: _GetQueue, own: _QueuedGet, consistency: Consistency) -> None:
        """Send one request for ``own`` and the waiting gets, and store their results. A failure is raised
        only if ``own`` was alone in the batch; otherwise all are left without a result."""
        others = [queue.waiting.popleft() for _ in range(min(len(queue.waiting), CALL_KEYS_MAX - 1))]
        batch = [own, *others]
        try:
            keys = [request.key for request in batch]
            reply = await self._get_many(keys, None, consistency, _time_left(own.deadline))
            for request, record in zip(batch, reply.records, strict=True):
                request.record, request.is_answered = record, True
        except Exception:  # even TypeError: the key that is not bytes may be another caller's
            if not others:
                raise
        finally:
            for request in others:
                request.woken.set()
            queue.wake_next_sender()

    async def _get_unbatched(
        self, key: bytes, consistency: Consistency, timeout_s: float | None
    ) -> Record | None:
        return (await self._get_many([key], None, consistency, timeout_s)).records[0]


def _time_left(deadline: float) -> float | None:
    return None if deadline == math.inf else max(0.0, deadline - trio.current_time())
