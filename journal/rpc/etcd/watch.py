"""etcd's Watch service. Like a tail, a watch is only a position, so nothing queues up for a slow reader.

One task serves all watches of a stream, so ``created`` precedes a watch's events, and progress never
overtakes them. Reading events gets a bounded share of the event loop's time; lagging watches have a separate
share (``server.shares``), and waiting for it, or for the send budget, does not delay the stream's other
watches. The one that is furthest behind goes first, so that they join up and share one pass over the log.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from functools import partial
from heapq import heapify, heappop, heappush
from typing import Any, Final, NamedTuple

from journal.errors import Overloaded, PermissionDenied, QuotaExceeded, RevisionCompacted, Unavailable
from journal.node.fold.tails import TailChunk
from journal.node.fold.watches import Watch
from journal.rpc.call import CallFailed
from journal.rpc.etcd.backend import Backend
from journal.rpc.etcd.errors import Error
from journal.rpc.etcd.events import Cursor, Events, Response, WatchSpec
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.server.edge import BidiStream
from journal.rpc.server.held_runs import HeldRun
from journal.rpc.server.runs import RUN_BYTES, Run, Runs
from journal.rpc.server.shares import Share
from journal.space.passes import CHANGE_BYTES
from journal.types import Revision
from journal.util.lazy import dataclass

WATCHES_MAX: Final = 10_000
"""Limit on etcd watches per node. They are counted apart from tails, so that they cannot crowd those out."""
TICK_S: Final = 1.0
PROGRESS_TICKS: Final = 5
"""Interval between the progress notifications of an idle watch."""
LEADERLESS_TICKS_MAX: Final = 3
"""Ticks without a leader after which a stream that requires one ends. An election takes less."""
STEP_S: Final = 0.02
"""How long to build watch events before yielding. A time, not a count: each may need a disk read."""
NO_WATCH: Final = -1


@dataclass(slots=True)
class _Watcher:
    spec: WatchSpec
    watch: Watch
    cursor: Cursor
    notifies: bool
    is_idle: bool = True
    """True if the watch has had no events since the last round of progress notifications."""


class _Events(NamedTuple):
    """Watch events in progress: a ``response`` ready to send, if any, and the ``rest`` (None when done)."""

    response: Response | None
    rest: Iterator[Response | None] | None
    run: HeldRun | None = None
    """The commits that ``rest`` keeps in memory. Only a chunk's first step has this."""


def _run_of(chunk: TailChunk) -> HeldRun:
    changes = [change for commit in chunk.commits for change in commit.changes]
    size = sum([CHANGE_BYTES + len(key) + len(value or b"") for key, value, _lease in changes])
    return HeldRun(id(changes[-1]) if changes else 0, size)  # watches that share a decoded slot have the same


def _step(rest: Iterator[Response | None]) -> _Events:
    deadline = time.monotonic() + STEP_S
    for response in rest:
        if response is not None and response.seen:
            return _Events(response, None)  # so that a stalled client does not keep the commits in memory
        if response is not None or time.monotonic() > deadline:
            return _Events(response, rest)
    return _Events(None, None)


