"""The Tail handler: read, filter, send, wait. A tail holds only a position and one message.

A slow client simply causes fewer reads (``journal.node.fold.tails``). Tails that keep up all send
the same data at the same time, and so do those that catch up together, so the last few encoded runs are
cached (``runs``). All reading and encoding is done within a time slice of the loop (``shares``), and large
messages are paced (``send_budget``).

A filtered tail sleeps until a commit matches it (``journal.node.fold.watches``). Its client learns of the
revisions in between from that message, or from a progress message, which tails send round-robin.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum, auto
from functools import partial
from typing import Any, NamedTuple

import msgpack

from journal.commits import Interest, interest
from journal.errors import InvalidRequest, RevisionCompacted
from journal.limits import KEY_BYTES_MAX
from journal.rpc.codec import pack_record
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.call_memory import CallMemory
from journal.rpc.server.edge import Edge, Writer
from journal.rpc.server.held_runs import HeldRun
from journal.rpc.server.runs import Run, Runs
from journal.rpc.server.tail_encoding import CHANGE_BYTES, fitting, typed_changes, typed_commits
from journal.types import Revision
lazy from journal.commits import Change, Commit
lazy from journal.node.fold.tails import TailChunk
lazy from journal.node.fold.watches import Watch
lazy from journal.rpc.server.shares import Share

PREFIXES_MAX = 1_000
FILTER_KEY_BYTES = 500
"""Python's memory overhead for a key or prefix of a tail's filter, with its range and its watch."""
PROGRESS_MS_MIN = 100
PROGRESS_DELAY_S = 0.02
"""Delay before a filtered tail is told that the revision has advanced without it, if there are few tails."""
PROGRESS_PER_S_MAX = 2_000
"""Rate limit for progress messages over all tails, so with many tails each gets them less often. They cost
the node as much as messages with commits."""
SILENCE_S_MAX = 3.0
"""Longest gap between a tail's messages, however many tails exist, unless its client asks for a longer one. A
client that receives nothing eventually considers the node dead (``ClientConfig.tail_silence_max_s``)."""
QUEUED_SILENCE_S = 1.0
"""A tail that waits this long for read time is sent an empty message, so that no client times out."""
_SNAPSHOT_KEYS = 500
_PART_TAG = pb.TailMessage.PART_FIELD_NUMBER << 3 | 2


class Piece(NamedTuple):
    """The commits of one message, encoded, up to revision ``last``."""

    last: Revision
    body: bytes


class _Form(IntEnum):
    PACKED = auto()
    TYPED = auto()
    IN_PARTS = auto()


def _form_of(request: pb.TailRequest) -> _Form:
    return _Form.PACKED if request.packed else _Form.IN_PARTS if request.in_parts else _Form.TYPED


class _Content(NamedTuple):
    """The options that determine a tail's messages. Tails that agree in them share encoded runs."""

    wanted: Interest
    form: _Form
    searches: bool
    """See ``TailHub.take``."""
    application: bytes = b""
    """The start of an application's client ids. It is not told who made other commits, or their labels."""
    filter_bytes: int = 0


