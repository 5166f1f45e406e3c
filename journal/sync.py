"""The client for programs without an event loop: scripts, notebooks, threads, WSGI.

.. code-block:: python

    with connect("127.0.0.1:7401,127.0.0.1:7402") as journal:
        journal.put(b"greeting", b"hello")
        print(journal.get(b"greeting").value)

In a notebook, where a block cannot span cells, use ``journal = connect(...)`` and ``journal.close()``.
A client that is never closed shuts down when it is garbage-collected or the interpreter exits.

A background thread runs the trio client (``journal.client.portal``). Each method here runs the trio method of
the same name and waits for it, so it takes the same arguments and raises the same errors. Any thread may call
it. An interrupt (Ctrl-C) cancels the underlying call.
"""

import inspect
import threading
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Any, Unpack

from journal.client import Journal, Lease, SnapshotPage, Transaction
from journal.client.client_thread import CLOSE_TIMEOUT_S as CLOSE_TIMEOUT_S
from journal.client.client_thread import Settings
from journal.client.facade import Blocking, Facade, ReplicaFacade, TailFacade, finish
from journal.client.journal import DEFAULT, Timeout
from journal.client.portal import Block, Portal
from journal.client.turns import Signal
from journal.connection import LINEARIZABLE, Consistency, ScanReply, TailMessage
from journal.offers import Member, Number
from journal.types import Revision
lazy from journal.commits import Commit
lazy from journal.snapshots.serve import SnapshotPart
lazy from journal.versions import Record


class _BlockingPortal(Portal):
    def signal(self, timeout_s: float | None = None) -> Signal:
        lock = threading.Lock()
        lock.acquire()

        async def wait() -> None:
            lock.acquire(timeout=-1 if timeout_s is None else timeout_s)

        return lock.release, wait