class Watches:
    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.count = 0
        self.events = Events(backend.node.space, backend.node.tails.summaries)
        self.runs: Runs[Response] = Runs(backend.node.tails, backend.node.space)

    async def serve(self, conversation: BidiStream, needs_leader: bool) -> None:
        self.backend.check_may_use(conversation.caller)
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
        self._catching_up: set[int] = set()
        """Watches that lag far behind, and use the time slice of lagging readers."""
        self._catch_up_queue: list[tuple[int, int]] = []
        """A heap of the next revision and the id of each of them, except the one that is being read."""
        self._catch_up_read: tuple[int, asyncio.Future[_Events]] | None = None
        """The id of that watch, and the pending read of its events."""
        self._unfunded: dict[int, asyncio.Future[None]] = {}
        """Watches that wait for the send budget, each with its request."""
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
                    and not (self._behind or self._catching_up or self._unfunded)
                    and all(map(self._has_reached_start, self._watchers.values()))
                ):
                    self._owes_progress = False
                    await self._send(pb.WatchResponse(watch_id=NO_WATCH))
                await (asyncio.sleep(0) if self._behind else self._wakeup.wait())
            raise edge.stopping()
        finally:
            tick.cancel()
            self._catch_up_queue.clear()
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
        if self._backend.node.is_fold_deferred:  # or "now" would be before writes that this node has learned
            await self._backend.current(linearizable=False)
        view = self._backend.view()
        spec, compacted = WatchSpec.of(request, view.revision), view.compacted()
        if why := self._refusal(request, spec) or self._take_quota():
            await self._send(
                pb.WatchResponse(watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=why)
            )
            return
        watch_id = request.watch_id or self._new_id()
        after = Revision(min(max(spec.first - 1, 0), view.revision))
        watch = self._hub.watch(spec.interest, partial(self._mark_behind, watch_id), after, [spec.span])
        self._watchers[watch_id] = _Watcher(spec, watch, Cursor(), request.progress_notify)
        self._watches.count += 1
        self._mark_behind(watch_id)
        await self._send(pb.WatchResponse(watch_id=watch_id, created=True))
        if spec.first < compacted:
            await self._cancel(watch_id, compact_revision=max(compacted, self._oldest_start))

    @property
    def _oldest_start(self) -> int:
        """The lowest revision at which a watch can start. A snapshot brings older versions, but no log."""
        return self._backend.node.space.slots.oldest_tail + 1

    def _refusal(self, request: pb.WatchCreateRequest, spec: WatchSpec) -> str:
        try:
            self._backend.check_may_use(self._conversation.caller, [spec.span])
        except PermissionDenied:  # as in etcd, the stream's other watches continue
            return f"rpc error: code = PermissionDenied desc = {Error.DENIED.failure()}"
        if request.range_end not in (b"", b"\0") and (request.key or b"\0") >= request.range_end:
            return "mvcc: watcher range is empty"
        if request.watch_id and request.watch_id in self._watchers:
            return "mvcc: duplicate watch ID provided on the WatchStream"
        if self._watches.count >= WATCHES_MAX:
            return f"synod: this node has {WATCHES_MAX} watches, which is its limit"
        return ""

    def _take_quota(self) -> str:
        """Count a new watch against its application's quota, or return why it cannot be."""
        try:
            self._backend.node.quotas.open_tail(self._conversation.caller)
        except (QuotaExceeded, Overloaded) as error:
            self._edge.refused(error)
            return f"synod: {error}"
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
        self._hub.unwatch(watch := self._watchers.pop(watch_id).watch)
        self._behind.pop(watch_id, None)
        self._unfunded.pop(watch_id, None)
        self._release_budget(watch)
        if self._catch_up_read is not None and self._catch_up_read[0] == watch_id:
            self._catch_up_read[1].cancel()
            self._catch_up_read = None
        elif watch_id in self._catching_up:
            self._catch_up_queue = [entry for entry in self._catch_up_queue if entry[1] != watch_id]
            heapify(self._catch_up_queue)
        self._catching_up.discard(watch_id)
        self._watches.count -= 1
        self._backend.node.quotas.close_tail(self._conversation.caller)

    # -- events and progress ----------------------------------------------------------------------

    def _mark_behind(self, watch_id: int) -> None:
        self._behind[watch_id] = None
        self._wakeup.set()

    async def _serve_watches(self) -> None:
        """Send the next events of at most one lagging watch, and of one that is nearly up to date."""
        shares = self._edge.shares
        # This comes first: the read may have put its watch into ``_behind`` again, for later revisions.
        if self._catch_up_read is not None and self._catch_up_read[1].done():
            watch_id = self._catch_up_read[0]
            self._catching_up.remove(watch_id)
            reading, self._catch_up_read = self._catch_up_read[1], None
            await self._send_events(watch_id, shares.catch_up, reading)
            del reading  # the stream may stall below, and should not hold these events
        if self._behind:
            del self._behind[watch_id := next(iter(self._behind))]
            if (first := self._watchers[watch_id].watch.first) is not None:
                if shares.for_reader(self._hub, first) is shares.current:
                    await self._send_events(watch_id, shares.current, self._submit(watch_id, shares.current))
                elif watch_id not in self._catching_up:
                    self._catching_up.add(watch_id)
                    heappush(self._catch_up_queue, (first, watch_id))
        if self._catch_up_queue and self._catch_up_read is None:
            _first, watch_id = heappop(self._catch_up_queue)
            self._catch_up_read = watch_id, self._submit(watch_id, shares.catch_up)
            self._catch_up_read[1].add_done_callback(self._wake)

    def _submit(self, watch_id: int, share: Share) -> asyncio.Future[_Events]:
        watcher = self._watchers[watch_id]
        assert watcher.watch.first is not None
        return share.submit(watcher.watch.first, partial(self._read_chunk, watcher, share))

    def _read_chunk(self, watcher: _Watcher, share: Share) -> _Events:
        """Read a watch's next commits and start building events."""
        runs, watch = self._watches.runs, watcher.watch
        # What a watch with a start in the future sends depends on that start.
        has_started = watch.first is not None and watcher.spec.first <= watch.first
        content = watcher.spec._replace(first=0) if has_started else watcher.spec
        if (response := self._reuse(watch, content)) is not None:
            watcher.cursor.revision = response.seen
            return self._continue(iter([response]), share)
        chunk = runs.take(watch, content, RUN_BYTES, searches=share is self._edge.shares.catch_up)
        events = self._continue(self._responses(watcher, content, chunk), share)
        return events if events.rest is None else events._replace(run=_run_of(chunk))

    def _reuse(self, watch: Watch, content: WatchSpec) -> Response | None:
        """Return the next response of ``watch`` if another watch has built it, and move the watch past it."""
        runs, first = self._watches.runs, watch.first
        assert first is not None
        if (run := runs.reuse(watch, content)) is not None:
            return run.encoded
        if (run := runs.around(first, content)) is None or (rest := run.encoded.since(first)) is None:
            return None
        self._hub.advance(watch, run.last)
        return rest

    def _responses(
        self, watcher: _Watcher, content: WatchSpec, chunk: TailChunk
    ) -> Iterator[Response | None]:
        for response in self._watches.events.responses(watcher.spec, watcher.cursor, chunk):
            if response is not None and response.seen:
                self._watches.runs.put(chunk.first, content, Run(chunk.last, response, response.memory_bytes))
            yield response

    def _continue(self, rest: Iterator[Response | None], share: Share) -> _Events:
        self._backend.node.check_readable()
        events = _step(rest)
        if events.response is not None:
            share.charge_sending(events.response.size)
        return events

    async def _send_events(self, watch_id: int, share: Share, reading: asyncio.Future[_Events]) -> None:
        """Send the events that ``reading`` yields; cancel the watch if they are compacted or too large."""
        try:
            events = await reading
            if events.run is None:
                await self._send_rest(watch_id, share, events, lambda: None)
            else:
                async with self._edge.held_runs.holding(events.run) as note_progress:
                    await self._send_rest(watch_id, share, events, note_progress)
        except RevisionCompacted:
            await self._cancel(watch_id, compact_revision=self._oldest_start)
        except CallFailed as failure:
            await self._cancel(watch_id, cancel_reason=failure.text)

    async def _send_rest(
        self, watch_id: int, share: Share, events: _Events, note_progress: Callable[[], None]
    ) -> None:
        watcher, budget = self._watchers[watch_id], self._edge.send_budgets[share]
        watch, connection = watcher.watch, self._conversation.caller.address
        is_mid_revision = False
        response, rest, _run = events
        while response is not None or rest is not None:
            if response is not None:
                if not budget.admit(watch, connection, response.size):
                    self._release_budget(watch)  # it may have a share from before it fell behind
                    granted = budget.wait(watch, connection, response.size)
                    if not is_mid_revision:
                        self._set_aside(watch_id, response.first, granted)
                        return
                    await granted  # clients expect no other response between fragments
                watcher.is_idle, is_mid_revision = False, response.fragment
                await self._conversation.write(self._encode(watch_id, response))
                budget.note_taken(watch, connection)
            if rest is None:
                break
            note_progress()
            if not is_mid_revision:
                self._release_budget(watch)
            response, rest, _run = await share.submit_first(partial(self._continue, rest, share))
        self._release_budget(watch)
        watch.delivered()

    def _set_aside(self, watch_id: int, first: Revision, granted: asyncio.Future[None]) -> None:
        """Make a watch read again from revision ``first`` once ``granted`` is done. Thousands of watches may
        wait for the send budget, and must not each hold their events."""

        def resume(_granted: object) -> None:
            if self._unfunded.get(watch_id) is granted:
                del self._unfunded[watch_id]
                self._mark_behind(watch_id)

        self._hub.rewind(self._watchers[watch_id].watch, first)
        self._behind.pop(watch_id, None)
        self._unfunded[watch_id] = granted
        granted.add_done_callback(resume)

    def _release_budget(self, watch: Watch) -> None:
        for budget in self._edge.send_budgets.values():
            budget.release(watch, self._conversation.caller.address)

    def _encode(self, watch_id: int, response: Response) -> bytes:
        head = pb.WatchResponse(watch_id=watch_id, fragment=response.fragment)
        self._backend.sign(head.header, response.last)
        return b"".join([head.SerializeToString(), *response.events])

    def _has_reached_start(self, watcher: _Watcher) -> bool:
        """Return whether the node has reached the watch's start, so that progress may be reported. A client
        resumes after the last reported revision, so an earlier one would give it duplicate events."""
        return watcher.spec.first <= self._hub.revision + 1

    async def _tick(self) -> None:
        self._backend.node.check_following()
        if self._backend.node.is_removed:  # a removed member of etcd exits, which makes its clients move on
            raise Unavailable("this node was removed from the cluster")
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
                and watch_id not in self._unfunded
                and self._has_reached_start(watcher)
            ):
                await self._send(pb.WatchResponse(watch_id=watch_id))
            watcher.is_idle = True
