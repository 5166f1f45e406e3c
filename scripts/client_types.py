"""The types that users of the clients see. mypy checks this file; nothing runs it."""

from typing import assert_type

from journal import aio, recipes, sync
from journal.client import TailMessage, Transaction
from journal.commits import Commit
from journal.types import Revision
from journal.versions import Record


def blocking(journal: sync.SyncJournal) -> None:
    assert_type(journal.get(b"a", timeout_s=1), Record | None)
    assert_type(recipes.count(journal, b"a"), int)
    journal.put("a", b"")  # type: ignore[arg-type]


async def awaiting(journal: aio.AsyncJournal) -> None:
    assert_type(await journal.get(b"a", timeout_s=1), Record | None)
    await journal.members(timeout=1)  # type: ignore[call-arg]
    aio.connect("", tsl="off")  # type: ignore[call-arg]
    async with recipes.lock(journal, b"a") as held, journal.tail() as tail:
        assert_type(held, recipes.Held)
        assert_type(await anext(tail), TailMessage)


async def consuming(blocking: sync.SyncJournal, awaiting: aio.AsyncJournal) -> None:
    def plain(transaction: sync.SyncTransaction, commit: Commit) -> None:
        assert_type(commit.changes[0].previous, bytes | None)
        recipes.enqueue(transaction, b"a", b"item")

    async def coroutine(transaction: Transaction, commit: Commit) -> None:
        recipes.enqueue(transaction, b"a", b"item")
        await recipes.enqueue(transaction, b"a", b"item")
        assert_type(await recipes.enqueue(awaiting, b"a", b"item"), Revision)

    recipes.consume(blocking, b"a", plain)
    await recipes.consume(awaiting, b"a", coroutine, previous=True)
    await recipes.consume(awaiting, b"a", plain)  # type: ignore[arg-type]
