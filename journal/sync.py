"""The client for programs without trio: scripts, notebooks, a shell.

.. code-block:: python

    with connect("127.0.0.1:7401,127.0.0.1:7402") as journal:
        journal.put(b"greeting", b"hello")
        print(journal.get(b"greeting").value)

In a notebook, where no block spans two cells, ``journal = connect(...)`` and ``journal.close()`` do the same.
A client that is forgotten ends with the last reference to it, or with the interpreter.

A thread runs the asynchronous client; each method here runs its namesake there and waits, so
it takes the same arguments, raises the same errors, and may be called from any thread. What is
interrupted here (Ctrl-C) is cancelled there.
"""

from __future__ import annotations

import atexit
import threading
import weakref
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar

import trio

from journal.client import Journal, OfferId, SnapshotPage, Tail, Transaction
from journal.client import connect as connect_async
from journal.client.journal import DEFAULT, Timeout
from journal.connection import LINEARIZABLE, Consistency, GetReply, NotSent, ScanReply, TailMessage
from journal.offers import Member, Number, Offer, Verdict
from journal.types import Revision

if TYPE_CHECKING:
    from journal.client import Lease
    from journal.client.replica import Replica
    from journal.status import NodeStatus
    from journal.versions import Record

T = TypeVar("T")


CLOSE_TIMEOUT_S = 5.0
"""So long the interpreter's end waits for clients that were forgotten."""


class _Client:
    """The asynchronous client in a thread of its own, until it is told to stop."""

    running: ClassVar[dict[_Client, None]] = {}

    def __init__(self, endpoints: Sequence[str] | str, settings: Mapping[str, Any]) -> None:
        self.journal: Journal | None = None
        self.nursery: trio.Nursery
        self.token: trio.lowlevel.TrioToken
        self.error: BaseException | None = None
        self._stop = trio.Event()
        self._started = threading.Event()
        self.thread = threading.Thread(
            target=self._run, args=(endpoints, settings), name="journal-client", daemon=True
        )
        self.thread.start()
        self._started.wait()

    def soon(self, function: Callable[[], object]) -> None:
        """Call a function there; at once, and from wherever the collector of garbage may run."""
        with suppress(trio.RunFinishedError):
            self.token.run_sync_soon(function)

    def stop(self) -> None:
        self.soon(self._stop.set)

    def _run(self, endpoints: Sequence[str] | str, settings: Mapping[str, Any]) -> None:
        try:
            trio.run(self._main, endpoints, settings)
        except BaseException as error:
            self.error = error
        finally:
            self.running.pop(self, None)
            self._started.set()

    async def _main(self, endpoints: Sequence[str] | str, settings: Mapping[str, Any]) -> None:
        async with connect_async(endpoints, **settings) as self.journal, trio.open_nursery() as self.nursery:
            self.token = trio.lowlevel.current_trio_token()
            self.running[self] = None
            self._started.set()
            await self._stop.wait()
            self.nursery.cancel_scope.cancel()


@atexit.register
def _end_the_forgotten() -> None:
    clients = list(_Client.running)
    for client in clients:
        client.stop()
    for client in clients:
        client.thread.join(CLOSE_TIMEOUT_S)


