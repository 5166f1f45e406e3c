"""Gets and scans at a chosen consistency level, monotonic across nodes.

A read that starts after the client has seen revision R must not return a state older than R.
Linearizable reads guarantee this unless a node is faulty. Every response is checked anyway: one
that is too old is discarded and the read retried. Reads at an explicit revision are exempt,
since they read the past on purpose.
"""

import math
import sys
from collections.abc import Awaitable, Callable, Sequence

import trio

from journal.client.get_batching import GetBatcher
from journal.client.router import Router, StaleResponse
from journal.connection import (
    LINEARIZABLE,
    LOCAL,
    Connection,
    Consistency,
    GetReply,
    Level,
    ScanReply,
    at_least,
)
from journal.errors import InvalidRequest, ProtocolViolation, RevisionInFuture
from journal.pages import Page
from journal.types import Revision
from journal.versions import Record

PAGE_KEYS_MAX = 10_000
PAGE_BYTES_MIN, PAGE_BYTES_MAX = 32 * 1024, 2**30
PAGE_GROWTH_MAX = 8
PAGE_S = 1.0
PAGE_SIZE_VALID_S = 10.0
"""A scan begins with the page size that the client's earlier scans reached, if they did this recently."""

AT_LEADER = Consistency(Level.AT_LEAST)
"""The consistency of a transaction's reads: no older than anything that the client has seen, without a read
barrier, and from the leader if it is known. There a read is least likely to be stale, or to have to wait."""


def check_key(key: bytes, name: str = "key") -> None:
    """Raise ``InvalidRequest`` unless the argument ``name`` is bytes."""
    if not isinstance(key, bytes):
        raise InvalidRequest(name, f"must be bytes, not {type(key).__name__}")


def check_limit(limit: int | None) -> None:
    """Raise ``InvalidRequest`` unless ``limit`` is a scan's number of keys, or None."""
    if limit is not None and (not isinstance(limit, int) or limit < 0):
        raise InvalidRequest("limit", f"expected a number of keys or None, got {limit!r}")


class PageSize:
    """Adaptive page size for scans: as many bytes as the link carries well within one attempt's timeout."""

    def __init__(self, first_bytes: int = PAGE_BYTES_MIN) -> None:
        self.bytes = first_bytes
        self._fastest_s = math.inf

    def adapt(self, received_bytes: int, took_s: float, timeout_s: float) -> None:
        """Size a scan's next page so that it takes ``PAGE_S`` longer to fetch than the fastest page so far,
        whose time approximates the link's round-trip latency, which smaller pages would not reduce."""
        self._fastest_s = min(self._fastest_s, took_s)
        target_s = min(self._fastest_s + PAGE_S, (self._fastest_s + timeout_s) / 2)
        growth = target_s / max(took_s, target_s / PAGE_GROWTH_MAX)
        self.bytes = min(max(int(received_bytes * growth), PAGE_BYTES_MIN), PAGE_BYTES_MAX)


