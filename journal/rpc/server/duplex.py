"""A bidirectional stream with pipelined requests, out-of-order responses and bounded memory.

Used by Submit and LeaseKeepAlive. Reader and writer are separate tasks, because a client
may stop reading while it keeps writing. While too many of a stream's requests are in flight
or too many responses are unread, the reader pauses, and HTTP/2 flow control applies
backpressure to the client.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from journal.errors import JournalError, Overloaded
from journal.rpc.server.edge import BidiStream, Edge

_LINGER_S = 0.5
"""Time allowed for a stream to flush its last responses when the node stops."""


class Duplex[Reply]:
    """Serves one bidirectional stream. ``take`` starts each request and later calls ``reply`` once for it."""

    def __init__(
        self,
        edge: Edge,
        context: BidiStream,
        take: Callable[[Any, Callable[[Reply, int], None]], None],
        pack: Callable[[list[Reply]], Message],
        *,
        message_weight_max: int,
    ) -> None:
        """``take(request, reply)`` must not raise; ``reply(item, weight)`` may be called at once or
        later, even after the stream has closed. ``pack`` builds one message from items whose total
        weight is at most ``message_weight_max``, or from a single heavier item."""
        self._edge = edge
        self._context = context
        self._take = take
        self._pack = pack
        self._message_weight_max = message_weight_max
        self._inflight = 0
        self._ready: deque[tuple[Reply, int]] = deque()
        self._weight = 0  # total weight of _ready
        self._ending = False  # no more requests will be read
        self._closed = False
        self._failure: asyncio.Future[JournalError] = edge.loop.create_future()
        self._wake_writer = asyncio.Event()
        self._wake_reader = asyncio.Event()

    async def run(self) -> None:
        """Serve the stream until the client closes it, or raise the error that ends it."""
        self._edge.opened_stream(self._context.caller)
        try:
            await self.run_uncounted()
        finally:
            self._edge.closed_stream(self._context.caller)

    async def run_uncounted(self) -> None:
        """Like ``run``, for a stream that has its own limit instead of ``submit_streams_max``."""
        try:
            await self._edge.accept(self._context)
            await self._run()
        finally:
            self._close()

    def _close(self) -> None:
        """Drop the unsent responses, and those that are still to come."""
        self._closed = True
        self._edge.unsent_offers -= self._weight
        self._ready.clear()
        self._weight = 0

    async def _run(self) -> None:
        edge = self._edge
        reader = edge.loop.create_task(self._read())
        writer = edge.loop.create_task(self._write())
        try:
            ends: set[asyncio.Future[Any]] = {writer, edge.closing, self._failure}
            await asyncio.wait({reader, *ends}, return_when=asyncio.FIRST_COMPLETED)
            if not any(end.done() for end in ends):
                reader.result()
                self._end()
                await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            if self._failure.done():  # at once: the writer may wait for ever for a client that does not read
                raise self._failure.result()
            if not writer.done():
                # The node has stopped, so every request in flight has its response. Flush them.
                reader.cancel()
                self._inflight = 0
                self._end()
                await asyncio.wait({writer}, timeout=_LINGER_S)
                raise edge.stopping()
            writer.result()
        finally:
            await _ended(reader, writer)

    def _end(self) -> None:
        self._ending = True
        self._wake_writer.set()

    async def _read(self) -> None:
        limits = self._edge.limits
        context, take, reply = self._context, self._take, self._reply
        while True:
            while (
                self._inflight + len(self._ready) >= limits.stream_requests_max
                or self._weight >= limits.stream_unsent_offers_max
            ):
                self._wake_reader.clear()
                await self._wake_reader.wait()
            request = await self._edge.read(context)
            if request is None:
                return
            self._inflight += 1
            take(request, reply)
            del request  # or an idle stream would keep its last batch

    def _reply(self, item: Reply, weight: int) -> None:
        if self._closed:
            return
        self._inflight -= 1
        self._ready.append((item, weight))
        self._weight += weight
        edge = self._edge
        edge.unsent_offers += weight
        limit = edge.limits.unsent_offers_max
        if edge.unsent_offers > limit and self._weight > limit // edge.streams:
            self._failure.set_result(Overloaded("unsent_offers_max", limit, 1_000))
            self._close()
        self._wake_writer.set()

    async def _write(self) -> None:
        while not self._closed:
            if self._ready:
                message = self._pack(self._next_items())
                self._wake_reader.set()
                await self._context.write(message)
            elif self._ending and self._inflight <= 0:
                return
            else:
                self._wake_writer.clear()
                await self._wake_writer.wait()

    def _next_items(self) -> list[Reply]:
        ready = self._ready
        items: list[Reply] = []
        total = 0
        while ready and (not items or total + ready[0][1] <= self._message_weight_max):
            item, weight = ready.popleft()
            items.append(item)
            total += weight
        self._weight -= total
        self._edge.unsent_offers -= total
        return items


async def _ended(*tasks: asyncio.Task[None]) -> None:
    """Cancel tasks, wait for them, and retrieve their exceptions so that asyncio does not log them."""
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    for task in tasks:
        if not task.cancelled():
            task.exception()
