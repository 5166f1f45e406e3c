"""Calls that another thread hands over to a client's thread.

A call is one hand-over to the client's thread and one back, and concurrent calls share them (``Outbox``,
``Inbox``). It runs there as a task, except for an offer and a transaction's get: the hand-over queues those,
and their response wakes the caller.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from contextvars import copy_context
from functools import partial
from typing import Any, Protocol

import outcome
import trio

from journal.client.client_thread import ClientThread, closed_error
from journal.client.errors import LeaseLost
from journal.client.get_batching import QueuedGet, Result, Terms
from journal.client.journal import Journal, Timeout
from journal.client.leases import Lease
from journal.client.pending import Waiter
from journal.connection import GetReply, NotSent
from journal.errors import JournalError
from journal.offers import Offer, Verdict


class Enclosing(Protocol):
    """A ``with`` block around a call. The loss of one of its leases interrupts its calls."""

    leases: list[Lease]
    calls: set[Call[Any]]


class Outbox:
    """Calls that are handed over to a client's thread together."""

    def __init__(
        self, thread: ClientThread, schedule: Callable[[Callable[[], object]], object] | None = None
    ) -> None:
        """With the ``schedule`` of an event loop, calls wait for those that its other ready tasks make."""
        self.thread = thread
        self._schedule = schedule
        self._calls: list[Call[Any]] = []

    def add(self, call: Call[Any]) -> None:
        self._calls.append(call)
        if self._schedule is None:
            self.send()
        elif len(self._calls) == 1:
            self._schedule(partial(self._schedule, self.send))  # those tasks may wake or start others

    def send(self) -> None:
        calls, self._calls = self._calls, []
        if calls and not self.thread.soon(partial(_start_all, calls)):
            for call in calls:
                call.end(outcome.Error(closed_error()))


def _start_all(calls: Sequence[Call[Any]]) -> None:
    for call in calls:
        call.start()


class Call[T](ABC):
    """A call from another thread, which runs in the client's thread and then wakes its caller."""

    def __init__(self, around: Sequence[Enclosing]) -> None:
        self.result: outcome.Outcome[T]
        self.wake: Callable[[], object]
        self._around = around

    def start(self) -> None:
        if self._around and (loss := self._loss()) is not None:
            self.end(outcome.Error(loss))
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

    def end(self, result: outcome.Outcome[T]) -> None:
        for block in self._around:
            block.calls.discard(self)
        self.result = result
        self.wake()


class TaskCall[T](Call[T]):
    """A call of a coroutine function, which runs as a task."""

    def __init__(self, function: Callable[[], Awaitable[T]], around: Sequence[Enclosing]) -> None:
        super().__init__(around)
        self._function = function
        self._scope = trio.CancelScope()
        self._context = copy_context()

    def _begin(self) -> None:
        # A system task outlives the client, so an offer in flight at ``close`` can raise ``OfferUnknown``.
        try:
            trio.lowlevel.spawn_system_task(self._run, context=self._context)
        except RuntimeError:  # trio is ending
            self.end(outcome.Error(closed_error()))

    def cancel(self) -> None:
        self._scope.cancel()

    async def _run(self) -> None:
        result = await outcome.acapture(self._guarded)
        is_cancelled = isinstance(result, outcome.Error) and isinstance(result.error, trio.Cancelled)
        self.end(outcome.Error(closed_error()) if is_cancelled else result)

    async def _guarded(self) -> T:
        if not self._around or self._loss() is None:  # a lease may have been lost since ``start``
            with self._scope:
                return await self._function()
        raise self._interruption()


class OfferCall(Call[Verdict | JournalError]):
    """A call of ``Journal.offer``. It queues the offer, which the thread's inbox then flushes."""

    def __init__(
        self, journal: Journal, offer: Offer, timeout_s: Timeout, around: Sequence[Enclosing]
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
            self.end(outcome.Error(error))
        else:
            self._waiter.wake = lambda: self.end(outcome.Value(pending.result))

    def cancel(self) -> None:
        if self._waiter.wake is not None:
            self._journal._submitter.cancel(self._waiter)
            self.end(outcome.Error(self._interruption()))


class GetCall(Call[GetReply | None]):
    """A get that shares its request with others. None as its result means that it must be repeated alone."""

    def __init__(
        self, journal: Journal, keys: Sequence[bytes], terms: Terms, around: Sequence[Enclosing]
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
        self.end(outcome.Error(result) if isinstance(result, Exception) else outcome.Value(result))

    def cancel(self) -> None:
        if self.get.done is not None:
            self.get.cancel()
            self.end(outcome.Error(self._interruption()))
