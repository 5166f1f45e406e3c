"""The client in a thread of its own, for callers outside trio: ``journal.sync`` and ``journal.aio``.

The caller's side is written once, as coroutines that wait only in ``Portal.signal``. Under asyncio that
suspends the task. For ``journal.sync`` it blocks the thread, so those coroutines never suspend, and run to
completion in one step.

**Cost.** A call is one hand-over to the client's thread and one back, and concurrent calls share them
(``Inbox``). It runs there as a task, except for an offer and a transaction's get: the hand-over queues
those, and their response wakes the caller.

**Forks.** A child inherits its parent's objects, but not the thread. It never uses them, because it shares
their sockets with the parent. A portal starts a new client at its first call in the child, and exiting a
block that the parent entered does nothing. During a fork, client threads pause between two tasks, so that
the child inherits no lock that one of them held, such as OpenSSL's or an import lock.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
import weakref
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from contextvars import ContextVar, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, TypedDict

import outcome
import trio

from journal.client.errors import LeaseLost
from journal.client.fences import FENCES, LIFTED, Fence, add_fence, remove_fence
from journal.client.get_batching import QueuedGet, Result, Terms
from journal.client.journal import DEFAULT, Journal, Timeout, connect, revision_of
from journal.client.leases import CANCELLING_LEASES, Lease
from journal.client.pending import Waiter
from journal.client.turns import Signal, Turns
from journal.connection import Connector, Consistency, GetReply, NotSent
from journal.errors import InvalidRequest, JournalError
from journal.offers import Offer, Verdict
from journal.util.endpoints import parse_endpoints

if TYPE_CHECKING:
    import random
    from pathlib import Path

    from journal.client.config import ClientConfig
    from journal.security.credentials import Credentials
    from journal.types import Revision


CLOSE_TIMEOUT_S = 5.0
"""Maximum wait at interpreter exit for each client that was not closed."""
FORK_TIMEOUT_S = 1.0
"""Maximum wait before a fork for a client thread to pause: it may need a lock held by the forking thread."""


class Settings(TypedDict, total=False):
    """The keyword arguments of ``journal.client.connect``."""

    cluster: str | None
    config: ClientConfig | None
    connector: Connector | None
    rng: random.Random | None
    identity: str | Path | Credentials | None
    tls: str | None


def _closed() -> NotSent:
    return NotSent("this client is closed")


# -- the thread -----------------------------------------------------------------------


class Inbox:
    """Functions that other threads post to an event loop, which runs them in order. The loop is woken once
    for all that it has not begun to run. There is no lock, since finalizers post and Ctrl-C interrupts.

    It holds at most two functions for each call in progress."""

    def __init__(
        self, schedule: Callable[[Callable[[], None]], object], after: Callable[[], None] = lambda: None
    ) -> None:
        """``schedule`` is the loop's thread-safe way to run a function, and raises ``RuntimeError`` once the
        loop has ended. ``after`` runs after each batch of functions."""
        self._schedule = schedule
        self._after = after
        self._functions: deque[Callable[[], object]] = deque()
        self._drains = 0
        self._scheduled_at = -1
        """``_drains`` when a drain was last scheduled. While they are equal, it has yet to begin."""

    def post(self, function: Callable[[], object]) -> bool:
        """Have the loop run ``function``; return False if the loop has ended."""
        self._functions.append(function)
        drains = self._drains
        if self._scheduled_at != drains:
            try:
                self._schedule(self._drain)
            except RuntimeError:
                with suppress(ValueError):  # the loop ran it before it ended
                    self._functions.remove(function)
                    return False
            else:
                self._scheduled_at = drains
        return True

    def _drain(self) -> None:
        self._drains += 1
        functions = self._functions
        try:
            for _ in range(len(functions)):  # later ones have scheduled a drain of their own
                if functions:
                    functions.popleft()()
        except BaseException:  # such as Ctrl-C, after which a program may resume its loop
            self.post(lambda: None)
            raise
        self._after()


class _BeforeWait(trio.abc.Instrument):
    """Functions that a client's thread runs when it has nothing else to do in this round."""

    def __init__(self) -> None:
        self.functions: deque[Callable[[], object]] = deque()

    def before_io_wait(self, timeout: float) -> None:
        while self.functions:
            with suppress(RuntimeError):  # the event loop that it wakes is closed
                self.functions.popleft()()