class Tails:
    """Serves the Tail RPC, which streams commits to clients."""

    def __init__(self, edge: Edge) -> None:
        self._edge = edge
        self._runs: Runs[list[Piece]] = Runs(edge.node.tails, edge.node.space)
        self._last_message: tuple[tuple[object, ...], bytes] = (), b""
        """The message encoded last, by its fields. All tails that keep up send the same one."""
        self._filters = CallMemory("tail_filter_bytes_max", edge.limits.tail_filter_bytes_max)
        self._progress = _ProgressScheduler(edge)
        edge.closing.add_done_callback(lambda _closing: self._progress.wake_all())

    async def stream(self, request: pb.TailRequest, writer: Writer) -> None:
        """Serve one tail until it is cancelled or fails."""
        wanted = checked_interest(request)
        if request.in_parts and request.packed:
            raise InvalidRequest("in_parts", "cannot be combined with packed")
        hub = self._edge.node.tails
        hub.opened(is_quiet=request.quiet)
        try:
            self._filters.take(writer.caller, size := _filter_bytes(wanted))
            try:
                with self._edge.node.quotas.tail(writer.caller):
                    await self._run(request, wanted, writer)
            finally:
                self._filters.release(writer.caller, size)
        finally:
            self._release_budget(writer)
            hub.closed(is_quiet=request.quiet)

    async def _run(self, request: pb.TailRequest, wanted: Interest, writer: Writer) -> None:
        edge, node = self._edge, self._edge.node
        edge.check_history(request.history)
        after = Revision(request.after)
        progress_s = max(PROGRESS_MS_MIN, request.progress_ms or edge.limits.progress_ms) / 1000
        if request.snapshot == pb.SNAPSHOT_MODE_FIRST:
            await edge.barrier(request.consistency, request.at_least)
            after = await self._snapshot(wanted, progress_s, writer)
        else:  # or a revision that this node has learned would be in the future
            await edge.finish_deferred_fold()
        waiter = _TailWaiter(edge.loop, after)
        watch = node.tails.watch(wanted, waiter.wake, after)
        self._progress.join(waiter, is_quiet=request.quiet)
        try:
            await self._follow(request, watch, waiter, progress_s, writer)
        finally:
            self._progress.leave(waiter)
            waiter.close()
            node.tails.unwatch(watch)

    async def _follow(
        self, request: pb.TailRequest, watch: Watch, waiter: _TailWaiter, progress_s: float, writer: Writer
    ) -> None:
        """Send matching commits as they arrive, and periodic progress messages in between."""
        edge, hub, space = self._edge, self._edge.node.tails, self._edge.node.space
        application = f"{writer.caller}:".encode() if writer.caller.grant else b""
        searches = request.quiet and bool(watch.interest)
        content = _Content(
            watch.interest, _form_of(request), searches, application, _filter_bytes(watch.interest)
        )
        while not edge.closing.done():
            if watch.first is not None:
                try:
                    await self._send_run(content, watch, waiter, progress_s, writer)
                except RevisionCompacted:
                    if request.snapshot != pb.SNAPSHOT_MODE_IF_COMPACTED:
                        raise
                    waiter.sent = await self._snapshot(watch.interest, progress_s, writer)
                    hub.advance(watch, waiter.sent)
                watch.delivered()
                continue
            # Up to the present revision there is nothing more for this tail.
            edge.node.check_following()
            if waiter.is_due or not await waiter.wait(self._progress.timeout_s(progress_s)):
                if watch.first is not None:
                    continue
                message = self._message(waiter.sent, space.revision)
                self._progress.note_sent(waiter, space.revision)
                await writer.write(message)
        raise edge.stopping()

    async def _send_run(
        self, content: _Content, watch: Watch, waiter: _TailWaiter, progress_s: float, writer: Writer
    ) -> None:
        """Send a tail's next run of commits. If it is large and must wait, only wait."""
        edge, first = self._edge, watch.first
        assert first is not None
        share = edge.shares.for_reader(edge.node.tails, first)
        budget = edge.send_budgets[share]
        if share.has_time:
            read_to, pieces, size = share.charge(partial(self._read, content, watch, share))
        else:
            reading = share.submit(first, partial(self._read, content, watch, share))
            await self._await_share(reading, partial(self._idle_message, waiter), progress_s, writer)
            read_to, pieces, size = reading.result()
            del reading
        if not budget.admit(writer, writer.caller.address, size):
            del pieces
            edge.node.tails.rewind(watch, first)
            granted = budget.wait(writer, writer.caller.address, size)
            await self._await_share(granted, partial(self._idle_message, waiter), progress_s, writer)
            return
        if len(pieces) == 1:
            await writer.write(self._message_of(pieces[0], waiter))
            budget.note_taken(writer, writer.caller.address)
        elif pieces:
            async with edge.held_runs.holding(HeldRun(id(pieces), size)) as note_progress:
                for piece in pieces:
                    await writer.write(self._message_of(piece, waiter))
                    budget.note_taken(writer, writer.caller.address)
                    note_progress()
        self._release_budget(writer)
        if not pieces and waiter.sent < read_to and waiter.has_waited:
            message = self._message(waiter.sent, read_to)
            self._progress.note_sent(waiter, read_to)
            await writer.write(message)
        elif not pieces:  # nothing matched, and this may repeat for long: yield to other tasks
            waiter.is_due = waiter.is_due or waiter.sent < read_to
            await asyncio.sleep(0)

    def _message_of(self, piece: Piece, waiter: _TailWaiter) -> bytes:
        """Return the message of a tail's next piece, and note that it is sent."""
        message = self._message(waiter.sent, piece.last, piece.body)
        self._progress.note_sent(waiter, piece.last)
        return message

    def _release_budget(self, writer: Writer) -> None:
        for budget in self._edge.send_budgets.values():  # it may have fallen behind while it waited
            budget.release(writer, writer.caller.address)

    def _read(self, content: _Content, watch: Watch, share: Share) -> Run[list[Piece]]:
        """Return a tail's next run of commits, encoded as messages; none if its filter hides them all."""
        self._edge.node.check_readable()
        run = self._runs.reuse(watch, content)
        if run is None:
            bytes_max = self._edge.node.config.limits.tail_message_bytes_max
            chunk = self._runs.take(watch, content, bytes_max, searches=content.searches)
            pieces = list(_encode(chunk, content, bytes_max)) if chunk.commits else []
            run = Run(chunk.last, pieces, sum([len(piece.body) for piece in pieces]))
            if pieces:
                self._runs.put(chunk.first, content, run, content.filter_bytes)
        share.charge_sending(run.size)
        return run

    def _idle_message(self, waiter: _TailWaiter) -> bytes:
        return self._message(waiter.sent, waiter.sent)

    async def _await_share(
        self, reading: asyncio.Future[Any], empty: Callable[[], bytes], progress_s: float, writer: Writer
    ) -> None:
        """Wait for read time or send budget, sending empty messages so that the client does not time out."""
        timeout_s = min(progress_s, QUEUED_SILENCE_S)
        try:
            while not reading.done():
                await asyncio.wait([reading], timeout=timeout_s)
                if not reading.done():
                    await writer.write(empty())
                    timeout_s = self._progress.timeout_s(progress_s)
        finally:
            reading.cancel()

    async def _snapshot(self, wanted: Interest, progress_s: float, writer: Writer) -> Revision:
        """Send the matching keys at the current revision, page by page, and return that revision."""
        revision = self._edge.node.tails.revision
        begin = True

        def message_of(page: pb.SnapshotPage) -> bytes:
            nonlocal begin
            page.begin, begin = begin, False
            return self._message(revision, revision, pb.TailMessage(snapshot=page).SerializeToString())

        def empty() -> bytes:  # a progress message would claim that the client is up to date
            return message_of(pb.SnapshotPage())

        ranges, share = wanted.ranges(), self._edge.shares.catch_up
        budget, connection = self._edge.send_budgets[share], writer.caller.address
        for number, (start, end) in enumerate(ranges):
            position: bytes | None = start
            while position is not None:
                scan = partial(self._scan, position, end, revision)
                reading = share.submit(revision, scan)
                await self._await_share(reading, empty, progress_s, writer)
                page, following = reading.result()
                if not budget.admit(writer, connection, size := page.ByteSize()):
                    del reading, page
                    await self._await_share(budget.wait(writer, connection, size), empty, progress_s, writer)
                    continue
                page.end, position = following is None and number == len(ranges) - 1, following
                await writer.write(message_of(page))
                budget.note_taken(writer, connection)
                budget.release(writer, connection)
        return revision

    def _scan(self, start: bytes, end: bytes, revision: Revision) -> tuple[pb.SnapshotPage, bytes | None]:
        """Return one page of a snapshot, and the key at which the next one starts."""
        space, limits = self._edge.node.space, self._edge.node.config.limits
        items, following = space.scan(start, end, revision, _SNAPSHOT_KEYS, limits.scan_bytes_max)
        return pb.SnapshotPage(records=[pack_record(key, record) for key, record in items]), following

    def _message(self, sent: Revision, last: Revision, body: bytes = b"") -> bytes:
        """Encode a message that covers the revisions in (``sent``, ``last``]. ``body`` encodes its other
        fields, and is just appended, since protobuf merges concatenated messages."""
        node = self._edge.node
        current, history = node.space.revision, node.history
        fields = sent, last, current, history, body
        if fields != self._last_message[0]:
            header = pb.TailMessage(first=sent + 1, last=last, current=current, history=history)
            self._last_message = fields, header.SerializeToString() + body
        return self._last_message[1]


