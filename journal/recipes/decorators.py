"""Decorators that make one recipe work with ``journal.client``, ``journal.aio`` and ``journal.sync``.

A recipe is written once, for the trio client. With the other two, it runs in the client's thread.
"""

from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager
from functools import wraps
from typing import Any, Concatenate, Protocol, cast, overload

from journal.client import Journal, Transaction
from journal.client.facade import Facade
lazy from journal.aio import AsyncJournal
lazy from journal.sync import SyncJournal


class Call[**P, T](Protocol):
    """A recipe that is a function: ``await`` it, except with ``journal.sync``."""

    @overload
    def __call__(
        self, journal: Journal | AsyncJournal, /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...
    @overload
    def __call__(self, journal: SyncJournal, /, *args: P.args, **kwargs: P.kwargs) -> T: ...


class Block[**P, T](Protocol):
    """A recipe that is a context manager: use ``async with``, or ``with`` for ``journal.sync``."""

    @overload
    def __call__(
        self, journal: Journal | AsyncJournal, /, *args: P.args, **kwargs: P.kwargs
    ) -> AbstractAsyncContextManager[T]: ...
    @overload
    def __call__(
        self, journal: SyncJournal, /, *args: P.args, **kwargs: P.kwargs
    ) -> AbstractContextManager[T]: ...


def check_client(journal: object) -> None:
    if not isinstance(journal, Journal | Facade):
        raise TypeError(f"a recipe expected a client from connect, got {type(journal).__name__}")


def transaction_of(target: object) -> Transaction | None:
    """Return ``target`` if it is a transaction, or the one that a ``SyncTransaction`` wraps."""
    transaction = getattr(target, "_transaction", target)
    return transaction if isinstance(transaction, Transaction) else None


def call[**P, T](recipe: Callable[Concatenate[Journal, P], Coroutine[Any, Any, T]]) -> Call[P, T]:
    """Make a coroutine function for the trio client callable with the asyncio and blocking clients too."""

    @wraps(recipe)
    def either(journal: Journal | AsyncJournal | SyncJournal, *args: Any, **kwargs: Any) -> Any:
        if isinstance(journal, Journal):
            return recipe(journal, *args, **kwargs)
        check_client(journal)
        return journal.call(recipe, *args, **kwargs)

    return cast("Call[P, T]", either)


def block[**P, T](recipe: Callable[Concatenate[Journal, P], AsyncIterator[T]]) -> Block[P, T]:
    """Turn an asynchronous generator that yields once into a context manager for all three clients."""
    manager = asynccontextmanager(recipe)

    @wraps(recipe)
    def either(journal: Journal | AsyncJournal | SyncJournal, *args: Any, **kwargs: Any) -> Any:
        if isinstance(journal, Journal):
            return manager(journal, *args, **kwargs)
        check_client(journal)
        return journal.hold(manager, *args, **kwargs)

    return cast("Block[P, T]", either)