_client_thread = threading.local()


def at_end_of_round(wake: Callable[..., object], *arguments: object) -> None:
    """Wake another thread's event loop. A client's thread finishes its round first: the woken thread would
    take the GIL, and handle the first result of a batch apart from the others."""
    if (before_wait := getattr(_client_thread, "before_wait", None)) is None:
        wake(*arguments)
    else:
        before_wait.functions.append(partial(wake, *arguments))


class ClientThread:
    """The thread that runs one trio client in one process, until ``stop``."""

    def __init__(self, endpoints: Sequence[str] | str, settings: Settings, seen: int = 0) -> None:
        """Start the thread and open the client. Raises the same errors as ``connect``."""
        if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_anything_patched():
            raise RuntimeError(
                "the journal's client cannot run after gevent's monkey patching, because it needs a real"
                " thread and real sockets: use threads or asyncio instead (gunicorn: --worker-class gthread)"
            )
        if settings.get("connector") is None:
            from journal.rpc.client.connector import new_connector

            endpoints = parse_endpoints(endpoints)
            terms = settings.get("cluster"), settings.get("identity"), settings.get("tls")
            is_quiet = getattr(settings.get("config"), "is_quiet", False)
            settings = {**settings, "connector": new_connector(*terms, is_quiet=is_quiet)}
        self.process = _process()
        self.journal: Journal
        self.nursery: trio.Nursery
        self.blocks: set[Block[Any]] = set()
        self.turns = Turns()
        self.is_stopped = False
        self._inbox: Inbox
        self._error: BaseException | None = None
        self._stop = trio.Event()
        self._started = threading.Event()
        self._thread = threading.Thread(
            target=self._run, args=(connect(endpoints, **settings), seen), name="journal-client", daemon=True
        )
        self._thread.start()
        self._started.wait()
        if self._error is not None:
            raise self._error

    @property
    def is_inherited(self) -> bool:
        return self.process != _process()

    @property
    def is_current(self) -> bool:
        return threading.current_thread() is self._thread

    def check_usable(self) -> None:
        if self.is_stopped:
            raise _closed()
        if self.is_inherited:
            raise NotSent("this was opened before a fork, and belongs to the parent process: open it again")

    def soon(self, function: Callable[[], object]) -> bool:
        """Schedule ``function`` in the client's thread; return whether it will run. It must not block,
        because finalizers call it, too."""
        return not self.is_inherited and self._inbox.post(function)

    def stop(self) -> None:
        self.is_stopped = True
        self.soon(self._stop.set)

    def join(self, timeout_s: float | None = None) -> None:
        """Wait for the thread to exit after ``stop``. Raises the client's error if it failed."""
        if not self.is_inherited and not self.is_current:
            self._thread.join(timeout_s)
            if self._error is not None:
                raise self._error

    def _run(self, opening: connect, seen: int) -> None:
        before_wait = _client_thread.before_wait = _BeforeWait()
        try:
            trio.run(self._main, opening, seen, instruments=[before_wait])
        except BaseException as error:
            self._error = error
        finally:
            self.is_stopped = True
            _running.pop(self, None)
            self._started.set()
            before_wait.before_io_wait(0)

    async def _main(self, opening: connect, seen: int) -> None:
        async with opening as self.journal, trio.open_nursery() as self.nursery:
            self.journal._router.saw(seen)
            token = trio.lowlevel.current_trio_token()
            self._inbox = Inbox(token.run_sync_soon, after=self.journal._submitter.flush)
            _running[self] = None
            self._started.set()
            try:
                await self._stop.wait()
            finally:
                self.is_stopped = True
                self.nursery.cancel_scope.cancel()
                for block in self.blocks:
                    block.body_wait_scope.cancel()


_running: dict[ClientThread, None] = {}
"""The running client threads. After a fork it keeps the parent's too: garbage-collecting those would run
their ``finally`` clauses in the child."""
_forks = 0
_forking = threading.local()