def checked_interest(request: pb.TailRequest) -> Interest:
    """Validate a tail's prefixes and keys and return its filter. Raises ``InvalidRequest``."""
    for name, named in (("prefixes", request.prefixes), ("keys", request.keys)):
        if len(named) > PREFIXES_MAX:
            raise InvalidRequest(name, f"{len(named)} is over PREFIXES_MAX={PREFIXES_MAX}")
        for index, key in enumerate(named):
            if len(key) > KEY_BYTES_MAX:
                raise InvalidRequest(
                    f"{name}[{index}]", f"{len(key)} bytes is over KEY_BYTES_MAX={KEY_BYTES_MAX}"
                )
    keys = frozenset(request.keys)
    return interest([prefix for prefix in request.prefixes if prefix not in keys], request.keys)


def _filter_bytes(wanted: Interest) -> int:
    """Return the memory that a filter takes. Each key is there twice: as such, and as the end of a range."""
    return sum([2 * len(key) + FILTER_KEY_BYTES for key in (*wanted.prefixes, *wanted.keys)])


def _encode(chunk: TailChunk, content: _Content, bytes_max: int) -> Iterator[Piece]:
    """Yield the commits of a chunk for as many messages as are needed; none if the filter hides all."""
    wanted, form, _searches, application, _filter_size = content
    commits = wanted.of(chunk.commits)  # an unfiltered tail gets even a commit that changed nothing
    if application:
        commits = [
            commit
            if commit.client.startswith(application)
            else commit._replace(client=b"", sequence=0, label="")
            for commit in commits
        ]
    start = 0
    while start < len(commits):
        end = fitting(commits, start, bytes_max)
        batch = commits[start : max(end, start + 1)]
        if end == start and form is _Form.IN_PARTS:
            *parts, rest = _parts(batch[0].changes, bytes_max)
            for part in parts:
                yield Piece(Revision(batch[0].revision - 1), typed_changes(_PART_TAG, part))
            batch = [batch[0]._replace(changes=tuple(rest))]
        start += len(batch)
        last = Revision(commits[start].revision - 1) if start < len(commits) else chunk.last
        yield Piece(last, _packed(batch) if form is _Form.PACKED else typed_commits(batch))


