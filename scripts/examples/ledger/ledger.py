"""A ledger with an index, an outbox and a view. It stays exact while nodes and its own processes are killed.

python scripts/examples/ledger/ledger.py 127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
"""

import asyncio
import json
import random
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from uuid import UUID, uuid4

from journal import recipes
from journal.aio import AsyncJournal, connect
from journal.client import OfferUnknown, Transaction, Unavailable
from journal.commits import Commit
from journal.keys import TupleKeys
from journal.offers import Put

# ("balance", account)           its balance
# ("entry", account, number)     the index: an account's transfers, in order
# ("rank", balance, account)     the view: accounts, ordered by balance
# ("notified", transfer)         written when the transfer's notification leaves the outbox
KEYS = TupleKeys(b"example/ledger/")
OUTBOX, RANKING = b"example/ledger/outbox", b"example/ledger/ranking"
RETRY_S = 0.1


class Overdrawn(Exception):
    pass


class Ledger:
    def __init__(self, journal: AsyncJournal) -> None:
        self.journal = journal

    async def open_account(self, account: str, balance: int) -> None:
        async def create(transaction: Transaction) -> None:
            if await transaction.get(key := KEYS.pack(("balance", account))) is None:
                transaction.put(key, b"%d" % balance)

        await self._transact(create)

    async def transfer(self, source: str, target: str, amount: int) -> UUID:
        """Move money, add to both statements and queue a notification: all, or nothing."""
        transfer = uuid4()

        async def book(transaction: Transaction, account: str, change: int) -> None:
            key, entries = KEYS.pack(("balance", account)), KEYS.range(("entry", account))
            balance = int(await transaction.get(key) or 0) + change
            if balance < 0:
                raise Overdrawn(account)
            last = await transaction.scan(*entries, limit=1, reverse=True)
            number = KEYS.unpack(last[0][0])[2] + 1 if last else 1
            transaction.put(key, b"%d" % balance)
            transaction.put(
                KEYS.pack(("entry", account, number)), json.dumps([str(transfer), change]).encode()
            )

        async def move(transaction: Transaction) -> UUID:
            await book(transaction, source, -amount)
            await book(transaction, target, amount)
            recipes.enqueue(transaction, OUTBOX, transfer.bytes)
            return transfer

        return await self._transact(move)

    async def statement(self, account: str) -> list[tuple[UUID, int]]:
        """Return an account's transfers and what each added, oldest first."""
        reply = await self.journal.scan(*KEYS.range(("entry", account)), timeout_s=None)
        entries = [json.loads(record.value) for _key, record in reply.items]
        return [(UUID(transfer), change) for transfer, change in entries]

    async def ranking(self) -> list[tuple[int, str]]:
        """Return (balance, account), richest first, with every transfer that has returned."""
        while True:
            with suppress(Unavailable, OfferUnknown):
                await recipes.caught_up(self.journal, RANKING)
                reply = await self.journal.scan(*KEYS.range(("rank",)), reverse=True)
                return [KEYS.unpack(key)[1:] for key, _record in reply.items]
            await asyncio.sleep(RETRY_S)

    async def maintain_ranking(self) -> None:
        """Keep the view up to date, until cancelled. Any number of processes may do this."""

        async def update(transaction: Transaction, commit: Commit) -> None:
            for change in commit.changes:
                _, account = KEYS.unpack(change.key)
                if change.previous is not None:
                    transaction.delete(KEYS.pack(("rank", int(change.previous), account)))
                if change.value is not None:
                    transaction.put(KEYS.pack(("rank", int(change.value), account)), b"")

        balances, start = KEYS.pack(("balance",)), await self._before_first_account()
        await recipes.consume(self.journal, RANKING, update, prefixes=[balances], previous=True, after=start)

    async def send_notifications(self, send: Callable[[UUID], Awaitable[None]]) -> None:
        """Empty the outbox, until cancelled. After a failure, ``send`` may get a transfer again."""
        while True:
            try:
                async with recipes.take(self.journal, OUTBOX, ttl_s=2) as taken:
                    await send(transfer := UUID(bytes=taken.value))
                    taken.results.append(Put(KEYS.pack(("notified", transfer)), b"%d" % taken.attempts))
            except OSError, Unavailable, OfferUnknown, recipes.LeaseLost:
                await asyncio.sleep(RETRY_S)

    async def _before_first_account(self) -> int:
        """Return the revision at which a new view starts. Older history may be compacted."""
        while True:
            with suppress(Unavailable):
                now = await self.journal.revision()
                balances = await self.journal.scan(*KEYS.range(("balance",)))
                return min([now, *(record.create - 1 for _, record in balances.items)])
            await asyncio.sleep(RETRY_S)

    async def _transact[T](self, function: Callable[[Transaction], Awaitable[T]]) -> T:
        """Commit a transaction exactly once, however long the journal is unavailable."""
        while True:
            with suppress(Unavailable):  # not committed
                try:
                    return await self.journal.transact(function)
                except OfferUnknown as unknown:  # a blind retry could commit it twice
                    result: T = await self.journal.resolve(unknown)
                    return result
            await asyncio.sleep(RETRY_S)


async def main(endpoints: str) -> None:
    async def send(transfer: UUID) -> None:
        print("notified of", transfer)

    async with connect(endpoints) as journal, asyncio.TaskGroup() as tasks:
        ledger, accounts = Ledger(journal), ["ann", "anna", "bob"]
        workers = [
            tasks.create_task(work) for work in (ledger.maintain_ranking(), ledger.send_notifications(send))
        ]
        for account in accounts:
            await ledger.open_account(account, 100)
        for _ in range(5):
            source, target = random.sample(accounts, 2)
            with suppress(Overdrawn):
                transfer = await ledger.transfer(source, target, random.randint(1, 20))
                await recipes.wait_for(journal, KEYS.pack(("notified", transfer)))
        print("ann's changes:", [change for _transfer, change in await ledger.statement("ann")])
        print("ranking:", await ledger.ranking())
        for worker in workers:
            worker.cancel()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
