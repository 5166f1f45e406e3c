"""Tails that resume on another node after any failure, without gaps, duplicates or reordering.

Each tail has a reader task in the client's nursery, which keeps a stream open to one node and
passes its messages through a short bounded channel, so a slow consumer slows only its own stream.
(The stream does not live in the consumer's task, where its cancel scopes would be nested in
whichever scope the consumer happened to be in at its first message.)

The client verifies contiguity itself: each message must start right after the previous one, and its
commits must be in order, within the range that it covers, and complete if the tail is unfiltered. A
message that fails this check is dropped together with its stream, and the tail resumes on another
node after the last verified revision.

Two kinds of failed node keep the stream open. A hung node sends nothing, and is left after
``tail_silence_max_s``. A partitioned node keeps sending progress messages, so a tail that is idle
for ``tail_idle_check_s`` reads the journal's current revision, and leaves a node that does not reach
it. A quiet client detects both by other means (``journal.client.quiet``).
"""

import logging
import math
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, cast

import trio

from journal.client.previous import PreviousValues
from journal.client.quiet import PROGRESS_S
from journal.client.reads import Reads
from journal.client.router import FAILOVER_ERRORS, AttemptTimeout, Router
from journal.commits import interest
from journal.connection import LINEARIZABLE, CanRenew, TailMessage, at_least
from journal.errors import (
    InvalidRequest,
    JournalError,
    Overloaded,
    ProtocolViolation,
    RevisionCompacted,
    RevisionInFuture,
    Unavailable,
    WrongCluster,
)
from journal.paxos import timeouts
from journal.types import Revision
from journal.util.lazy import dataclass
lazy from journal.commits import Commit
lazy from journal.versions import Record

log = logging.getLogger("journal.client")

IDLE_CHECK_TIMEOUT_S, SECOND_ATTEMPT_S = 2.0, 1.0
GRACE_S = 2.0
"""How long a tail waits for a revision that is known to be committed, before it changes nodes."""


@dataclass(frozen=True, slots=True)
class SnapshotPage:
    """A part of the key space at ``revision``; commits after it follow the last page.

    On ``first``, discard all earlier state: the snapshot begins (again). It is complete only with ``last``.
    """

    revision: Revision
    items: "Sequence[tuple[bytes, Record]]"  # noqa: UP037
    first: bool
    last: bool