def _process() -> tuple[int, int]:
    """Return an id that distinguishes this process from its ancestors, even if a pid is reused."""
    return os.getpid(), _forks


def _stop_all(threads: Iterable[ClientThread]) -> None:
    for thread in threads:
        thread.stop()


@atexit.register
def _stop_unclosed_clients() -> None:
    threads = list(_running)
    _stop_all(threads)
    for thread in threads:
        with suppress(Exception):
            thread.join(CLOSE_TIMEOUT_S)


def _before_fork() -> None:
    forked = _forking.forked = threading.Event()

    def pause(paused: threading.Event) -> None:
        paused.set()
        forked.wait()

    for thread in list(_running):
        paused = threading.Event()
        if not thread.is_current and thread.soon(partial(pause, paused)):
            paused.wait(FORK_TIMEOUT_S)


def _in_child() -> None:
    global _forks
    _forks += 1


os.register_at_fork(
    before=_before_fork, after_in_parent=lambda: _forking.forked.set(), after_in_child=_in_child
)


# -- the caller's side ------------------------------------------------------------------


class Portal(ABC):
    """A handle for calls into a client's thread. The client stops when its portal is garbage-collected."""

    def __init__(self, endpoints: Sequence[str] | str, settings: Settings) -> None:
        self._endpoints = endpoints
        self._settings = settings
        self._latest = ClientThread(endpoints, settings)
        self._threads = threads = {self._latest.process: self._latest}
        weakref.finalize(self, _stop_all, threads.values()).atexit = False

    @abstractmethod
    def signal(self, timeout_s: float | None = None) -> Signal:
        """Return a signal that any thread may wake. Its wait also ends after ``timeout_s``."""

    def caller(self) -> object:
        """Return the current asyncio task, if any, to tell the task in a ``with`` block from its children."""
        return None

    @property
    def thread(self) -> ClientThread:
        """The client thread of this process. The first use after a fork starts a new one."""
        if self._latest.is_inherited and not self._latest.is_stopped:
            started = self._after_fork(self._latest.journal)
            self._latest = self._threads.setdefault(started.process, started)
            if self._latest is not started:  # another thread was faster
                started.stop()
        return self._latest

    def _after_fork(self, parent: Journal) -> ClientThread:
        if self._settings.get("connector") is not None:
            raise InvalidRequest("connector", "cannot be used after a fork: connect again in this process")
        # Do not reuse the parent's random generator: it would produce the same ids.
        settings: Settings = {**self._settings, "rng": None, "cluster": parent.history or parent.cluster}
        return ClientThread(self._endpoints, settings, parent.seen)

    def stop(self) -> ClientThread:
        """Start closing the client; return the thread to ``join``."""
        self._latest.stop()
        return self._latest

    async def call[T](self, function: Callable[..., Awaitable[T]], /, *args: Any, **kwargs: Any) -> T:
        """Run ``function(journal, ...)`` in this process's client."""
        thread = self.thread
        return await self.run(thread, function, thread.journal, *args, **kwargs)

    async def run[T](
        self, thread: ClientThread, function: Callable[..., Awaitable[T]], /, *args: Any, **kwargs: Any
    ) -> T:
        """Run ``function`` in the client's thread; cancel it if the caller is cancelled or interrupted.
        Raises ``LeaseLost`` inside a ``with`` block, such as a lock's, that a lost lease would cancel."""
        return await self.unguarded(thread, partial(function, *args, **kwargs), self._around(thread))

    async def unguarded[T](
        self, thread: ClientThread, function: Callable[[], Awaitable[T]], around: Sequence[Block[Any]] = ()
    ) -> T:
        return await self._hand_over(thread, _TaskCall(function, around))

    async def offer(self, offer: Offer, *, timeout_s: Timeout = DEFAULT) -> Revision:
        """Like ``call(Journal.offer, ...)``, but without a task in the client's thread."""
        thread = self.thread
        around = self._around(thread)
        if FENCES.get():
            return await self.call(Journal.offer, offer, timeout_s=timeout_s)
        return revision_of(
            await self._hand_over(thread, _OfferCall(thread.journal, offer, timeout_s, around))
        )

    async def _offer_expiring(self, offer: Offer, ttls: Mapping[int, float], timeout_s: Timeout) -> Revision:
        return await self.call(Journal._offer_expiring, offer, ttls, timeout_s)

    async def get(
        self, keys: Sequence[bytes], at: int | None, consistency: Consistency, timeout_s: float | None
    ) -> GetReply:
        """Like ``GetBatcher.get``, but without a task in the client's thread."""
        thread = self.thread
        call = _GetCall(thread.journal, keys, (at, consistency, timeout_s), self._around(thread))
        reply = await self._hand_over(thread, call)
        return reply or await self.run(thread, thread.journal._reads.batcher.alone, call.get)

    def _around(self, thread: ClientThread) -> Sequence[Block[Any]]:
        """Return the blocks whose loss interrupts the caller's calls."""
        thread.check_usable()
        if not (blocks := _entered.get()):
            return ()
        _forget_ended_blocks()
        return [block for block in blocks if block.thread is thread and block.encloses_caller(self)]

    def outbox(self, thread: ClientThread) -> Outbox:
        """Return the outbox for the caller's next call."""
        return Outbox(thread)

    async def _hand_over[T](self, thread: ClientThread, call: _Call[T]) -> T:
        if thread.is_current:
            raise RuntimeError(
                "a condition or listener runs in the client's thread, and cannot call the client"
            )
        call.wake, woken = self.signal()
        outbox = self.outbox(thread)
        try:
            outbox.add(call)
            await woken()
        except BaseException:
            outbox.send()  # so that the call starts before it is cancelled
            thread.soon(call.cancel)
            raise
        return call.result.unwrap()


