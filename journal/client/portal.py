"""The caller's side of a client that runs in another thread: ``journal.sync`` and ``journal.aio``.

It is written once, as coroutines that wait only in ``Portal.signal``. Under asyncio that suspends the task.
For ``journal.sync`` it blocks the thread, so those coroutines never suspend, and run to completion in one
step.
"""

import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any

import trio

from journal.client.client_thread import ClientThread, Settings, closed_error, stop_all
from journal.client.fences import FENCES, LIFTED, Fence, add_fence, remove_fence
from journal.client.handover import Call, GetCall, OfferCall, Outbox, TaskCall
from journal.client.journal import DEFAULT, Journal, Timeout, revision_of
from journal.client.leases import CANCELLING_LEASES, Lease
from journal.client.turns import Signal
from journal.connection import Consistency, GetReply, NotSent
from journal.errors import InvalidRequest
from journal.offers import Offer
lazy from journal.types import Revision


class Portal(ABC):
    """A handle for calls into a client's thread. The client stops when its portal is garbage-collected."""

    def __init__(self, endpoints: Sequence[str] | str, settings: Settings) -> None:
        self._endpoints = endpoints
        self._settings = settings
        self._latest = ClientThread(endpoints, settings)
        self._threads = threads = {self._latest.process: self._latest}
        weakref.finalize(self, stop_all, threads.values()).atexit = False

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
        return ClientThread(self._endpoints, settings, parent)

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
        return await self._hand_over(thread, TaskCall(function, around))

    async def offer(self, offer: Offer, *, timeout_s: Timeout = DEFAULT) -> Revision:
        """Like ``call(Journal.offer, ...)``, but without a task in the client's thread."""
        thread = self.thread
        around = self._around(thread)
        if FENCES.get():
            return await self.call(Journal.offer, offer, timeout_s=timeout_s)
        return revision_of(await self._hand_over(thread, OfferCall(thread.journal, offer, timeout_s, around)))

    async def _offer_expiring(self, offer: Offer, ttls: Mapping[int, float], timeout_s: Timeout) -> Revision:
        return await self.call(Journal._offer_expiring, offer, ttls, timeout_s)

    async def get(
        self, keys: Sequence[bytes], at: int | None, consistency: Consistency, timeout_s: float | None
    ) -> GetReply:
        """Like ``GetBatcher.get``, but without a task in the client's thread."""
        thread = self.thread
        call = GetCall(thread.journal, keys, (at, consistency, timeout_s), self._around(thread))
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

    async def _hand_over[T](self, thread: ClientThread, call: Call[T]) -> T:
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
        self.calls: set[Call[Any]] = set()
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
            raise closed_error()
        self._is_started = True
        self.thread.block_waits.add(self.body_wait_scope)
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
                self._error = closed_error()
                raise
            self._error = error
        finally:
            self.thread.block_waits.discard(self.body_wait_scope)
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
