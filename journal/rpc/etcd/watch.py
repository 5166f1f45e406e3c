"""etcd's Watch service. Like a tail, a watch is only a position, so nothing queues up for a slow reader.

One task serves all watches of a stream, so ``created`` precedes a watch's events, and progress never
overtakes them. Reading events gets a bounded share of the event loop's time; lagging watches have a separate
share (``server.shares``), and waiting for it does not delay the stream's other watches.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from journal.commits import Commit
from journal.errors import RevisionCompacted
from journal.node.fold.watches import Watch
from journal.rpc.call import CallFailed
from journal.rpc.etcd.backend import LARGE_BYTES, Backend
from journal.rpc.etcd.errors import Error
from journal.rpc.etcd.events import WatchSpec, responses
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.server.edge import BidiStream
from journal.rpc.server.shares import Share
from journal.space import Space
from journal.types import Revision
from journal.util.lazy import dataclass

WATCHES_MAX: Final = 10_000
"""Limit on etcd watches per node. They are counted apart from tails, so that they cannot crowd those out."""
TICK_S: Final = 1.0
PROGRESS_TICKS: Final = 5
"""Interval between the progress notifications of an idle watch."""
LEADERLESS_TICKS_MAX: Final = 3
"""Ticks without a leader after which a stream that requires one ends. An election takes less."""
CHUNK_BYTES: Final = 256 * 1024
"""Bytes of the log read for one watch before the next watch is served."""
PREVIOUS_READS_MAX: Final = 32
"""Limit on the previous values (``prev_kv``) that are read to estimate the size of a watch's next events."""
STEP_S: Final = 0.02
"""How long to build watch events before yielding. A time, not a count: each may need a disk read."""
NO_WATCH: Final = -1


@dataclass(slots=True)
class _Watcher:
    spec: WatchSpec
    watch: Watch
    notifies: bool
    is_idle: bool = True
    """True if the watch has had no events since the last round of progress notifications."""


class _Events(NamedTuple):
    """Watch events in progress: a ``response`` ready to send, if any, and the ``rest`` (None when done)."""

    response: pb.WatchResponse | None
    rest: Iterator[pb.WatchResponse | None] | None


def _step(rest: Iterator[pb.WatchResponse | None]) -> _Events:
    deadline = time.monotonic() + STEP_S
    for response in rest:
        if response is not None or time.monotonic() > deadline:
            return _Events(response, rest)
    return _Events(None, None)


def _value_bytes(space: Space, spec: WatchSpec, commits: Iterable[Commit]) -> int:
    """Estimate the total size of the values in a watch's events."""
    (start, end), size = spec.span, 0
    reads_left = PREVIOUS_READS_MAX if spec.prev_kv else 0
    deadline = time.monotonic() + STEP_S
    for commit in commits:
        for change in commit.changes:
            if start <= change.key < end:
                size += len(change.value or b"")
                if reads_left and size <= LARGE_BYTES and commit.revision > space.compacted:
                    if time.monotonic() > deadline:
                        return LARGE_BYTES + 1  # the safe guess
                    previous = space.get(change.key, commit.revision - 1)
                    size, reads_left = size + len(previous.value if previous else b""), reads_left - 1
    return size


class Watches:
    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.count = 0
        self.large_chunk = asyncio.Lock()

    async def serve(self, conversation: BidiStream, needs_leader: bool) -> None:
        self.backend.check_may_read(conversation.caller)
        await self.backend.current(linearizable=False)
        await self.backend.edge.accept(conversation)
        await _Stream(self, conversation, needs_leader).run()


