"""The methods of ``Journal`` outside trio, declared once for ``journal.sync`` and ``journal.aio``.

Each method has the signature and docstring of the ``Journal`` method, at run time and for type checkers. The
class that it is called on decides whether it blocks or is awaited. Only context managers and iterators are
written out in those two modules, because their syntax differs (``with`` and ``async with``).
"""

import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial, wraps
from operator import methodcaller
from typing import Any, Concatenate, Protocol, cast, overload

import trio

from journal.client.caller import Caller
from journal.client.journal import Journal, Timeout
from journal.client.portal import Portal
from journal.client.reads import Pages, Reads
from journal.client.tails import Tail
from journal.client.transacting import resolve
from journal.client.transactions import Transaction
from journal.types import Revision
lazy from journal.client import OfferUnknown, SnapshotPage
lazy from journal.client.replica import Listener, Replica
lazy from journal.client.router import Counters
lazy from journal.commits import Commit
lazy from journal.connection import TailMessage
lazy from journal.security.credentials import Credentials
lazy from journal.snapshots.serve import SnapshotPart
lazy from journal.versions import Record


def finish[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends (it may block the thread), and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast("T", stop.value)
    raise AssertionError("a blocking call has suspended")


class Blocking:
    """Mixin for the classes of ``journal.sync``: their methods block, and return the result."""

    _finish = staticmethod(finish)


class Awaiting:
    """Mixin for the classes of ``journal.aio``: their methods return a coroutine to await."""

    @staticmethod
    def _finish[T](coroutine: T) -> T:
        return coroutine


class Method[**P, R](Protocol):
    """The type of a method that blocks under ``journal.sync``, and is awaited under ``journal.aio``."""

    @overload
    def __get__(self, facade: None, owner: Any = None, /) -> Callable[..., Any]: ...
    @overload
    def __get__(self, facade: Blocking, owner: Any = None, /) -> Callable[P, R]: ...
    @overload
    def __get__(self, facade: Awaiting, owner: Any = None, /) -> Callable[P, Coroutine[Any, Any, R]]: ...


def blocking_or_async[**P, T](
    function: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Method[P, T]:
    """Wrap a coroutine method so that it blocks under ``journal.sync``; ``journal.aio`` awaits it."""

    @wraps(function)
    def method(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        return self._finish(function(self, *args, **kwargs))

    return cast("Method[P, T]", method)


def _remote[**P, T](function: Callable[Concatenate[Journal, P], Coroutine[Any, Any, T]]) -> Method[P, T]:
    @wraps(function)
    async def method(self: Facade, /, *args: P.args, **kwargs: P.kwargs) -> T:
        # By name, because a test may have wrapped the method of this client to record it.
        return cast("T", await self._portal.call(methodcaller(function.__name__, *args, **kwargs)))

    return blocking_or_async(method)


def _offering[**P, T](
    function: Callable[Concatenate[Journal, P], Coroutine[Any, Any, T]],
    implementation: Callable[..., Coroutine[Any, Any, T]] | None = None,
) -> Method[P, T]:
    """Like ``_remote``, for a method that runs on the caller's side, with the portal as its ``self``."""
    run: Callable[..., Coroutine[Any, Any, T]] = implementation or function

    @wraps(function)
    async def method(self: Facade, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await run(self._portal, *args, **kwargs)

    return blocking_or_async(method)


async def _resolve(portal: Portal, unknown: OfferUnknown, *, timeout_s: Timeout = None) -> Any:
    return await resolve(
        unknown,
        portal.thread.journal._submitter.client,
        lambda offer: portal.call(methodcaller("outcome", offer, timeout_s=timeout_s)),
    )


class Facade:
    """Base class of ``SyncJournal`` and ``AsyncJournal``."""

    def __init__(self, journal: Journal, portal: Portal) -> None:
        self._portal = portal  # ``journal`` is not stored: a fork replaces it

    offer = _offering(Journal.offer, Portal.offer)
    offer_many = _remote(Journal.offer_many)
    put = _offering(Journal.put)
    delete = _offering(Journal.delete)
    outcome = _remote(Journal.outcome)
    resolve = _offering(Journal.resolve, _resolve)
    get = _remote(Journal.get)
    get_many = _remote(Journal.get_many)
    scan = _remote(Journal.scan)
    scan_page = _remote(Journal.scan_page)
    revision = _remote(Journal.revision)
    keep_alive = _remote(Journal.keep_alive)
    seal = _remote(Journal.seal)
    open_sealed = _remote(Journal.open_sealed)
    status = _remote(Journal.status)
    statuses = _remote(Journal.statuses)
    heartbeat = _remote(Journal.heartbeat)
    activity = _remote(Journal.activity)
    leader = _remote(Journal.leader)
    transfer_leadership = _remote(Journal.transfer_leadership)
    members = _remote(Journal.members)
    change_members = _remote(Journal.change_members)
    compact = _remote(Journal.compact)

    @property
    def seen(self) -> Revision:
        return self._portal.thread.journal.seen

    @property
    def cluster(self) -> str | None:
        return self._portal.thread.journal.cluster

    @property
    def history(self) -> str:
        return self._portal.thread.journal.history

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self._portal.thread.journal.endpoints

    @property
    def credentials(self) -> Credentials | None:
        return self._portal.thread.journal.credentials

    @property
    def counters(self) -> Counters:
        return self._portal.thread.journal.counters

    # Transactions and iterators keep their state on the caller's side, and only their reads run in the
    # client's thread. So a result that arrives after the caller was cancelled changes no state.

    def _transact[T](
        self,
        function: Callable[[Transaction], Awaitable[T]],
        original: object,
        label: str,
        replica: ReplicaFacade | None,
        timeout_s: Timeout,
    ) -> Coroutine[Any, Any, T]:
        portal, thread = self._portal, self._portal.thread
        thread.check_usable()
        scan = partial(portal.run, thread, thread.journal._reads.scan)
        return thread.journal._transact(
            Caller(portal.get, scan, portal.offer, portal._offer_expiring, portal.signal, thread.turns),
            function,
            original=original,
            label=label,
            replica=replica._replica if isinstance(replica, ReplicaFacade) else replica,
            timeout_s=thread.journal._timeout(timeout_s),
        )

    def _pages(self, start: bytes, end: bytes, *, timeout_s: Timeout, **terms: Any) -> Pages:
        reads = cast("Reads", _RemoteReads(self._portal))
        return Pages(reads, start, end, timeout_s=self._portal.thread.journal._timeout(timeout_s), **terms)

    def _snapshot(
        self, timeout_s: Timeout
    ) -> Callable[[SnapshotPart | None], Coroutine[Any, Any, SnapshotPart | None]]:
        thread = self._portal.thread
        return partial(self._portal.run, thread, thread.journal._snapshot(timeout_s).after)


class _RemoteReads:
    """A proxy for ``Reads`` that runs each call in the client's thread."""

    def __init__(self, portal: Portal) -> None:
        self._portal = portal

    def __getattr__(self, name: str) -> Callable[..., Any]:
        thread = self._portal.thread
        return partial(self._portal.run, thread, getattr(thread.journal._reads, name))


class TailFacade[E: TailMessage | SnapshotPage]:
    """Base class of ``SyncTail`` and ``AsyncTail``."""

    def __init__(self, tail: Tail[E], portal: Portal) -> None:
        self._tail = tail
        self._portal = portal
        self._thread = portal.thread
        self._taking = threading.Lock()
        self._waiting = trio.StrictFIFOLock()  # two waits at once could put two messages in the wrong order

    @property
    def revision(self) -> Revision:
        return self._tail.revision

    @property
    def current(self) -> Revision:
        return self._tail.current

    @property
    def has_message(self) -> bool:
        return self._tail.has_message

    async def _next[T](self, take: Callable[[], T | None], timeout_s: float = float("inf")) -> T | None:
        is_over = False
        while True:  # another thread may take what has arrived
            self._thread.check_usable()
            with self._taking:
                if (taken := take()) is not None or is_over:
                    return taken
            timeout_s = await self._portal.run(self._thread, self._arrival, timeout_s)
            is_over = timeout_s <= 0

    async def _arrival(self, timeout_s: float) -> float:
        """Wait up to ``timeout_s`` for the tail's next message; return the time that is left."""
        deadline = trio.current_time() + timeout_s
        with trio.move_on_at(deadline) as timeout:
            async with self._waiting:
                await self._tail.arrival()
        if timeout.cancelled_caught and not self._waiting.locked():  # a timeout of 0 must still poll once
            self._tail.take_in()
        return deadline - trio.current_time()

    async def _message(self) -> E:
        return cast("E", await self._next(self._tail.take))

    async def _commit(self) -> Commit:
        return cast("Commit", await self._next(self._tail.take_commit))


class ReplicaFacade:
    """Base class of ``SyncReplica`` and ``AsyncReplica``."""

    def __init__(self, replica: Replica, portal: Portal) -> None:
        self._replica = replica
        self._portal = portal
        self._thread = portal.thread

    def _read[T](self, read: Callable[[], T]) -> T:
        self._thread.check_usable()
        with self._replica.lock:
            return read()

    @property
    def revision(self) -> Revision:
        return self._replica.revision

    @property
    def lag(self) -> int:
        return self._replica.lag

    def get(self, key: bytes) -> Record | None:
        return self._read(lambda: self._replica.get(key))

    def scan(
        self, start: bytes = b"", end: bytes = b"", *, reverse: bool = False
    ) -> list[tuple[bytes, Record]]:
        return self._read(lambda: list(self._replica.scan(start, end, reverse=reverse)))

    def __len__(self) -> int:
        return self._read(self._replica.__len__)

    def __bool__(self) -> bool:
        return True  # backward compatibility: true even if empty, despite ``__len__``

    def __contains__(self, key: bytes) -> bool:
        return self.get(key) is not None

    @blocking_or_async
    async def wait_for(self, revision: int) -> None:
        await self._portal.run(self._thread, self._replica.wait_for, revision)

    @blocking_or_async
    async def changed(self, since: int) -> Revision:
        return await self._portal.run(self._thread, self._replica.changed, since)

    def subscribe(self, listener: Listener) -> Callable[[], None]:
        def notify(key: bytes, record: Record | None) -> None:
            try:
                listener(key, record)
            except Exception:  # it would end the client's thread, which serves all other callers too
                sys.excepthook(*sys.exc_info())

        self._replica._check_listener(listener)
        return self._read(lambda: self._replica.subscribe(notify))