def _size(change: Change) -> int:
    return len(change.key) + len(change.value or b"") + CHANGE_BYTES


def _parts(changes: Sequence[Change], bytes_max: int) -> list[list[Change]]:
    parts: list[list[Change]] = [[]]
    bytes_left = bytes_max
    for change in changes:
        if _size(change) > bytes_left and parts[-1]:
            parts.append([])
            bytes_left = bytes_max
        parts[-1].append(change)
        bytes_left -= _size(change)
    return parts


def _packed(batch: Sequence[Commit]) -> bytes:
    """The fields of ``Commit`` and ``Change`` are in the order of ``TailMessage.packed``."""
    return pb.TailMessage(packed=msgpack.packb(batch)).SerializeToString()


# -- waiting ------------------------------------------------------------------------------------


class _TailWaiter:
    """One tail's progress and wake-up signal: for a matching commit, a due progress message, or shutdown."""

    __slots__ = ("_deadline", "_loop", "_sent_at", "_timer", "_wakeup", "is_due", "sent")

    def __init__(self, loop: asyncio.AbstractEventLoop, sent: Revision) -> None:
        self.sent = sent
        """The revision up to which the client knows that it has everything."""
        self.is_due = True
        """True if a progress message is due. Initially true, so a new client gets a message at once."""
        self._loop = loop
        self._sent_at = 0.0
        self._wakeup: asyncio.Future[bool] | None = None
        self._deadline = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def note_sent(self, last: Revision) -> None:
        """Record that a message covering the revisions up to ``last`` is being sent."""
        self.sent, self.is_due = last, False
        self._sent_at = self._loop.time()

    @property
    def has_waited(self) -> bool:
        """True if nothing has been sent to the client for ``PROGRESS_DELAY_S``."""
        return self._loop.time() - self._sent_at >= PROGRESS_DELAY_S

    def wake(self) -> None:
        if self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(True)

    def wait(self, timeout_s: float) -> asyncio.Future[bool]:
        """Wait for ``wake``; the result is False if the timeout expires first."""
        # A busy tail waits after each commit, so a timer that is due earlier is left to run and start again.
        self._deadline = self._loop.time() + timeout_s
        if self._timer is None or self._timer.when() > self._deadline:
            self.close()
            self._timer = self._loop.call_at(self._deadline, self._on_timer, self._deadline)
        self._wakeup = self._loop.create_future()
        return self._wakeup

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _on_timer(self, due: float) -> None:
        self._timer = None
        if self._wakeup is None or self._wakeup.done():
            return
        if due < self._deadline:
            self._timer = self._loop.call_at(self._deadline, self._on_timer, self._deadline)
        else:
            self._wakeup.set_result(False)