class _Stream:
    def __init__(self, watches: Watches, conversation: BidiStream, needs_leader: bool) -> None:
        self._watches = watches
        self._backend = backend = watches.backend
        self._edge, self._hub = backend.edge, backend.node.tails
        self._conversation = conversation
        self._needs_leader = needs_leader
        self._watchers: dict[int, _Watcher] = {}
        self._behind: dict[int, None] = {}
        """Watches that may have events, in the order in which they are served."""
        self._catching_up: dict[int, None] = {}
        """Watches that lag far behind, and wait in this order for the time slice of lagging readers."""
        self._catch_up_read: asyncio.Future[_Events | int] | None = None
        """The pending read of events for the first watch in ``_catching_up``."""
        self._next_id = 0
        self._owes_progress = False
        self._ticks = self._leaderless_ticks = 0
        self._wakeup = asyncio.Event()

    async def run(self) -> None:
        """Serve until the client disconnects. Watches continue after it has closed its request stream."""
        edge, loop = self._edge, self._edge.loop
        reading: asyncio.Task[Any] | None = self._read()
        tick = loop.call_later(TICK_S, self._wakeup.set)
        edge.closing.add_done_callback(self._wake)
        try:
            while not edge.closing.done():
                self._wakeup.clear()
                if reading is not None and reading.done():
                    request = reading.result()
                    reading = None if request is None else self._read()
                    await self._handle_request(request or pb.WatchRequest())
                await self._serve_watches()
                if loop.time() >= tick.when():
                    tick.cancel()
                    tick = loop.call_later(TICK_S, self._wakeup.set)
                    await self._tick()
                if (
                    self._owes_progress
                    and not self._behind
                    and not self._catching_up
                    and all(map(self._has_reached_start, self._watchers.values()))
                ):
                    self._owes_progress = False
                    await self._send(pb.WatchResponse(watch_id=NO_WATCH))
                await (asyncio.sleep(0) if self._behind else self._wakeup.wait())
            raise edge.stopping()
        finally:
            tick.cancel()
            edge.closing.remove_done_callback(self._wake)
            if reading is not None and not reading.cancel() and not reading.cancelled():
                reading.exception()
            for watch_id in list(self._watchers):
                self._remove(watch_id)

    def _read(self) -> asyncio.Task[Any]:
        reading = self._edge.loop.create_task(self._edge.read(self._conversation))
        reading.add_done_callback(self._wake)
        return reading

    def _wake(self, _done: object) -> None:
        self._wakeup.set()

    async def _send(self, response: pb.WatchResponse) -> None:
        """Send a watch response. If its header has no revision, it gets the node's current one."""
        self._backend.sign(response.header, response.header.revision or self._hub.revision)
        await self._conversation.write(response)

    # -- requests ---------------------------------------------------------------------------------

    async def _handle_request(self, request: pb.WatchRequest) -> None:
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            await self._create(request.create_request)
        elif kind == "progress_request":
            self._owes_progress = True
        elif kind == "cancel_request" and request.cancel_request.watch_id in self._watchers:
            await self._cancel(request.cancel_request.watch_id)

    async def _create(self, request: pb.WatchCreateRequest) -> None:
        view = self._backend.view()
        spec = WatchSpec.of(request, view.revision)
        if why := self._refusal(request):
            await self._send(
                pb.WatchResponse(watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=why)
            )
            return
        watch_id = request.watch_id or self._new_id()
        compacted = view.compacted()
        after = Revision(min(max(spec.first - 1, 0), view.revision))
        watch = self._hub.watch(spec.interest, partial(self._mark_behind, watch_id), after)
        self._watchers[watch_id] = _Watcher(spec, watch, request.progress_notify)
        self._watches.count += 1
        self._mark_behind(watch_id)
        await self._send(pb.WatchResponse(watch_id=watch_id, created=True))
        if spec.first < compacted:
            await self._cancel(watch_id, compact_revision=max(compacted, view.space.compacted + 1))

    def _refusal(self, request: pb.WatchCreateRequest) -> str:
        if request.range_end not in (b"", b"\0") and (request.key or b"\0") >= request.range_end:
            return "mvcc: watcher range is empty"
        if request.watch_id and request.watch_id in self._watchers:
            return "mvcc: duplicate watch ID provided on the WatchStream"
        if self._watches.count >= WATCHES_MAX:
            return f"synod: this node has {WATCHES_MAX} watches, which is its limit"
        return ""

    def _new_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    async def _cancel(self, watch_id: int, **why: Any) -> None:
        self._remove(watch_id)
        await self._send(pb.WatchResponse(watch_id=watch_id, canceled=True, **why))

    def _remove(self, watch_id: int) -> None:
        self._hub.unwatch(self._watchers.pop(watch_id).watch)
        self._behind.pop(watch_id, None)
        if self._catch_up_read is not None and watch_id == next(iter(self._catching_up)):
            self._catch_up_read.cancel()
            self._catch_up_read = None
        self._catching_up.pop(watch_id, None)
        self._watches.count -= 1

    # -- events and progress ----------------------------------------------------------------------

    def _mark_behind(self, watch_id: int) -> None:
        self._behind[watch_id] = None
        self._wakeup.set()

    async def _serve_watches(self) -> None:
        """Send the next events of at most one lagging watch, and of one that is nearly up to date."""
        shares = self._edge.shares
        # This comes first: the read may have put its watch into ``_behind`` again, for later revisions.
        if self._catch_up_read is not None and self._catch_up_read.done():
            reading, self._catch_up_read = self._catch_up_read, None
            del self._catching_up[watch_id := next(iter(self._catching_up))]
            await self._send_events(watch_id, shares.catch_up, reading)
        if self._behind:
            del self._behind[watch_id := next(iter(self._behind))]
            if (first := self._watchers[watch_id].watch.first) is not None:
                if shares.for_reader(self._hub, first) is shares.current:
                    await self._send_events(watch_id, shares.current, self._submit(watch_id, shares.current))
                else:
                    self._catching_up[watch_id] = None
        if self._catching_up and self._catch_up_read is None:
            self._catch_up_read = self._submit(next(iter(self._catching_up)), shares.catch_up)
            self._catch_up_read.add_done_callback(self._wake)

    def _submit(self, watch_id: int, share: Share) -> asyncio.Future[_Events | int]:
        watcher = self._watchers[watch_id]
        assert watcher.watch.first is not None
        skips = share is self._edge.shares.catch_up
        return share.submit(watcher.watch.first, partial(self._read_chunk, watcher, skips=skips))

    def _read_chunk(self, watcher: _Watcher, *, skips: bool) -> _Events | int:
        """Read a watch's next commits and start building events. If their values are large, rewind and return
        their size instead: thousands of watches may wait for buffer space, and must not each hold a copy."""
        space, spec = self._backend.node.space, watcher.spec
        chunk = self._hub.take(watcher.watch, CHUNK_BYTES, [spec.span] if skips else ())
        if (size := _value_bytes(space, spec, chunk.commits)) > LARGE_BYTES:
            watcher.watch.note(chunk.first)
            return size
        return _step(responses(space, spec, chunk.commits))

    def _read_large_chunk(self, watcher: _Watcher) -> _Events:
        chunk = self._hub.take(watcher.watch, CHUNK_BYTES)
        return _step(responses(self._backend.node.space, watcher.spec, chunk.commits))

    def _continue(self, rest: Iterator[pb.WatchResponse | None]) -> _Events:
        self._backend.node.check_readable()
        return _step(rest)

    async def _send_events(self, watch_id: int, share: Share, reading: asyncio.Future[_Events | int]) -> None:
        """Send the events that ``reading`` yields; cancel the watch if they are compacted or too large."""
        watcher, node = self._watchers[watch_id], self._backend.node
        try:
            events = await reading
            if isinstance(events, int):
                # Buffer space must be used at once, so this step cannot queue. Instead, the lock admits one
                # per loop iteration.
                async with self._watches.large_chunk:
                    await asyncio.sleep(0)
                await self._backend.await_buffer_space(events)
                events = share.charge(partial(self._read_large_chunk, watcher))
            while events.rest is not None:
                if (response := events.response) is not None:
                    response.watch_id, watcher.is_idle = watch_id, False
                    await self._send(response)
                events = await share.submit_first(partial(self._continue, events.rest))
            watcher.watch.delivered()
        except RevisionCompacted:
            await self._cancel(watch_id, compact_revision=node.space.compacted + 1)
        except CallFailed as failure:
            await self._cancel(watch_id, cancel_reason=failure.text)

    def _has_reached_start(self, watcher: _Watcher) -> bool:
        """Return whether the node has reached the watch's start, so that progress may be reported. A client
        resumes after the last reported revision, so an earlier one would give it duplicate events."""
        return watcher.spec.first <= self._hub.revision + 1

    async def _tick(self) -> None:
        self._backend.node.check_following()
        self._leaderless_ticks = 0 if self._backend.has_leader else self._leaderless_ticks + 1
        if self._needs_leader and self._leaderless_ticks >= LEADERLESS_TICKS_MAX:
            raise Error.NO_LEADER.failure()
        self._ticks += 1
        if self._ticks % PROGRESS_TICKS:
            return
        for watch_id, watcher in list(self._watchers.items()):
            if (
                watcher.notifies
                and watcher.is_idle
                and watch_id not in self._behind
                and watch_id not in self._catching_up
                and self._has_reached_start(watcher)
            ):
                await self._send(pb.WatchResponse(watch_id=watch_id))
            watcher.is_idle = True
