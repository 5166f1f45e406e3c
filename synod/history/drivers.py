"""One interface to the trio, asyncio and blocking clients, so that a workload is written once for all."""

import asyncio
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, Protocol, cast

import trio

from journal.aio import AsyncJournal
from journal.client import Journal, OfferUnknown, Transaction
from journal.client.facade import finish
from journal.errors import JournalError
from journal.sync import SyncJournal, SyncTransaction

type Call[T] = Callable[[], Coroutine[Any, Any, T]]
type Function = Callable[[Transaction], Coroutine[Any, Any, Any]]


class Driver(Protocol):
    """A client, and the means of concurrency that its users have."""

    async def transact(self, function: Function, **terms: Any) -> Any: ...

    async def resolve(self, unknown: OfferUnknown) -> Any: ...

    async def gather[T](self, *calls: Call[T]) -> list[T]:
        """Make the calls concurrently, and return their results. Raises the error of one."""

    async def sleep(self, seconds: float) -> None: ...

    async def cancel_after(self, seconds: float, call: Call[object]) -> None: ...


class TrioDriver:
    def __init__(self, journal: Journal) -> None:
        self._journal = journal

    async def transact(self, function: Function, **terms: Any) -> Any:
        return await self._journal.transact(function, **terms)

    async def resolve(self, unknown: OfferUnknown) -> Any:
        return await self._journal.resolve(unknown)

    async def gather[T](self, *calls: Call[T]) -> list[T]:
        results: dict[int, T] = {}

        async def run(index: int) -> None:
            results[index] = await calls[index]()

        try:
            async with trio.open_nursery() as nursery:
                for index in range(len(calls)):
                    nursery.start_soon(run, index)
        except ExceptionGroup as group:
            if group.split(JournalError)[1]:
                raise
            raise group.exceptions[0] from None
        return [results[index] for index in range(len(calls))]

    async def sleep(self, seconds: float) -> None:
        await trio.sleep(seconds)

    async def cancel_after(self, seconds: float, call: Call[object]) -> None:
        with trio.move_on_after(seconds):
            await call()


class AsyncioDriver:
    def __init__(self, journal: AsyncJournal) -> None:
        self._journal = journal

    async def transact(self, function: Function, **terms: Any) -> Any:
        return await self._journal.transact(function, **terms)

    async def resolve(self, unknown: OfferUnknown) -> Any:
        return await self._journal.resolve(unknown)

    async def gather[T](self, *calls: Call[T]) -> list[T]:
        return await asyncio.gather(*(call() for call in calls))

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def cancel_after(self, seconds: float, call: Call[object]) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await call()


class ThreadDriver:
    """Its coroutines block their thread, and never suspend: run them with ``finish``."""

    def __init__(self, journal: SyncJournal) -> None:
        self._journal = journal

    async def transact(self, function: Function, **terms: Any) -> Any:
        def run(transaction: SyncTransaction) -> Any:
            return finish(function(cast("Transaction", _AwaitableReads(transaction))))

        return self._journal.transact(run, **terms)

    async def resolve(self, unknown: OfferUnknown) -> Any:
        return self._journal.resolve(unknown)

    async def gather[T](self, *calls: Call[T]) -> list[T]:
        with ThreadPoolExecutor(len(calls)) as threads:
            return [*threads.map(lambda call: finish(call()), calls)]

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    async def cancel_after(self, seconds: float, call: Call[object]) -> None:
        await call()  # a thread cannot be cancelled


class _AwaitableReads:
    """A blocking transaction with the interface of ``Transaction``."""

    def __init__(self, transaction: SyncTransaction) -> None:
        self._transaction = transaction

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._transaction, name)
        return partial(_call, member) if name in ("get", "get_many", "record", "scan") else member


async def _call[T](method: Callable[..., T], /, *arguments: Any, **named: Any) -> T:
    return method(*arguments, **named)