class _ProgressScheduler:
    """Schedules progress messages, round-robin, for tails whose clients are behind the current revision.

    Without them, the client of a filtered tail would not know that it is up to date. Idle while all are.
    """

    def __init__(self, edge: Edge) -> None:
        self._edge = edge
        self._waiters: OrderedDict[_TailWaiter, None] = OrderedDict()  # least recently notified first
        self._quiet: dict[_TailWaiter, None] = {}  # skipped by the round-robin
        self._has_begun = False

    def join(self, waiter: _TailWaiter, *, is_quiet: bool) -> None:
        (self._quiet if is_quiet else self._waiters)[waiter] = None
        if not self._has_begun:
            self._has_begun = True
            self._wait_for_commit()

    def leave(self, waiter: _TailWaiter) -> None:
        del (self._quiet if waiter in self._quiet else self._waiters)[waiter]

    def note_sent(self, waiter: _TailWaiter, last: Revision) -> None:
        """Record a message covering revisions up to ``last``, and move the tail to the back of the queue."""
        waiter.note_sent(last)
        if waiter in self._waiters:
            self._waiters.move_to_end(waiter)

    def wake_all(self) -> None:
        for waiter in [*self._waiters, *self._quiet]:
            waiter.wake()

    def timeout_s(self, progress_s: float) -> float:
        """Return an idle tail's progress interval: the requested one, stretched to fit the rate limit."""
        return max(progress_s, min(SILENCE_S_MAX, len(self._waiters) / PROGRESS_PER_S_MAX))

    def _wait_for_commit(self) -> None:
        hub = self._edge.node.tails
        hub.wait(hub.revision, self._schedule_round)

    def _schedule_round(self) -> None:
        self._edge.loop.call_later(PROGRESS_DELAY_S, self._go)

    def _go(self) -> None:
        """Wake the least recently notified tails that are behind, as many as the rate limit allows."""
        revision = self._edge.node.tails.revision
        if not self._waiters:
            self._wait_for_commit()
            return
        for _ in range(min(len(self._waiters), max(1, int(PROGRESS_PER_S_MAX * PROGRESS_DELAY_S)))):
            waiter = next(iter(self._waiters))
            if waiter.sent >= revision:  # those behind it are up to date too, or have commits to send
                self._wait_for_commit()
                return
            self._waiters.move_to_end(waiter)
            waiter.is_due = True
            waiter.wake()
        self._schedule_round()