class Reads:
    """A client's gets and scans, with failover between nodes and a check for stale responses."""

    def __init__(self, router: Router, nursery: trio.Nursery) -> None:
        self._router = router
        # By name, because a test may wrap the method to record it.
        self.batcher = GetBatcher(lambda *terms: self.get_many(*terms), nursery)
        self._page_bytes, self._page_bytes_until = PAGE_BYTES_MIN, -math.inf

    async def get(
        self, key: bytes, at: int | None, consistency: Consistency, timeout_s: float | None
    ) -> Record | None:
        """Return the record of ``key``. The request may be batched with other gets."""
        check_key(key)
        return (await self.batcher.get([key], at, self._level(None, consistency), timeout_s)).records[0]

    async def get_many(
        self, keys: Sequence[bytes], at: int | None, consistency: Consistency, timeout_s: float | None
    ) -> GetReply:
        """Return the records of ``keys``, all at one revision."""
        revision = None if at is None else Revision(at)
        level = self._level(revision, consistency)
        minimum = self._minimum_revision(level)

        async def call(connection: Connection) -> GetReply:
            with _FailOverIfLagging(self._router, revision):
                reply = await connection.get(keys, at=revision, consistency=level)
                if reply.revision < minimum and revision is None:
                    self._refuse_stale(connection, reply.revision, minimum, level)
                    reply = await connection.get(keys, at=None, consistency=at_least(minimum))
            self._check_revision(connection, reply.revision, revision, minimum)
            if len(reply.records) != len(keys):
                raise ProtocolViolation(
                    f"{connection.endpoint} answered {len(keys)} keys with {len(reply.records)} records"
                )
            return reply

        return await self._anywhere(call, timeout_s, level, consistency is AT_LEADER)

    async def page(
        self,
        start: bytes,
        end: bytes,
        at: int | None,
        consistency: Consistency,
        limit_keys: int,
        timeout_s: float | None,
        size: PageSize | None = None,
        reverse: bool = False,
    ) -> ScanReply:
        """Return one page of a range. Without ``size``, the node decides how many bytes it holds."""
        check_key(start, "start")
        check_key(end, "end")
        if not isinstance(limit_keys, int) or limit_keys < 1:
            raise InvalidRequest("limit_keys", f"expected at least 1, got {limit_keys!r}")
        direction = (
            {"reverse": True} if reverse else {}
        )  # a third-party ``Connection`` may lack the parameter
        revision = None if at is None else Revision(at)
        level = self._level(revision, consistency)
        minimum = self._minimum_revision(level)

        async def ask(connection: Connection, required: Consistency) -> ScanReply:
            began, limit_bytes = trio.current_time(), 0
            if size is not None:
                limit_bytes, size.bytes = size.bytes, PAGE_BYTES_MIN  # a retry uses a small page
            try:
                reply = await connection.scan(
                    start,
                    end,
                    at=revision,
                    consistency=required,
                    limit_keys=limit_keys,
                    limit_bytes=limit_bytes,
                    **direction,
                )
            except BaseException:
                self._page_bytes = PAGE_BYTES_MIN  # and so does the next scan
                raise
            if size is not None and reply.next_key is not None:
                attempt_s = self._router.fleet.response_timeout_s(self._router.config.attempt_timeout_s)
                size.adapt(reply.items.size(), trio.current_time() - began, attempt_s)
                self._page_bytes, self._page_bytes_until = size.bytes, began + PAGE_SIZE_VALID_S
            return reply

        async def call(connection: Connection) -> ScanReply:
            with _FailOverIfLagging(self._router, revision):
                reply = await ask(connection, level)
                if reply.revision < minimum and revision is None:
                    self._refuse_stale(connection, reply.revision, minimum, level)
                    reply = await ask(connection, at_least(minimum))
            self._check_revision(connection, reply.revision, revision, minimum)
            return reply

        return await self._anywhere(call, timeout_s, level, consistency is AT_LEADER)

    async def _anywhere[T](
        self,
        call: Callable[[Connection], Awaitable[T]],
        timeout_s: float | None,
        level: Consistency,
        at_leader: bool,
    ) -> T:
        is_linearizable = level.level is Level.LINEARIZABLE
        reply = await self._router.anywhere(call, timeout_s, leader_first=is_linearizable or at_leader)
        if is_linearizable:
            self._router.counters.answered()
        return reply

    async def first_page_size(self) -> PageSize:
        """Return the page size for a new scan: small, unless the link's speed was measured recently.
        A coroutine, because ``journal.sync`` and ``journal.aio`` must run it in the client's thread."""
        return PageSize(self._page_bytes if trio.current_time() < self._page_bytes_until else PAGE_BYTES_MIN)

    def pages(
        self,
        start: bytes,
        end: bytes,
        at: int | None,
        consistency: Consistency,
        limit: int | None,
        timeout_s: float | None,
        reverse: bool = False,
    ) -> Pages:
        return Pages(self, start, end, at, consistency, limit, timeout_s, reverse)

    async def scan(
        self,
        start: bytes,
        end: bytes,
        at: int | None,
        consistency: Consistency,
        limit: int | None,
        timeout_s: float | None,
        reverse: bool = False,
    ) -> ScanReply:
        """Return a whole range, or its first ``limit`` keys, as one page."""
        merged: ScanReply | None = None
        async for page in self.pages(start, end, at, consistency, limit, timeout_s, reverse):
            if merged is not None:
                merged.items.extend(page.items)
                page = page._replace(items=merged.items)
            merged = page
        assert merged is not None
        return merged

    async def revision(self, consistency: Consistency, timeout_s: float | None) -> Revision:
        return (await self.get_many([], None, consistency, timeout_s)).revision

    # -- monotonic reads ------------------------------------------------------------

    def _level(self, at: Revision | None, consistency: Consistency) -> Consistency:
        """Return the consistency level to request from the node.

        To serve a read at ``at``, a node must have applied that revision. If the client has seen it, the
        node can simply wait for it; otherwise a linearizable read establishes whether it exists yet.
        """
        if not isinstance(consistency, Consistency):
            why = f"expected LINEARIZABLE, LOCAL or at_least(revision) of journal.client, not {consistency!r}"
            raise InvalidRequest("consistency", why)
        if at is None:
            return at_least(self._router.seen) if consistency is AT_LEADER else consistency
        return at_least(at) if at <= self._router.seen else LINEARIZABLE

    def _minimum_revision(self, consistency: Consistency) -> Revision:
        """Return the oldest revision a read may return: the highest seen, or ``consistency``'s if higher."""
        return max(self._router.seen, consistency.revision)

    def _refuse_stale(
        self, connection: Connection, revision: Revision, minimum: Revision, level: Consistency
    ) -> None:
        """Handle a read response whose ``revision`` is below ``minimum``: raise ``StaleResponse``, so that
        another node is tried. For a ``LOCAL`` read only count it; the caller retries at the same node."""
        if level != LOCAL:
            raise StaleResponse(
                f"{connection.endpoint} answered at revision {revision}, but {minimum} was seen before"
            )
        self._router.counters.stale_answers += 1

    def _check_revision(
        self, connection: Connection, revision: Revision, at: Revision | None, minimum: Revision
    ) -> None:
        if at is not None:
            if revision != at:
                raise ProtocolViolation(
                    f"{connection.endpoint} answered at revision {revision} instead of {at}"
                )
        elif revision < minimum:
            raise StaleResponse(
                f"{connection.endpoint} answered at revision {revision}, but {minimum} was seen before"
            )
        else:
            self._router.saw(revision)