class Outbox:
    """Calls that are handed over to a client's thread together."""

    def __init__(
        self, thread: ClientThread, schedule: Callable[[Callable[[], None]], object] | None = None
    ) -> None:
        """With the ``schedule`` of an event loop, calls wait for those that its other ready tasks make."""
        self.thread = thread
        self._schedule = schedule
        self._calls: list[_Call[Any]] = []

    def add(self, call: _Call[Any]) -> None:
        self._calls.append(call)
        if self._schedule is None:
            self.send()
        elif len(self._calls) == 1:
            self._schedule(partial(self._schedule, self.send))  # those tasks may wake or start others

    def send(self) -> None:
        calls, self._calls = self._calls, []
        if calls and not self.thread.soon(partial(_start_all, calls)):
            for call in calls:
                call._end(outcome.Error(_closed()))


def _start_all(calls: Sequence[_Call[Any]]) -> None:
    for call in calls:
        call.start()


class _Call[T](ABC):
    """A call from another thread, which runs in the client's thread and then wakes its caller."""

    def __init__(self, around: Sequence[Block[Any]]) -> None:
        self.result: outcome.Outcome[T]
        self.wake: Callable[[], object]
        self._around = around

    def start(self) -> None:
        if self._around and (loss := self._loss()) is not None:
            self._end(outcome.Error(loss))
            return
        for block in self._around:
            block.calls.add(self)
        self._begin()

    @abstractmethod
    def _begin(self) -> None: ...

    @abstractmethod
    def cancel(self) -> None:
        """Interrupt the call, unless it has ended."""

    def _loss(self) -> LeaseLost | None:
        leases = (lease for block in self._around for lease in block.leases)
        return next((lease.loss() for lease in leases if lease.scope.cancel_called), None)

    def _interruption(self) -> Exception:
        return self._loss() or NotSent("the call was interrupted")

    def _end(self, result: outcome.Outcome[T]) -> None:
        for block in self._around:
            block.calls.discard(self)
        self.result = result
        self.wake()


