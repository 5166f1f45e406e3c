"""The client for programs on asyncio.

.. code-block:: python

    async with connect("127.0.0.1:7401,127.0.0.1:7402") as journal:
        await journal.put(b"greeting", b"hello")
        print((await journal.get(b"greeting")).value)

A background thread runs the trio client (``journal.client.portal``). Each method here awaits the trio method
of the same name, so it takes the same arguments, raises the same errors and propagates cancellation. The
client is not tied to an event loop, and its leases are renewed even while the program's loop is blocked.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any, Literal, Unpack, overload

from journal.client import Journal, Lease, SnapshotPage, Transaction
from journal.client.client_thread import ClientThread, Inbox, Settings, at_end_of_round
from journal.client.facade import Awaiting, Facade, ReplicaFacade, TailFacade
from journal.client.handover import Outbox
from journal.client.journal import DEFAULT, Timeout
from journal.client.portal import Block, Portal
from journal.client.turns import Signal
from journal.connection import LINEARIZABLE, Consistency, ScanReply, TailMessage
lazy from journal.client.replica import Listener
lazy from journal.commits import Commit
lazy from journal.snapshots.serve import SnapshotPart
lazy from journal.versions import Record


def _in_this_loop(function: Callable[..., object]) -> Callable[..., None]:
    """Return a thread-safe callable that runs ``function`` in the current loop, unless the loop is closed."""
    loop = asyncio.get_running_loop()

    def post(*arguments: object) -> None:
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(function, *arguments)

    return post


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def _wake(inbox: Inbox, future: asyncio.Future[None]) -> None:
    if asyncio._get_running_loop() is future.get_loop():
        _resolve(future)
    else:
        inbox.post(partial(_resolve, future))


async def _wait_at_most(future: asyncio.Future[None], timeout_s: float) -> None:
    timer = future.get_loop().call_later(timeout_s, _resolve, future)
    try:
        await future
    finally:
        timer.cancel()


class _AsyncioPortal(Portal):
    _latest_loop: tuple[asyncio.AbstractEventLoop, Inbox] | None = None
    """The event loop of the last call, and the inbox through which its tasks are woken."""
    _latest_outbox: tuple[asyncio.AbstractEventLoop, Outbox] | None = None

    def signal(self, timeout_s: float | None = None) -> Signal:
        loop, latest = asyncio.get_running_loop(), self._latest_loop
        if latest is None or latest[0] is not loop:
            latest = self._latest_loop = loop, Inbox(partial(at_end_of_round, loop.call_soon_threadsafe))
        woken = loop.create_future()
        wake = partial(_wake, latest[1], woken)
        return wake, (lambda: woken) if timeout_s is None else partial(_wait_at_most, woken, timeout_s)

    def outbox(self, thread: ClientThread) -> Outbox:
        loop, latest = asyncio.get_running_loop(), self._latest_outbox
        if latest is None or latest[0] is not loop or latest[1].thread is not thread:
            latest = self._latest_outbox = loop, Outbox(thread, loop.call_soon)
        return latest[1]

    def caller(self) -> object:
        return asyncio.current_task()


class AsyncJournal(Facade, Awaiting):
    """``journal.client.Journal`` under asyncio: it has every method and property of that class. Any number
    of tasks and event loops may share it."""

    async def close(self) -> None:
        """Close the client: cancel its calls and release its resources. Idempotent."""
        await asyncio.to_thread(self._portal.stop().join)

    async def __aenter__(self) -> AsyncJournal:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_details: object) -> None:
        try:
            await self.close()
        except Exception:
            if kind is None:  # otherwise the block's own exception takes precedence
                raise

    async def call[T](self, function: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> T:
        """Run ``function(journal, ...)``, which is written for the trio client, in the client's thread."""
        return await self._portal.call(function, *args, **kwargs)

    @asynccontextmanager
    async def hold[T](
        self, manager: Callable[..., AbstractAsyncContextManager[T]], *args: Any, **kwargs: Any
    ) -> AsyncIterator[T]:
        """Enter ``manager(journal, ...)``, a context manager of the trio client, for an ``async with`` block.

        If the loss of a lease would cancel the block under trio, the block's task is cancelled as with
        ``asyncio.timeout``, and the block raises ``LeaseLost``. Until it exits, that task's calls to this
        client raise ``LeaseLost``; wrap cleanup calls in ``asyncio.shield``, and a lock's in ``unfenced``.
        """
        block = Block(self._portal, lambda journal: manager(journal, *args, **kwargs))
        interruption = _Interruption()
        value = await block.enter(_in_this_loop(interruption.interrupt))
        interruption.begin()
        try:
            yield value
        except GeneratorExit:  # garbage-collected, or in a generator being closed: it must not await
            interruption.end()
            block.abandon()
            raise
        except BaseException as error:
            is_own = interruption.end() and isinstance(error, asyncio.CancelledError)
            if not await block.leave(None if is_own else error) and not is_own:
                raise
        else:
            interruption.end()
            await block.leave(None)

    async def transact[T](
        self,
        function: Callable[[Transaction], Awaitable[T]],
        *,
        label: str = "",
        replica: AsyncReplica | None = None,
        timeout_s: Timeout = DEFAULT,
    ) -> T:
        """Like ``Journal.transact``; ``function`` runs in the calling task, possibly several times."""
        return await self._transact(function, function, label, replica, timeout_s)

    def scan_pages(
        self,
        start: bytes,
        end: bytes,
        *,
        at: int | None = None,
        consistency: Consistency = LINEARIZABLE,
        limit: int | None = None,
        reverse: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> AsyncIterator[ScanReply]:
        return self._pages(
            start, end, at=at, consistency=consistency, limit=limit, reverse=reverse, timeout_s=timeout_s
        )

    async def snapshot(self, *, timeout_s: Timeout = DEFAULT) -> AsyncGenerator[SnapshotPart]:
        after, part = self._snapshot(timeout_s), None
        while part := await after(part):
            yield part

    @overload
    def tail(
        self,
        after: int | None = None,
        prefixes: Sequence[bytes] = (),
        *,
        keys: Sequence[bytes] = (),
        snapshot: Literal[False] = False,
        previous: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> AbstractAsyncContextManager[AsyncTail[TailMessage]]: ...

    @overload
    def tail(
        self,
        after: int | None = None,
        prefixes: Sequence[bytes] = (),
        *,
        keys: Sequence[bytes] = (),
        snapshot: Literal[True],
        previous: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> AbstractAsyncContextManager[AsyncTail[TailMessage | SnapshotPage]]: ...

    @asynccontextmanager
    async def tail(
        self,
        after: int | None = None,
        prefixes: Sequence[bytes] = (),
        *,
        keys: Sequence[bytes] = (),
        snapshot: bool = False,
        previous: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> AsyncIterator[AsyncTail[Any]]:
        options = {"keys": keys, "snapshot": snapshot, "previous": previous, "timeout_s": timeout_s}
        async with self.hold(Journal.tail, after, prefixes, **options) as tail:
            yield AsyncTail(tail, self._portal)

    @asynccontextmanager
    async def replica(
        self, *prefixes: bytes, keys: Sequence[bytes] = (), timeout_s: Timeout = None
    ) -> AsyncIterator[AsyncReplica]:
        """Like ``Journal.replica``, but the copy can change between any two reads, not only at an ``await``.
        Listeners run in order in the event loop that subscribed them; the replica may be ahead by then."""
        async with self.hold(Journal.replica, *prefixes, keys=keys, timeout_s=timeout_s) as replica:
            yield AsyncReplica(replica, self._portal)

    @asynccontextmanager
    async def lease(
        self, ttl_s: float, *, cancel_on_loss: bool = True, revoke: bool = True, timeout_s: Timeout = DEFAULT
    ) -> AsyncIterator[AsyncLease]:
        options = {"cancel_on_loss": cancel_on_loss, "revoke": revoke, "timeout_s": timeout_s}
        async with self.hold(Journal.lease, ttl_s, **options) as lease:
            yield AsyncLease(lease, self._portal)


class _Interruption:
    """Cancels the task inside a ``hold`` block when its lease is lost, and recognizes that cancellation."""

    def __init__(self) -> None:
        self._task: asyncio.Task[Any] | None = None
        self._cancelling = 0
        self._has_cancelled = False

    def begin(self) -> None:
        self._task = asyncio.current_task()
        assert self._task is not None
        self._cancelling = self._task.cancelling()

    def interrupt(self) -> None:
        if self._task is not None:
            self._has_cancelled = self._task.cancel()

    def end(self) -> bool:
        """Stop interrupting; return whether the task was cancelled by ``interrupt`` and by nothing else."""
        task, self._task = self._task, None
        return task is not None and self._has_cancelled and task.uncancel() <= self._cancelling


class AsyncTail[E: TailMessage | SnapshotPage](TailFacade[E], Awaiting):
    """``Tail`` under asyncio. A wait that is cancelled, as by a timeout, loses no message."""

    def __aiter__(self) -> AsyncTail[E]:
        return self

    async def __anext__(self) -> E:
        return await self._message()

    def commits(self) -> AsyncIterator[Commit]:
        return _Commits(self._commit)


class _Commits:
    """An iterator over commits. Not a generator, because a cancelled wait would terminate a generator."""

    def __init__(self, next_commit: Callable[[], Awaitable[Commit]]) -> None:
        self._next_commit = next_commit

    def __aiter__(self) -> _Commits:
        return self

    async def __anext__(self) -> Commit:
        return await self._next_commit()


class AsyncReplica(ReplicaFacade, Awaiting):
    """``Replica`` under asyncio."""

    def subscribe(self, listener: Listener) -> Callable[[], None]:
        self._replica._check_listener(listener)
        is_subscribed = True

        def notify(key: bytes, record: Record | None) -> None:
            if is_subscribed:
                listener(key, record)

        stop = super().subscribe(_in_this_loop(notify))

        def unsubscribe() -> None:
            nonlocal is_subscribed
            is_subscribed = False  # drops the changes that are already queued in the loop
            stop()

        return unsubscribe


class AsyncLease:
    """``Lease`` under asyncio: ``id``, ``ttl_s``, ``sure``, ``is_lost``, ``lost`` and ``hold_surely``."""

    def __init__(self, lease: Lease, portal: Portal) -> None:
        self.id = lease.id
        self.ttl_s = lease.ttl_s
        self.lost = _Lost(lease, portal)
        self._lease = lease
        self._run = partial(portal.run, portal.thread)

    @property
    def sure(self) -> bool:
        return self._lease.sure

    @property
    def is_lost(self) -> bool:
        return self._lease.is_lost

    async def hold_surely(self) -> None:
        await self._run(self._lease.hold_surely)


class _Lost:
    """``Lease.lost``, to be awaited under asyncio."""

    def __init__(self, lease: Lease, portal: Portal) -> None:
        self.is_set = lease.lost.is_set
        self._wait = partial(portal.run, portal.thread, lease.lost.wait)

    async def wait(self) -> None:
        await self._wait()


def connect(endpoints: Sequence[str] | str, **settings: Unpack[Settings]) -> AsyncJournal:
    """Open a client. The arguments are those of ``journal.client.connect``.

    No running event loop is needed, so this can be called at import time. Close the client by leaving an
    ``async with`` block or with ``await journal.close()``. A forked child can keep using it: the client
    reconnects there under a new client id.
    """
    portal = _AsyncioPortal(endpoints, settings)
    return AsyncJournal(portal.thread.journal, portal)