class SyncJournal(Facade, Blocking):
    """A blocking version of ``journal.client.Journal``, with every method and property of that
    class. Any number of threads may share it."""

    def close(self) -> None:
        """Close the client: cancel its calls and release its resources. Idempotent."""
        self._portal.stop().join()

    def __enter__(self) -> SyncJournal:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_details: object) -> None:
        try:
            self.close()
        except BaseException:
            if kind is None:  # otherwise the block's own exception takes precedence
                raise

    def call[T](self, function: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> T:
        """Run ``function(journal, ...)``, which is written for the trio client, and wait for it."""
        return finish(self._portal.call(function, *args, **kwargs))

    @contextmanager
    def hold[T](
        self, manager: Callable[..., AbstractAsyncContextManager[T]], *args: Any, **kwargs: Any
    ) -> Iterator[T]:
        """Enter ``manager(journal, ...)``, a context manager of the trio client, for a ``with`` block.

        A thread cannot be cancelled. If the loss of a lease would cancel the block under trio, the block's
        calls to this client raise ``LeaseLost``, including one in progress, and so does leaving the block.
        """
        block = Block(self._portal, lambda journal: manager(journal, *args, **kwargs))
        value = finish(block.enter())
        try:
            yield value
        except GeneratorExit:  # garbage-collected: the collector must not block on the exit
            block.abandon()
            raise
        except BaseException as error:
            if not finish(block.leave(error)):
                raise
        else:
            finish(block.leave(None))

    def transact[T](
        self,
        function: Callable[[SyncTransaction], T],
        *,
        label: str = "",
        replica: SyncReplica | None = None,
        timeout_s: Timeout = DEFAULT,
    ) -> T:
        """Like ``Journal.transact``; ``function`` runs in the calling thread, possibly several times."""

        async def run(transaction: Transaction) -> T:
            value = function(SyncTransaction(transaction))
            if inspect.isasyncgen(value) or (
                inspect.isgenerator(value) and inspect.isgeneratorfunction(function)
            ):
                raise TypeError("transact expected a plain function, got a generator function")
            return value

        return finish(self._transact(run, function, label, replica, timeout_s))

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
    ) -> Iterator[ScanReply]:
        pages = self._pages(
            start, end, at=at, consistency=consistency, limit=limit, reverse=reverse, timeout_s=timeout_s
        )

        def next_page() -> ScanReply | None:
            with suppress(StopAsyncIteration):
                return finish(pages.__anext__())
            return None

        return iter(next_page, None)  # unlike a generator, this can continue after an error

    def snapshot(self, *, timeout_s: Timeout = DEFAULT) -> Generator[SnapshotPart]:
        after, part = self._snapshot(timeout_s), None
        while part := finish(after(part)):
            yield part

    @contextmanager
    def tail(
        self,
        after: int | None = None,
        prefixes: Sequence[bytes] = (),
        *,
        keys: Sequence[bytes] = (),
        snapshot: bool = False,
        previous: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> Iterator[SyncTail]:
        """Stream the commits after revision ``after``. Iterate over the ``SyncTail``, or call ``next``."""
        options = {"keys": keys, "snapshot": snapshot, "previous": previous, "timeout_s": timeout_s}
        with self.hold(Journal.tail, after, prefixes, **options) as tail:
            yield SyncTail(tail, self._portal)

    @contextmanager
    def replica(
        self, *prefixes: bytes, keys: Sequence[bytes] = (), timeout_s: Timeout = DEFAULT
    ) -> Iterator[SyncReplica]:
        """Keep a copy of the keys under ``prefixes``, and of single ``keys``. Its listeners run in the
        client's thread, and must neither block nor call the client."""
        with self.hold(Journal.replica, *prefixes, keys=keys, timeout_s=timeout_s) as replica:
            yield SyncReplica(replica, self._portal)

    @contextmanager
    def lease(
        self, ttl_s: float, *, cancel_on_loss: bool = False, revoke: bool = True, timeout_s: Timeout = DEFAULT
    ) -> Iterator[Lease]:
        """Hold a lease. Its loss only sets ``lease.is_lost``, unless ``cancel_on_loss``: see ``hold``."""
        options = {"cancel_on_loss": cancel_on_loss, "revoke": revoke, "timeout_s": timeout_s}
        with self.hold(Journal.lease, ttl_s, **options) as lease:
            yield lease


class SyncTail(TailFacade[Any], Blocking):
    """``Tail`` as a plain iterator."""

    def __iter__(self) -> SyncTail:
        return self

    def __next__(self) -> Any:
        return finish(self._message())

    def next(self, timeout_s: float) -> TailMessage | SnapshotPage | None:
        """Return the next message, or None if there is none within ``timeout_s``."""
        return finish(self._next(self._tail.take, timeout_s))

    def commits(self) -> Iterator[Commit]:
        return iter(lambda: finish(self._commit()), None)


class SyncReplica(ReplicaFacade, Blocking):
    """``Replica`` for any thread."""


class SyncTransaction:
    """A blocking version of ``journal.client.Transaction``."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction

    @property
    def revision(self) -> Revision | None:
        return self._transaction.revision

    @property
    def label(self) -> str:
        return self._transaction.label

    @label.setter
    def label(self, label: str) -> None:
        self._transaction.label = label

    def get(self, key: bytes) -> bytes | None:
        return finish(self._transaction.get(key))

    def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        return finish(self._transaction.get_many(keys))

    def record(self, key: bytes) -> Record | None:
        return finish(self._transaction.record(key))

    def scan(
        self, start: bytes, end: bytes, limit: int | None = None, *, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        return finish(self._transaction.scan(start, end, limit, reverse=reverse))

    def put(self, key: bytes, value: bytes, *, lease: int = 0, ttl_s: float | None = None) -> None:
        self._transaction.put(key, value, lease=lease, ttl_s=ttl_s)

    def delete(self, key: bytes) -> None:
        self._transaction.delete(key)

    def delete_range(self, start: bytes, end: bytes) -> None:
        self._transaction.delete_range(start, end)

    def expect(self, key: bytes, revision: int) -> None:
        self._transaction.expect(key, revision)

    def adjust(
        self,
        key: bytes,
        deltas: Mapping[str, Number],
        *,
        minimum: Mapping[str, Number] | None = None,
        maximum: Mapping[str, Number] | None = None,
    ) -> None:
        self._transaction.adjust(key, deltas, minimum=minimum, maximum=maximum)

    def set_add(self, key: bytes, field_name: str, *members: Member) -> None:
        self._transaction.set_add(key, field_name, *members)

    def set_remove(self, key: bytes, field_name: str, *members: Member) -> None:
        self._transaction.set_remove(key, field_name, *members)


def connect(endpoints: Sequence[str] | str, **settings: Unpack[Settings]) -> SyncJournal:
    """Open a client with its own background thread. The arguments are those of ``journal.client.connect``.

    Close it by leaving a ``with`` block or with ``close``. A forked child can keep using it: the client
    reconnects there under a new client id.
    """
    portal = _BlockingPortal(endpoints, settings)
    return SyncJournal(portal.thread.journal, portal)