class _TaskCall[T](_Call[T]):
    """A call of a coroutine function, which runs as a task."""

    def __init__(self, function: Callable[[], Awaitable[T]], around: Sequence[Block[Any]]) -> None:
        super().__init__(around)
        self._function = function
        self._scope = trio.CancelScope()
        self._context = copy_context()

    def _begin(self) -> None:
        # A system task outlives the client, so an offer in flight at ``close`` can raise ``OfferUnknown``.
        try:
            trio.lowlevel.spawn_system_task(self._run, context=self._context)
        except RuntimeError:  # trio is ending
            self._end(outcome.Error(_closed()))

    def cancel(self) -> None:
        self._scope.cancel()

    async def _run(self) -> None:
        result = await outcome.acapture(self._guarded)
        is_cancelled = isinstance(result, outcome.Error) and isinstance(result.error, trio.Cancelled)
        self._end(outcome.Error(_closed()) if is_cancelled else result)

    async def _guarded(self) -> T:
        if not self._around or self._loss() is None:  # a lease may have been lost since ``start``
            with self._scope:
                return await self._function()
        raise self._interruption()


class _OfferCall(_Call[Verdict | JournalError]):
    """A call of ``Journal.offer``. It queues the offer, which the thread's inbox then flushes."""

    def __init__(
        self, journal: Journal, offer: Offer, timeout_s: Timeout, around: Sequence[Block[Any]]
    ) -> None:
        super().__init__(around)
        self._journal = journal
        self._offer = offer
        self._timeout_s = timeout_s
        self._waiter = Waiter()

    def _begin(self) -> None:
        submitter = self._journal._submitter
        try:
            deadline = submitter.deadline(self._journal._timeout(self._timeout_s))
            pending = submitter.enqueue(self._offer, self._waiter, deadline)
        except Exception as error:
            self._end(outcome.Error(error))
        else:
            self._waiter.wake = lambda: self._end(outcome.Value(pending.result))

    def cancel(self) -> None:
        if self._waiter.wake is not None:
            self._journal._submitter.cancel(self._waiter)
            self._end(outcome.Error(self._interruption()))


class _GetCall(_Call[GetReply | None]):
    """A get that shares its request with others. None as its result means that it must be repeated alone."""

    def __init__(
        self, journal: Journal, keys: Sequence[bytes], terms: Terms, around: Sequence[Block[Any]]
    ) -> None:
        super().__init__(around)
        self._batcher = journal._reads.batcher
        self.get = QueuedGet(keys, terms, self._answer)

    def _begin(self) -> None:
        try:
            self._batcher.add(self.get)
        except Exception as error:  # such as a timeout that is not a number
            self.get.answer(error)

    def _answer(self, result: Result) -> None:
        self._end(outcome.Error(result) if isinstance(result, Exception) else outcome.Value(result))

    def cancel(self) -> None:
        if self.get.done is not None:
            self.get.cancel()
            self._end(outcome.Error(self._interruption()))


_entered: ContextVar[tuple[Block[Any], ...]] = ContextVar("journal.client.portal", default=())
"""The ``with`` blocks around the caller that hold a lease, and are cancelled if it is lost."""


def _forget_ended_blocks() -> None:
    """Remove the ended blocks from the caller's context. A task that one of them started stays fenced."""
    blocks = _entered.get()
    if ended := [block for block in blocks if block._is_over]:
        _entered.set(tuple([block for block in blocks if block not in ended]))
        for block in ended:
            if block._is_left_elsewhere and block._is_entered_by_caller():
                block._remove_fences()


