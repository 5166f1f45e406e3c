"""Consumers: each commit takes effect once, because the cursor is stored in the transaction of its effects.

The application's function runs in the caller's task or thread, so the loop does too. It is one coroutine for
the three clients, which with ``journal.sync`` never suspends. ``cursors`` describes what is stored.
"""

import inspect
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Protocol, overload

import trio

from journal.client import Journal, OfferRejected, OfferUnknown, Tail, TailMessage, Transaction
from journal.client.background import Background
from journal.client.facade import Blocking, finish
from journal.client.fences import unfenced
from journal.client.transactions import RETRIED
from journal.commits import Commit, Interest, interest
from journal.errors import InvalidRequest, LeasesPaused, Overloaded, RevisionCompacted, SpaceFull, Unavailable
from journal.recipes import cursors
from journal.recipes.arguments import check_bytes, check_timeout
from journal.recipes.barriers import wait_for
from journal.recipes.cursors import CURSOR, WAKE
from journal.recipes.decorators import call, check_client, transaction_of
from journal.recipes.waiting_lines import wait_limit
lazy from journal.aio import AsyncJournal
lazy from journal.sync import SyncJournal, SyncTransaction

log = logging.getLogger("journal.client")

BATCH_COMMITS_MAX = 256
GATHER_MESSAGES_MAX, GATHER_S = 32, 0.02
"""Limits on gathering one batch from a tail that lags."""
POLL_S = 0.2
"""How often an idle consumer checks whether to stop, and its pause after an error."""


class Stop(Protocol):
    """An event of ``threading``, ``asyncio`` or ``trio``."""

    def is_set(self) -> bool: ...


@overload
def consume(
    journal: Journal | AsyncJournal,
    name: bytes,
    function: Callable[[Transaction, Commit], Awaitable[object]],
    *,
    prefixes: Sequence[bytes] = (),
    keys: Sequence[bytes] = (),
    previous: bool = False,
    after: int | None = 0,
    stop: Stop | None = None,
) -> Coroutine[Any, Any, None]: ...
@overload
def consume(
    journal: SyncJournal,
    name: bytes,
    function: Callable[[SyncTransaction, Commit], object],
    *,
    prefixes: Sequence[bytes] = (),
    keys: Sequence[bytes] = (),
    previous: bool = False,
    after: int | None = 0,
    stop: Stop | None = None,
) -> None: ...
def consume(
    journal: Journal | AsyncJournal | SyncJournal,
    name: bytes,
    function: Callable[[Any, Commit], object],
    *,
    prefixes: Sequence[bytes] = (),
    keys: Sequence[bytes] = (),
    previous: bool = False,
    after: int | None = 0,
    stop: Stop | None = None,
) -> Coroutine[Any, Any, None] | None:
    """Call ``function(transaction, commit)`` for each commit, in order, so that its writes take effect once.

    Runs until it is cancelled, or the event ``stop`` is set. ``prefixes``, ``keys`` and ``previous`` are as
    for ``tail``. The cursor, at ``name + b"/consumer.cursor"``, is committed with the function's writes. So
    any number of copies with the same arguments may run, and be killed at any time. A consumer without a
    cursor starts ``after`` that revision (None: now). Outages are waited out.

    As with ``transact``, the function runs in the caller's task or thread, maybe repeatedly, and must have no
    side effects. Several commits may share a transaction, whose reads see the present, not the commit's
    revision. The function's own writes to followed keys are delivered to it, too. If it raises, or its writes
    for one commit are rejected, ``consume`` raises that error, and no commit is skipped.

    Raises ``RevisionCompacted`` if history after the cursor is compacted; a running consumer stores its
    cursor within a minute, even if no commit concerns it. Raises ``WrongCluster`` if the cursor is from
    another history, as after a restore. Then repair the effects, delete the cursor, and pass ``after``.
    """
    check_client(journal)
    check_bytes("name", name)
    if not callable(function):
        raise TypeError(f"consume expected a function, got {type(function).__name__}")
    if isinstance(journal, Blocking) and inspect.iscoroutinefunction(function):
        raise TypeError("consume expected a plain function with journal.sync, got an async function")
    if after is not None and not (isinstance(after, int) and after >= 0):
        raise InvalidRequest("after", f"expected a revision or None, got {after!r}")
    running = _Consumer(journal, name, function, interest(prefixes, keys), previous, after, stop).run()
    return finish(running) if isinstance(journal, Blocking) else running


