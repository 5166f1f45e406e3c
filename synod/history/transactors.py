"""The workload of ``transact``: transfers, list appends and scans, as an application would write them.

Its functions read concurrently, and several workers share one client. The accounts and the lists are those of
the workloads ``bank`` and ``lists``, so they meet those clients' offers, and have the same invariants.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from journal.client import OfferUnknown, Transaction
from journal.errors import JournalError
from journal.offers import prefix_range
from synod.history.drivers import Call, Driver
from synod.history.invariants import BALANCE
from synod.history.workloads import BANK, LIST_ELEMENTS_MAX

SHELF = [b"shelf/%d" % i for i in range(8)]
REPLICATED = (b"bank/", b"list/", b"shelf/")
"""The prefixes of the replica from which some transactions read."""
STAGGER_S = 0.005
"""The longest delay of a concurrent read. Reads that start together may share one request."""


class Overdrawn(Exception):
    """A transfer's function raises this if the account holds too little."""


@dataclass(slots=True)
class Transactor:
    """One worker. ``name`` is unique among all workers of all processes."""

    driver: Driver
    replica: object
    rng: random.Random
    name: str
    generation: int = 0

    async def run(self, pause_s: float, is_stopped: Callable[[], bool]) -> None:
        while not is_stopped():
            if self.rng.random() < 0.1:
                await self.driver.cancel_after(self.rng.uniform(0, 0.03), self._step)
            else:
                await self._step()
            await self.driver.sleep(self.rng.uniform(0, 2 * pause_s))

    async def _step(self) -> None:
        function = self.rng.choice([self.transfer, self.transfer, self.append, self.audit, self.rearrange])
        terms: dict[str, Any] = {}
        if self.rng.random() < 0.3:
            terms["replica"] = self.replica
        if self.rng.random() < 0.15:
            terms["timeout_s"] = self.rng.uniform(0.002, 0.3)
        with suppress(JournalError, Overdrawn):  # the checker judges every ending
            try:
                await self.driver.transact(function, **terms)
            except OfferUnknown as unknown:
                await self.driver.resolve(unknown)

    async def transfer(self, transaction: Transaction) -> None:
        """Move money between two accounts. Some runs raise, and some write nothing."""
        accounts = self.rng.sample(BANK, 2)
        if self.rng.random() < 0.2:
            values = await transaction.get_many(accounts)
        else:
            values = await self._concurrently(*(self._reader(transaction, key) for key in accounts))
        if values[0] is None or values[1] is None:
            for key in BANK:
                transaction.put(key, b"%d" % BALANCE)
            return
        amount = self.rng.choice([0, 1, 5, 20, BALANCE])
        if amount > int(values[0]):
            raise Overdrawn
        if amount:
            transaction.put(accounts[0], b"%d" % (int(values[0]) - amount))
            transaction.put(accounts[1], b"%d" % (int(values[1]) + amount))

    async def append(self, transaction: Transaction) -> None:
        """Read two lists, and append to one."""
        keys = [b"list/%d/%d" % (number, self.generation) for number in self.rng.sample(range(2), 2)]
        value, _ = await self._concurrently(*(self._reader(transaction, key) for key in keys))
        if (value or b"").count(b",") >= LIST_ELEMENTS_MAX:
            self.generation += 1
            return
        transaction.put(keys[0], (value or b"") + b"%s:%d," % (self.name.encode(), self.rng.randrange(10**9)))
        await transaction.get(keys[0])

    async def audit(self, transaction: Transaction) -> None:
        """Read all accounts, and write nothing."""
        scan = partial(transaction.scan, *prefix_range(b"bank/"))
        await self._concurrently(scan, self._reader(transaction, self.rng.choice(BANK)))

    async def rearrange(self, transaction: Transaction) -> None:
        """Scan, write and scan again, with limits and in both directions, among keys that come and go."""
        await self._concurrently(self._scanner(transaction), self._scanner(transaction))
        for _ in range(self.rng.randrange(4)):
            draw, key = self.rng.random(), self.rng.choice(SHELF)
            value = b"%d" % self.rng.randrange(10**6)
            if draw < 0.6:
                transaction.put(key, value)
            elif draw < 0.7:
                transaction.put(key, value, ttl_s=1.0)
            elif draw < 0.9:
                transaction.delete(key)
            else:
                transaction.delete_range(*sorted(self.rng.sample(SHELF, 2)))
            reads: list[Call[Any]] = [self._scanner(transaction), partial(transaction.get, key)]
            await self.rng.choice(reads)()

    def _scanner(self, transaction: Transaction) -> Call[Any]:
        start, end = sorted(self.rng.sample([*SHELF, b"shelf0"], 2))
        limit, reverse = self.rng.choice([None, 1, 2, 3]), self.rng.random() < 0.5
        return partial(transaction.scan, start, end, limit, reverse=reverse)

    def _reader(self, transaction: Transaction, key: bytes) -> Call[bytes | None]:
        """Return one of the ways to read the value of ``key``."""

        async def by_record() -> bytes | None:
            record = await transaction.record(key)
            return None if record is None else record.value

        async def by_scan() -> bytes | None:
            return dict(await transaction.scan(key, key + b"\0")).get(key)

        readers: list[Call[bytes | None]] = [partial(transaction.get, key), by_record, by_scan]
        return self.rng.choice(readers)

    async def _concurrently(self, *reads: Call[Any]) -> list[Any]:
        async def delayed(read: Call[Any], delay_s: float) -> Any:
            if delay_s:
                await self.driver.sleep(delay_s)
            return await read()

        calls = [
            partial(delayed, read, self.rng.choice([0, self.rng.uniform(0, STAGGER_S)])) for read in reads
        ]
        return await self.driver.gather(*calls)