class _Portal:
    """Runs coroutines in the client's thread. Whoever needs the client holds this; without it, it ends."""

    def __init__(self, client: _Client) -> None:
        self._client = client
        weakref.finalize(self, client.stop).atexit = False

    def __call__(self, function: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> T:
        scope = trio.CancelScope()

        async def run() -> T:
            with scope:
                return await function(*args, **kwargs)
            raise NotSent("the call was interrupted")

        try:
            value: T = trio.from_thread.run(run, trio_token=self._client.token)
            return value
        except (trio.RunFinishedError, trio.Cancelled):
            raise NotSent("this client is closed") from None
        except BaseException:
            self._client.soon(scope.cancel)  # it may be an interruption of the wait, not the function's own
            raise

    def run_sync(self, function: Callable[..., T], *args: Any) -> T:
        """Run a function there that waits for nothing."""
        try:
            return trio.from_thread.run_sync(function, *args, trio_token=self._client.token)
        except trio.RunFinishedError:
            raise NotSent("this client is closed") from None

    @contextmanager
    def hold(self, manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
        """Enter and leave a context manager of the client's there."""
        guest = _Guest(manager)
        try:
            yield self(guest.enter, self._client.nursery)
        except GeneratorExit:  # forgotten: nobody waits for the end, least of all the collector of garbage
            self._client.soon(guest.end)
            raise
        except BaseException as error:
            if not self(guest.leave, error):
                raise
        else:
            self(guest.leave, None)

    def close(self) -> None:
        """End the client. Raises what it has failed with."""
        self._client.stop()
        self._client.thread.join()
        if self._client.error is not None:
            raise self._client.error


class _Guest(Generic[T]):
    """A context manager around a block that runs in another thread.

    One task enters and leaves it, as the cancel scopes in it demand.
    """

    def __init__(self, manager: AbstractAsyncContextManager[T]) -> None:
        self._manager = manager
        self._scope = trio.CancelScope()
        self._entered = trio.Event()
        self._leave = trio.Event()
        self._left = trio.Event()
        self._value: T
        self._of_block: BaseException | None = None
        self._is_swallowed = False
        self._error: BaseException | None = None

    async def enter(self, nursery: trio.Nursery) -> T:
        nursery.start_soon(self._stay)
        await self._entered.wait()
        if self._error is not None:
            raise self._error
        return self._value

    def end(self, error: BaseException | None = None) -> None:
        """The block has ended, with ``error`` or well."""
        self._of_block = error
        if not self._entered.is_set():  # the wait for it was interrupted
            self._scope.cancel()
        self._leave.set()

    async def leave(self, error: BaseException | None) -> bool:
        """End the block, and return whether the manager has swallowed ``error``."""
        self.end(error)
        await self._left.wait()
        if self._error is not None and self._error is not error:
            raise self._error
        return self._is_swallowed

    async def _stay(self) -> None:
        try:
            with self._scope:
                async with self._manager as self._value:
                    self._entered.set()
                    await self._leave.wait()
                    if self._of_block is not None:
                        raise self._of_block
                self._is_swallowed = self._of_block is not None
        except trio.Cancelled:
            self._error = NotSent("this client is closed")
            raise
        except BaseException as error:
            self._error = error
        finally:
            self._entered.set()
            self._left.set()


class SyncJournal:
    """``journal.client.Journal``, each call waiting for its result."""

    def __init__(self, journal: Journal, portal: _Portal) -> None:
        self._journal = journal
        self._portal = portal

    def close(self) -> None:
        """Close the client: cancel its calls and release what it holds. Idempotent."""
        self._portal.close()

    def __enter__(self) -> SyncJournal:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_details: object) -> None:
        try:
            self.close()
        except BaseException:
            if kind is None:  # else what the block raised counts
                raise

    def call(self, function: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> T:
        """Run ``function(journal, ...)``, which is written for the asynchronous client, and wait for it."""
        return self._portal(function, self._journal, *args, **kwargs)

    def hold(
        self, manager: Callable[..., AbstractAsyncContextManager[T]], *args: Any, **kwargs: Any
    ) -> AbstractContextManager[T]:
        """Hold ``manager(journal, ...)``, which is written for the asynchronous client, during a block."""
        return self._portal.hold(manager(self._journal, *args, **kwargs))

    def offer(self, offer: Offer, *, timeout_s: Timeout = DEFAULT) -> Revision:
        return self._portal(self._journal.offer, offer, timeout_s=timeout_s)

    def offer_many(self, offers: Sequence[Offer], *, timeout_s: Timeout = DEFAULT) -> list[Verdict]:
        return self._portal(self._journal.offer_many, offers, timeout_s=timeout_s)

    def put(self, key: bytes, value: bytes, *, lease: int = 0, label: str = "") -> Revision:
        return self._portal(self._journal.put, key, value, lease=lease, label=label)

    def delete(self, key: bytes, *, label: str = "") -> Revision:
        return self._portal(self._journal.delete, key, label=label)

    def outcome(self, offer_id: OfferId, *, timeout_s: Timeout = DEFAULT) -> Verdict | None:
        return self._portal(self._journal.outcome, offer_id, timeout_s=timeout_s)

    def transact(
        self, function: Callable[[SyncTransaction], T], *, label: str = "", timeout_s: Timeout = DEFAULT
    ) -> T:
        """As ``Journal.transact``; ``function`` runs in a worker thread, perhaps several times."""

        async def run(transaction: Transaction) -> T:
            return await trio.to_thread.run_sync(function, SyncTransaction(transaction))

        result: T = self._portal(self._journal.transact, run, label=label, timeout_s=timeout_s)
        return result

    def get(
        self, key: bytes, *, at: int | None = None, consistency: Consistency = LINEARIZABLE
    ) -> Record | None:
        return self._portal(self._journal.get, key, at=at, consistency=consistency)

    def get_many(
        self, keys: Sequence[bytes], *, at: int | None = None, consistency: Consistency = LINEARIZABLE
    ) -> GetReply:
        return self._portal(self._journal.get_many, keys, at=at, consistency=consistency)

    def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        at: int | None = None,
        consistency: Consistency = LINEARIZABLE,
        limit: int | None = None,
    ) -> ScanReply:
        return self._portal(self._journal.scan, start, end, at=at, consistency=consistency, limit=limit)

    def revision(self, *, consistency: Consistency = LINEARIZABLE) -> Revision:
        return self._portal(self._journal.revision, consistency=consistency)

    @property
    def seen(self) -> Revision:
        return self._journal.seen

    @property
    def history(self) -> str:
        return self._journal.history

    @contextmanager
    def tail(
        self,
        after: int | None = None,
        prefixes: Sequence[bytes] = (),
        *,
        keys: Sequence[bytes] = (),
        snapshot: bool = False,
    ) -> Iterator[SyncTail]:
        """Follow the history; iterate over what this yields, or call its ``next``."""
        if snapshot:
            with self._portal.hold(self._journal.tail(after, prefixes, keys=keys, snapshot=True)) as whole:
                yield SyncTail(whole, self._portal)
        else:
            with self._portal.hold(self._journal.tail(after, prefixes, keys=keys)) as tail:
                yield SyncTail(tail, self._portal)

    @contextmanager
    def replica(
        self, *prefixes: bytes, keys: Sequence[bytes] = (), timeout_s: Timeout = DEFAULT
    ) -> Iterator[SyncReplica]:
        """Keep a copy of the keys under ``prefixes``, and of single ``keys``."""
        with self._portal.hold(self._journal.replica(*prefixes, keys=keys, timeout_s=timeout_s)) as replica:
            yield SyncReplica(replica, self._portal)

    @contextmanager
    def lease(self, ttl_s: float, *, revoke: bool = True) -> Iterator[Lease]:
        """Hold a lease. The body cannot be cancelled from outside: check ``lease.is_lost``."""
        manager = self._journal.lease(ttl_s, cancel_on_loss=False, revoke=revoke)
        with self._portal.hold(manager) as lease:
            yield lease

    def statuses(self) -> dict[str, NodeStatus | Exception]:
        return dict(self._portal(self._journal.statuses))

    def transfer_leadership(self, to: int | None = None) -> None:
        self._portal(self._journal.transfer_leadership, to)

    def compact(self, revision: int, *, force: bool = False) -> Revision:
        return self._portal(partial(self._journal.compact, revision, force=force))


class SyncTail:
    """An iterator over a tail's messages."""

    def __init__(self, tail: Tail[Any], portal: _Portal) -> None:
        self._tail = tail
        self._portal = portal

    @property
    def revision(self) -> Revision:
        return self._tail.revision

    def __iter__(self) -> SyncTail:
        return self

    def __next__(self) -> Any:
        return self._portal(self._tail.__anext__)

    def next(self, timeout_s: float) -> TailMessage | SnapshotPage | None:
        """Return the next message, or None if there is none within ``timeout_s``."""

        async def wait() -> TailMessage | SnapshotPage | None:
            with trio.move_on_after(float("inf") if self._tail.has_message else timeout_s):
                message: TailMessage | SnapshotPage = await self._tail.__anext__()
                return message
            return None

        return self._portal(wait)


class SyncReplica:
    """Reads of a replica from another thread than its own."""

    def __init__(self, replica: Replica, portal: _Portal) -> None:
        self._replica = replica
        self._portal = portal

    @property
    def revision(self) -> Revision:
        return self._replica.revision

    def get(self, key: bytes) -> Record | None:
        return self._portal.run_sync(self._replica.get, key)

    def scan(self, start: bytes = b"", end: bytes = b"") -> list[tuple[bytes, Record]]:
        return self._portal.run_sync(lambda: list(self._replica.scan(start, end)))

    def wait_for(self, revision: int) -> None:
        self._portal(self._replica.wait_for, revision)


class SyncTransaction:
    """``journal.client.Transaction`` for a function in a worker thread of the client's."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction

    def get(self, key: bytes) -> bytes | None:
        return trio.from_thread.run(self._transaction.get, key)

    def record(self, key: bytes) -> Record | None:
        return trio.from_thread.run(self._transaction.record, key)

    def scan(self, start: bytes, end: bytes, limit: int | None = None) -> list[tuple[bytes, bytes]]:
        return trio.from_thread.run(self._transaction.scan, start, end, limit)

    def put(self, key: bytes, value: bytes, *, lease: int = 0) -> None:
        self._transaction.put(key, value, lease=lease)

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


def connect(endpoints: Sequence[str] | str, **settings: Any) -> SyncJournal:
    """Open a client in a thread of its own; arguments as ``journal.client.connect``.

    The end of a ``with`` block closes it, or ``close``.
    """
    client = _Client(endpoints, settings)
    if client.journal is None:
        assert client.error is not None
        raise client.error
    return SyncJournal(client.journal, _Portal(client))