@call
async def caught_up(journal: Journal, name: bytes, *, timeout_s: float | None = None) -> None:
    """Wait until the consumer ``name``, in any process, has applied all commits from before this call.

    It writes a key that wakes the consumer, and raises the errors of ``Journal.offer``, or ``NotInTime``.
    """
    check_bytes("name", name)
    check_timeout(timeout_s)
    key = name + CURSOR
    with wait_limit(timeout_s, f"the consumer {name!r} did not catch up"):
        with unfenced():
            revision = await journal.put(name + WAKE, b"")
        await wait_for(
            journal,
            key,
            lambda record: (
                record is not None and cursors.position_of(key, record, journal.history) >= revision
            ),
        )


class _CursorMovedBack(Exception):
    """The cursor was deleted, or replaced by an earlier one."""


class _Consumer:
    """One running copy of a consumer."""

    def __init__(
        self,
        journal: Any,
        name: bytes,
        function: Callable[[Any, Commit], object],
        followed: Interest,
        previous: bool,
        after: int | None,
        stop: Stop | None,
    ) -> None:
        self._journal = journal
        self._is_blocking = isinstance(journal, Blocking)
        self._key, self._wake_key = name + CURSOR, name + WAKE
        self._function = function
        self._followed = followed
        self._previous = previous
        self._after = after
        self._is_stopped = stop.is_set if stop is not None else lambda: False
        self._batch_commits = BATCH_COMMITS_MAX
        self._saved = -1
        """The last known position of the stored cursor."""
        self._position = -1
        """No commit after ``_saved``, up to this revision, concerns the consumer."""

    async def run(self) -> None:
        compacted_after = None
        while not self._is_stopped():
            try:
                await self._load_cursor()
                await self._follow()
            except RevisionCompacted as error:
                if self._position == compacted_after:
                    error.add_note(f"The consumer at {self._key!r} cannot read all commits after its cursor.")
                    raise
                compacted_after = self._position  # another copy may have moved the cursor further
            except _CursorMovedBack:
                self._saved = self._position = -1
            except (Unavailable, Overloaded, SpaceFull, LeasesPaused, OfferUnknown, OfferRejected) as error:
                if isinstance(error, OfferRejected) and error.receipt.reason not in RETRIED:
                    raise
                # The cursor tells whether an offer was committed, and rejects one that is late.
                log.info("the consumer at %r tries again: %s", self._key, error)
                await self._call(_pause)

    async def _load_cursor(self) -> None:
        """Read the cursor. Create it if it is absent, unless the history after it is already compacted."""

        async def load(transaction: Any) -> int:
            if (record := await _done(transaction.record(self._key))) is not None:
                return cursors.position_of(self._key, record, self._journal.history)
            after = self._after
            if after is None:
                after = await _done(self._journal.revision())
            await _done(self._journal.get_many([], at=after))
            transaction.put(self._key, cursors.pack_cursor(after, self._journal.history, is_quiet=True))
            return after

        saved = await self._transact(load)
        self._saved, self._position = saved, saved if saved < self._saved else max(saved, self._position)

    async def _follow(self) -> None:
        """Apply the commits after the position, until the consumer is stopped."""
        await self._apply([], self._position)  # if an error interrupted that, ``caught_up`` may be waiting
        journal, (prefixes, keys) = self._journal, self._followed
        terms = self._position, prefixes
        options: dict[str, Any] = {"previous": self._previous}
        if self._followed:
            options["keys"] = [*keys, self._wake_key]
        async with AsyncExitStack() as stack:
            if self._is_blocking:
                tail = stack.enter_context(journal.hold(Journal.tail, *terms, **options))
            else:
                opening = (
                    journal.tail if isinstance(journal, Journal) else partial(journal.hold, Journal.tail)
                )
                tail = await stack.enter_async_context(opening(*terms, **options))
            saved_at = None
            while not self._is_stopped():
                commits, now = await self._call(_gather, tail)
                saved_at = now if saved_at is None else saved_at
                is_woken = any(change.key == self._wake_key for each in commits for change in each.changes)
                if commits := cursors.without_cursors(commits):
                    await self._apply_in_batches(commits, tail.revision)
                else:
                    self._position = max(self._position, tail.revision)
                    if not (is_woken or cursors.is_save_due(self._position - self._saved, now - saved_at)):
                        continue
                    await self._apply([], self._position)
                saved_at = now
        await self._apply([], self._position)

    async def _apply_in_batches(self, commits: list[Commit], last: int) -> None:
        """Apply all commits up to revision ``last``. A batch that fails may be too large, or need the
        records of its own writes, and is halved."""
        while commits and not self._is_stopped():
            batch, rest = commits[: self._batch_commits], commits[self._batch_commits :]
            try:
                await self._apply(batch, rest[0].revision - 1 if rest else last)
            except InvalidRequest, OfferRejected:
                if len(batch) == 1:
                    raise
                self._batch_commits = len(batch) // 2
            else:
                commits = rest
                self._batch_commits = min(BATCH_COMMITS_MAX, self._batch_commits + len(batch) // 16 + 1)

    async def _apply(self, commits: Sequence[Commit], last: int) -> None:
        """In one transaction, apply those commits that are after the cursor, and move it to ``last``."""

        async def apply(transaction: Any) -> int:
            history, record = self._journal.history, await _done(transaction.record(self._key))
            if record is None or (saved := cursors.position_of(self._key, record, history)) < self._saved:
                raise _CursorMovedBack
            if saved >= last:
                return saved
            inner = transaction_of(transaction)
            assert inner is not None
            for commit in commits:
                if commit.revision > saved:
                    await self._run_function(transaction, commit)
                    inner._is_shared = True
            await inner._run_deferred()
            offer = inner.offer()
            is_quiet = offer is None or not cursors.may_change(offer.mutations, self._followed)
            transaction.put(self._key, cursors.pack_cursor(last, history, is_quiet=is_quiet))
            return last

        if last > self._saved:
            self._saved = await self._transact(apply)
        self._position = max(self._position, self._saved)

    async def _run_function(self, transaction: object, commit: Commit) -> None:
        try:
            result = self._function(transaction, commit)
            if not self._is_blocking:
                result = await _done(result)
        except Exception as error:
            error.add_note(f"The consumer at {self._key!r} was applying revision {commit.revision}.")
            raise
        if inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise TypeError(f"consume's function returned a {type(result).__name__}, which would never run")

    async def _transact(self, function: Callable[[Any], Coroutine[Any, Any, int]]) -> int:
        if self._is_blocking:
            return int(self._journal.transact(lambda transaction: finish(function(transaction))))
        return int(await self._journal.transact(function))

    async def _call(self, function: Callable[..., Coroutine[Any, Any, Any]], *args: object) -> Any:
        """Run ``function(journal, ...)`` under the client's trio."""
        return await _done(call(function)(self._journal, *args))


async def _done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def _gather(journal: Journal, tail: Tail[TailMessage]) -> tuple[list[Commit], float]:
    """Return the tail's next commits, which may be none after ``POLL_S``, and the time."""
    commits: list[Commit] = []
    with trio.move_on_after(POLL_S) as timeout:
        for _ in range(GATHER_MESSAGES_MAX):
            commits += (await anext(tail)).commits
            if len(commits) >= BATCH_COMMITS_MAX or tail.revision >= max(tail.current, journal.seen):
                break
            timeout.deadline = min(timeout.deadline, trio.current_time() + GATHER_S)
    return commits, trio.current_time()


async def _pause(journal: Journal) -> None:
    """Wait before another attempt. Raises ``Unavailable`` if the client is closed."""
    with Background(journal._nursery):
        await trio.sleep(POLL_S)