class Block[T]:
    """Adapts a context manager of the trio client, such as a lock, to a ``with`` block in another thread.

    One task in the client's thread enters and exits the manager, as cancel scopes require. If the lease is
    lost, that task delays the exit until the ``with`` block ends, so nothing is released while it still runs.
    """

    def __init__(self, portal: Portal, manager: Callable[[Journal], AbstractAsyncContextManager[T]]) -> None:
        self.thread = portal.thread
        self.leases: list[Lease] = []
        self.calls: set[_Call[Any]] = set()
        """The block's calls in progress."""
        self.body_wait_scope = trio.CancelScope(shield=True)
        self._portal = portal
        self._manager = manager
        self._caller = portal.caller()
        self._caller_thread = threading.current_thread()
        self._fences: list[Fence] = []
        self._is_left_elsewhere = False
        """True if the block has ended, and the context that entered it may still have its fences."""
        self._on_loss: Callable[[], object] = lambda: None
        self._is_interrupted = False
        self._is_over = False
        self._scope = trio.CancelScope()
        self._entered = trio.Event()
        self._leave = trio.Event()
        self._left = trio.Event()
        self._is_started = False
        self._value: T
        self._body_error: BaseException | None = None
        self._is_suppressed = False
        self._error: BaseException | None = None

    def encloses_caller(self, portal: Portal) -> bool:
        is_lifted = any(fence in LIFTED.get() for fence in self._fences)
        return not self._is_over and not is_lifted and self._caller is portal.caller()

    def _is_entered_by_caller(self) -> bool:
        return self._caller_thread is threading.current_thread() and self._caller is self._portal.caller()

    def _remove_fences(self) -> None:
        for fence in self._fences:
            remove_fence(fence)

    async def enter(self, on_loss: Callable[[], object] = lambda: None) -> T:
        """Enter the context manager. If a lease is lost, the client's thread calls ``on_loss``."""
        self._on_loss = on_loss
        try:
            await self._portal.run(self.thread, self._start)
        except GeneratorExit:
            self.abandon()
            raise
        except BaseException:  # the wait may have been interrupted after the manager was entered
            self.abandon()
            if not self.thread.is_inherited and not self.thread.is_current:
                with suppress(NotSent):
                    await self._portal.unguarded(self.thread, self._await_end)
            raise
        if self._is_interrupted:  # the lease was lost before the block began
            await self.leave(None)
        if self.leases:
            _forget_ended_blocks()
            _entered.set((*_entered.get(), self))
        for fence in self._fences:
            add_fence(fence)
        return self._value

    async def leave(self, error: BaseException | None) -> bool:
        """Exit the context manager with the block's exception, if any; return whether it was suppressed."""
        self._is_left_elsewhere = self not in _entered.get() or not self._is_entered_by_caller()
        self._is_over = True
        self._remove_fences()
        _forget_ended_blocks()
        if self.thread.is_inherited:
            return False
        self._body_error = error
        self.thread.soon(self._leave.set)
        try:
            await self._portal.unguarded(self.thread, self._left.wait)
        except NotSent:
            if error is None:
                raise
            return False
        if self._error is not None and self._error is not error:
            raise self._error
        return self._is_suppressed

    def abandon(self) -> None:
        """Exit the context manager as if the ``with`` block were cancelled, and do not wait for that."""
        self._is_over = self._is_left_elsewhere = True
        self.thread.soon(self._scope.cancel)
        self.thread.soon(self.body_wait_scope.cancel)

    # In the client's thread:

    async def _start(self) -> None:
        if self.thread.is_stopped:
            raise _closed()
        self._is_started = True
        self.thread.blocks.add(self)
        self.thread.nursery.start_soon(self._hold_open)
        await self._entered.wait()
        if self._error is not None:
            raise self._error

    async def _await_end(self) -> None:
        await trio.lowlevel.checkpoint()  # ``_start`` may have been spawned in the same round
        if self._is_started:
            await self._left.wait()

    async def _hold_open(self) -> None:
        CANCELLING_LEASES.set(self.leases)
        outer_fences = FENCES.get()
        try:
            with self._scope:
                async with self._manager(self.thread.journal) as self._value:
                    self._fences = [fence for fence in FENCES.get() if fence not in outer_fences]
                    self._entered.set()
                    await self._await_block()
                self._is_suppressed = self._body_error is not None
        except BaseException as error:
            if isinstance(error, trio.Cancelled) and error is not self._body_error:
                self._error = _closed()
                raise
            self._error = error
        finally:
            self.thread.blocks.discard(self)
            self._entered.set()
            self._left.set()

    async def _await_block(self) -> None:
        try:
            await self._leave.wait()
        except trio.Cancelled:
            if self.leases:
                self._is_interrupted = True
                self._on_loss()
                # If the client is stopping, the calls end by themselves and report their own outcome.
                if not self.thread.is_stopped:
                    for call in list(self.calls):
                        call.cancel()
                with self.body_wait_scope:
                    await self._leave.wait()
            if self._body_error is None:
                raise
        if self._body_error is not None:
            raise self._body_error
