"""Storage shared by connections and API destinations: a record, and beside it one encrypted value."""

from collections.abc import Awaitable, Callable

from cluster.codec import Record
from cluster.records.events import CONNECTIONS, DESTINATIONS, Connection, Destination, sealed_key
from cluster.update import Table, resolved, transact
from journal.client import Journal
from journal.client.transactions import Transaction
from journal.util.lazy import dataclass
from synod.api.ecs.calls import Call
from synod.api.events import store

RECORDS_MAX = 300
"""Of each kind."""


@dataclass(frozen=True, slots=True)
class Sealed[R: Record]:
    what: str
    table: Table[R]

    def not_found(self, name: str) -> Exception:
        return store.not_found(f"{self.what} {name} does not exist.")

    async def open(
        self, journal: Journal, name: str, within: Transaction | None = None
    ) -> tuple[R, str] | None:
        """Return a record and its secret, as of one revision. Raises ``JournalError``."""
        key = sealed_key(self.table.key(name))

        async def read(transaction: Transaction) -> tuple[R | None, bytes | None]:
            return await self.table.get(transaction, name), await transaction.get(key)

        record, value = await transact(journal if within is None else within, read)
        return (record, (await journal.open_sealed(key, value)).decode()) if record and value else None

    async def write(
        self, call: Call, new: R | None, decide: Callable[[R, str], tuple[R, str] | Awaitable[tuple[R, str]]]
    ) -> R:
        """Create the call's record from ``new``, or else change it. ``decide`` may run again."""
        journal, name = call.api.journal, call.get("Name")
        key = self.table.key(name)

        async def write(transaction: Transaction) -> R:
            if new and await self.table.get(transaction, name):
                raise store.already_exists(f"{self.what} {name}")
            if new and len(await self.table.list(transaction)) >= RECORDS_MAX:
                raise store.too_many(
                    f"{self.what} {name} cannot be created: there can be at most {RECORDS_MAX}."
                )
            old = (new, "") if new else await self.open(journal, name, transaction)
            if old is None:
                raise self.not_found(name)
            record, secret = await resolved(decide(*old))
            transaction.put(key, record.pack())
            transaction.put(sealed_key(key), await journal.seal(sealed_key(key), secret.encode()))
            return record

        return await transact(journal, write, f"{call.operation} {name}")

    async def delete(self, call: Call) -> bytes:
        """Delete the call's record, and return it undecoded: it may be invalid."""
        name = call.get("Name")
        key = self.table.key(name)

        async def delete(transaction: Transaction) -> bytes:
            if (value := await transaction.get(key)) is None:
                raise self.not_found(name)
            transaction.delete(key)
            transaction.delete(sealed_key(key))
            return value

        return await transact(call.api.journal, delete, f"{call.operation} {name}")


CONNECTION = Sealed("Connection", Table(Connection, lambda name: CONNECTIONS + name.encode(), CONNECTIONS))
DESTINATION = Sealed(
    "API destination", Table(Destination, lambda name: DESTINATIONS + name.encode(), DESTINATIONS)
)