class Tail[E: TailMessage | SnapshotPage]:
    """An asynchronous iterator over the history: ``TailMessage``s, and ``SnapshotPage``s if requested. A
    message may cover revisions but hold no commits, so that a reader of few keys still sees progress."""

    def __init__(
        self,
        router: Router,
        reads: Reads,
        after: int | None,
        prefixes: Sequence[bytes],
        snapshot: bool,
        keys: Sequence[bytes] = (),
        previous: bool = False,
    ) -> None:
        if after is not None and not (isinstance(after, int) and after >= 0):
            raise InvalidRequest("after", f"expected a revision or None, got {after!r}")
        self.revision = Revision(0)
        """The last revision delivered, by iteration or by ``commits``. Resume after it."""
        self.current = Revision(0)
        """The journal's revision as last reported by the tail's node."""
        self.interest = interest(prefixes, keys)
        self.prefixes = self.interest.prefixes
        self._router = router
        self._reads = reads
        self._config = router.config
        self._after = after
        self._snapshot = snapshot
        self._previous = PreviousValues(reads) if previous else None
        self._position = Revision(after or 0)
        self._send, self._receive = trio.open_memory_channel[TailMessage | SnapshotPage](1)
        self._arrived: deque[TailMessage | SnapshotPage] = deque()
        self._commits_taken = 0  # from the first message in ``_arrived``
        self._is_receiving = False
        self._other_receivers = trio.lowlevel.ParkingLot()
        self._has_ended = False
        self._error: JournalError | None = None
        self._advanced_at = -math.inf
        self._target = Revision(0)
        self._target_at = 0.0
        self._stream_timeouts = 0  # stream timeouts since the tail was last up to date
        self._backoff = router.backoff()

    def __aiter__(self) -> Tail[E]:
        return self

    async def __anext__(self) -> E:
        """Return the next message. Raises ``RevisionCompacted`` (only without ``snapshot``),
        ``RevisionInFuture``, ``WrongCluster``, or ``Unavailable`` once the tail's block has ended."""
        while (message := self.take()) is None:
            await self.arrival()
        return message

    # Waiting and taking are separate steps, and only taking advances ``revision``. So a cancelled wait, here
    # or in another thread, loses no message.

    async def arrival(self) -> None:
        """Wait until a message is available to ``take``. Raises the same errors as iteration."""
        while self._is_receiving:  # two tasks that received at once could store their messages out of order
            await self._other_receivers.park()
        if not self._arrived:
            self._is_receiving = True
            try:
                self._arrived.append(await self._receive.receive())
            except trio.EndOfChannel:
                raise self._error or Unavailable("the tail is closed") from self._error
            finally:
                self._is_receiving = False
                self._other_receivers.unpark_all()

    def take_in(self) -> None:
        """Non-blocking ``arrival``: if a message was received, make it available to ``take``. Do not call
        this while a task waits in ``arrival``: it could reorder messages."""
        if not self._arrived:
            with suppress(trio.WouldBlock):
                try:
                    self._arrived.append(self._receive.receive_nowait())
                except trio.EndOfChannel:
                    raise self._error or Unavailable("the tail is closed") from self._error

    def take(self) -> E | None:
        """Return the next message, or None if none has arrived. Omits commits that ``take_commit`` took."""
        self._check_open()
        if not self._arrived:
            return None
        message = self._arrived.popleft()
        if isinstance(message, TailMessage):
            if self._commits_taken:
                rest, self._commits_taken = message.commits[self._commits_taken :], 0
                message = message._replace(first=Revision(self.revision + 1), commits=rest)
            self.revision = message.last
            self.current = max(message.current, message.last)
        elif message.last:
            self.revision = message.revision
        return cast("E", message)

    def take_commit(self) -> Commit | None:
        """Return the next commit if it has arrived, else None."""
        self._check_open()
        while self._arrived:
            message = self._arrived[0]
            if isinstance(message, SnapshotPage):
                raise InvalidRequest("snapshot", "commits() cannot deliver a snapshot: iterate over the tail")
            if not message.commits:
                self.take()
                continue
            commit = message.commits[self._commits_taken]
            self._commits_taken += 1
            self.revision, self.current = commit.revision, max(message.current, message.last)
            if self._commits_taken == len(message.commits):
                self.take()
            return commit
        return None

    @property
    def has_message(self) -> bool:
        """True if the next message has already arrived."""
        return bool(self._arrived) or self._receive.statistics().current_buffer_used > 0

    def commits(self) -> Commits:
        """Iterate over the commits one by one. Raises ``InvalidRequest`` when it meets a snapshot."""
        return Commits(self)

    def _end(self) -> None:
        """Deliver nothing more, not even the messages that have arrived."""
        self._has_ended = True

    def _check_open(self) -> None:
        if self._has_ended:
            raise Unavailable("the tail is closed")

    # -- the reader -----------------------------------------------------------------

    async def prepare(self, timeout_s: float | None) -> None:
        """Set the start position: the current revision, unless the caller gave one or wants a snapshot."""
        if self._after is None and not self._snapshot:
            self._position = await self._reads.revision(LINEARIZABLE, timeout_s)
        self.revision = self._position

    async def run(self) -> None:
        """Read messages until cancelled, or until an error occurs that a failover cannot fix."""
        with self._send:
            try:
                if self._snapshot and self._after is None:
                    await self._deliver_snapshot()
                while True:
                    await self._stream_from_home()
            except JournalError as error:
                self._error = error

    async def _stream_from_home(self) -> None:
        """Stream from the node that serves reads until it fails or reads move, then prepare to resume."""
        endpoint = self._router.home
        before = self._position
        delay = 0.0
        try:
            with self._router.while_home(endpoint) as at_home:
                await self._stream(endpoint)
            if at_home.cancelled_caught:
                return
            error: JournalError = AttemptTimeout(
                f"{endpoint} sent nothing for {self._stream_timeout_s:g} s",
                self._router.fleet.scaled_ttl_s(self._stream_timeout_s),
            )
            self._stream_timeouts += 1
        except RevisionCompacted:
            if not self._snapshot:
                raise
            await self._deliver_snapshot()
            return
        except RevisionInFuture as future:
            if self._position > self._router.seen:
                present = await self._reads.revision(LINEARIZABLE, None)
                if self._position > present:
                    raise
            error = future
        except Overloaded as overloaded:
            error = overloaded
            delay = overloaded.retry_after_ms / 1000 * self._router.rng.uniform(1.0, 1.5)
        except WrongCluster as wrong:
            error = wrong
            self._router.note_wrong_cluster(endpoint, wrong)
        except FAILOVER_ERRORS as failed:
            error = failed
            self._router.counters.tail_violations += isinstance(failed, ProtocolViolation)
            self._router.check_replaced()
        log.info("tail at revision %d leaves %s: %s", self._position, endpoint, error)
        self._router.counters.tail_resumptions += 1
        self._router.leave(endpoint, error)
        if self._position > before:
            self._backoff.reset()
        await self._router.pause(max(delay, self._backoff.next_s()))

    @property
    def _stream_timeout_s(self) -> float:
        """How long a stream may be silent. It grows if several nodes time out: the link may just be slow."""
        return self._config.tail_silence_max_s * timeouts.backoff(self._stream_timeouts - 1)

    async def _stream(self, endpoint: str) -> None:
        """Deliver the messages from ``endpoint``. Returns when the stream times out."""
        config = self._config
        now = trio.current_time()
        self._advanced_at, self._target = now, Revision(0)
        # One cancel scope for the whole stream, with a deadline that each message extends, so that
        # the stream's own scopes are exited in the order of nesting.
        with trio.CancelScope(
            deadline=now + self._router.fleet.scaled_ttl_s(self._stream_timeout_s)
        ) as silence:
            connection = await self._router.connection(endpoint)
            key_filter = self.interest
            is_quiet = (
                config.is_quiet
                and isinstance(connection, CanRenew)
                and not self._router.may_be_proxy(endpoint)
            )
            progress_s = config.tail_progress_interval_s
            # Passed only if needed: a custom connector may lack these parameters.
            options: dict[str, Any] = {"keys": sorted(key_filter.keys)} if key_filter.keys else {}
            if is_quiet:
                progress_s, options["is_quiet"] = PROGRESS_S, True
            async with connection.tail(
                self._position, key_filter.asked(), progress_interval_s=progress_s, **options
            ) as messages:
                is_first = True
                async for message in messages:
                    silence.deadline = math.inf
                    if is_first:
                        self._router.note_response(endpoint)
                        is_first = False
                    self._verify_contiguous(message, endpoint)
                    if message.last >= message.first:
                        self._router.saw(message.last)
                        self._advanced_at = trio.current_time()
                        await self._deliver(message)
                    elif not is_quiet and message.current <= message.last:  # else the node has more to send
                        await self._check_idle(endpoint)
                    if message.current <= message.last:
                        self._stream_timeouts = 0
                    silence.deadline = trio.current_time() + (
                        2 * PROGRESS_S if is_quiet else self._stream_timeout_s
                    )
            raise Unavailable(f"{endpoint} ended the stream")

    async def _deliver(self, message: TailMessage) -> None:
        """Pass a verified message to the consumer; with previous values, in parts if they are large."""
        while True:
            part = message if self._previous is None else await self._previous.first_part(message)
            # Send first: after a process pause, the stream's timeout may have expired and cancel the send.
            await self._send.send(part)
            self._position = part.last
            if part.last == message.last:
                return
            rest = message.commits[len(part.commits) :]
            message = message._replace(first=Revision(part.last + 1), commits=rest)

    def _verify_contiguous(self, message: TailMessage, endpoint: str) -> None:
        """Raise ``ProtocolViolation`` unless ``message`` continues the verified history without a gap."""
        first, last = message.first, message.last
        if first != self._position + 1 or last < first - 1:
            raise ProtocolViolation(
                f"{endpoint} sent revisions {first} to {last}, expected {self._position + 1} next"
            )
        previous = first - 1
        for commit in message.commits:
            if not previous < commit.revision <= last:
                raise ProtocolViolation(
                    f"{endpoint} sent revision {commit.revision} after {previous} in {first} to {last}"
                )
            previous = commit.revision
        if not self.interest and len(message.commits) != last - first + 1:
            raise ProtocolViolation(
                f"{endpoint} sent {len(message.commits)} commits for the revisions {first} to {last}"
            )

    async def _check_idle(self, endpoint: str) -> None:
        """Raise ``Unavailable`` if the tail is idle only because its node lags behind the journal."""
        now = trio.current_time()
        if self._target > self._position:
            if now - self._target_at >= GRACE_S:
                raise Unavailable(
                    f"{endpoint} is stuck at revision {self._position}, but the journal is at {self._target}"
                )
        elif now - self._advanced_at >= self._config.tail_idle_check_s:
            if self._router.seen <= self._position:
                # A partitioned node holds the read for a whole attempt. Only then does it go to another.
                attempt_s = self._router.fleet.response_timeout_s(self._config.attempt_timeout_s)
                try:
                    await self._reads.revision(
                        LINEARIZABLE, max(IDLE_CHECK_TIMEOUT_S, attempt_s + SECOND_ATTEMPT_S)
                    )
                except JournalError:
                    return  # the whole journal is unavailable: another node would not help
            self._advanced_at = self._target_at = trio.current_time()
            self._target = self._router.seen

    async def _deliver_snapshot(self) -> None:
        """Deliver the current state of the selected keys, page by page, all at one revision."""
        while True:
            try:
                await self._snapshot_once()
                return
            except RevisionCompacted as error:  # its revision was compacted meanwhile: start again
                log.info("snapshot for a tail starts again: %s", error)

    async def _snapshot_once(self) -> None:
        revision = await self._reads.revision(LINEARIZABLE, None)
        first = True
        items: Sequence[tuple[bytes, Record]] = ()
        for start, end in self.interest.ranges():
            pages = self._reads.pages(start, end, revision, at_least(revision), None, None)
            async for page in pages:
                if items:
                    await self._send.send(SnapshotPage(revision, items, first, last=False))
                    first = False
                items = page.items
        await self._send.send(SnapshotPage(revision, items, first, last=True))
        self._position = revision


class Commits:
    """An asynchronous iterator over a tail's commits, one at a time instead of in messages."""

    def __init__(self, tail: Tail[Any]) -> None:
        self._tail = tail

    def __aiter__(self) -> Commits:
        return self

    async def __anext__(self) -> Commit:
        while (commit := self._tail.take_commit()) is None:
            await self._tail.arrival()
        return commit