class Pages:
    """An iterator over the pages of a range, all at one revision, even if they come from different nodes. It
    holds no resources between pages, so it may be abandoned at any point."""

    def __init__(
        self,
        reads: Reads,
        start: bytes,
        end: bytes,
        at: int | None,
        consistency: Consistency,
        limit: int | None,
        timeout_s: float | None,
        reverse: bool = False,
    ) -> None:
        check_limit(limit)
        self._reads = reads
        self._rest: tuple[bytes, bytes] | None = start, end
        self._reverse = reverse
        self._at = at
        self._consistency = consistency
        self._left = sys.maxsize if limit is None else limit
        self._timeout_s = timeout_s
        self._size: PageSize | None = None

    def __aiter__(self) -> Pages:
        return self

    async def __anext__(self) -> ScanReply:
        while (rest := self._rest) is not None:
            limit_keys = max(1, min(self._left, PAGE_KEYS_MAX))
            self._size = self._size or await self._reads.first_page_size()
            page = await self._reads.page(
                *rest, self._at, self._consistency, limit_keys, self._timeout_s, self._size, self._reverse
            )
            if self._rest is rest:  # otherwise a concurrent call has returned this page
                return self._advance(page, *rest)
        raise StopAsyncIteration

    def _advance(self, page: ScanReply, start: bytes, end: bytes) -> ScanReply:
        following = page.next_key
        if following is not None:
            is_stuck = (not following or b"" < end <= following) if self._reverse else following <= start
            if is_stuck or not page.items:
                raise ProtocolViolation(f"a scan makes no progress: its next page is at {following!r}")
        if page.items and not self._left:  # a limit of 0, which a node would take for no limit
            page = ScanReply(page.revision, Page(), end if self._reverse else start)
        self._left -= len(page.items)
        self._at = page.revision
        if following is None or self._left <= 0:
            self._rest = None
        else:
            self._rest = (start, following) if self._reverse else (following, end)
        return page


class _FailOverIfLagging:
    """Turns ``RevisionInFuture`` for a revision that the client has seen into ``StaleResponse``: the node
    merely lags, so another is tried."""

    def __init__(self, router: Router, at: Revision | None) -> None:
        self._router = router
        self._at = at

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, RevisionInFuture) and error.asked <= self._router.seen:
            raise StaleResponse(f"this node is behind: {error}") from error
