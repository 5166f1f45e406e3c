"""The two ways to read, modify and write a record, retrying when another writer was faster.

* ``change`` is for replicated state: it decides from the local copy and submits an offer.
* ``Table`` is for records that are read on demand. Each method is one transaction, or, when it is given
  a transaction in place of the journal, part of that one (``transact``).

A change that involves both uses ``change`` with an async ``decide``, ``Table.read`` and ``Table.offer``.
In every case the deciding function may run several times, so it must have no side effects.
"""

import inspect
from collections.abc import Awaitable, Callable, Collection
from typing import Protocol

from cluster.codec import Record, RecordInvalid
from cluster.offers.common import label_of
from journal.client import Journal, OfferRejected
from journal.client.transactions import RETRIED, Transaction
from journal.errors import JournalError, Unavailable
from journal.offers import Delete, Offer, Put, Reason, prefix_range
from journal.types import Revision
from journal.util.lazy import dataclass

type Decide[S, T] = Callable[[S], tuple[Offer | None, T] | Awaitable[tuple[Offer | None, T]]]

ATTEMPTS_MAX = 50

FINAL = frozenset({Reason.TYPE, Reason.LIMIT})
"""Rejections that deciding again from a newer state cannot cure."""


class Contended(Unavailable):
    """Every attempt conflicted with another writer. Nothing was written."""


class SetAside(JournalError):
    """A record cannot be decoded. It is not treated as absent, or a write would replace what it holds."""

    def __init__(self, key: bytes, reason: str) -> None:
        self.key, self.reason = key.decode(errors="replace"), reason
        super().__init__(f"The record {self.key} is invalid ({reason}). Repair or delete it.")


class Replicated[S](Protocol):
    """A local copy of part of the journal, such as a ``cluster.feed.Feed``."""

    @property
    def state(self) -> S: ...
    async def reached(self, revision: int) -> object: ...


async def change[S, T](
    journal: Journal,
    feed: Replicated[S],
    decide: Decide[S, T],
    *,
    final: Collection[Reason] = FINAL,
) -> T:
    """Commit the offer that ``decide(state)`` returns; return its other value once ``feed`` shows the commit.

    None in place of an offer means that there is nothing to change. Raises ``Contended``, ``OfferRejected``
    for a reason in ``final``, and the other errors of ``Journal.offer``.
    """
    for _ in range(ATTEMPTS_MAX):
        offer, value = await resolved(decide(feed.state))
        if offer is None:
            return value
        try:
            revision = await journal.offer(offer)
        except OfferRejected as rejected:
            if rejected.receipt.reason in final:
                raise
            await feed.reached(await journal.revision())
        else:
            await feed.reached(revision)
            return value
    raise Contended(f"gave up after {ATTEMPTS_MAX} attempts that conflicted with other writers")


async def transact[T](
    source: Journal | Transaction, function: Callable[[Transaction], Awaitable[T]], label: str = ""
) -> T:
    """Run ``function`` in a new transaction, or in the given one. Errors as ``change``."""
    if isinstance(source, Transaction):
        return await function(source)
    try:
        return await source.transact(function, label=label_of(label))
    except OfferRejected as rejected:
        if rejected.receipt.reason in RETRIED:
            raise Contended(f"gave up after repeated conflicts with other writers: {rejected}") from None
        raise


@dataclass(frozen=True, slots=True)
class Table[R: Record]:
    """Records of one class, by name.

    One that cannot be decoded keeps its name: reading or updating it raises ``SetAside``, a listing leaves
    it out, and it can be deleted.
    """

    record: type[R]
    key: Callable[[str], bytes]
    prefix: bytes
    """Of all its keys."""
    unreadable: R | None = None
    """If given, such a record reads as this instead."""

    async def get(self, source: Journal | Transaction, name: str) -> R | None:
        key = self.key(name)
        return self.decode(key, await transact(source, lambda transaction: transaction.get(key)))

    async def list(
        self,
        source: Journal | Transaction,
        starting: str = "",
        report: Callable[[SetAside], object] = lambda _error: None,
    ) -> dict[str, R]:
        """Return the records in key order, by what follows the prefix: the name, unless keys are digests.

        A transaction that lists conflicts with any change to the table, so it can enforce a quota.
        """
        span, records = prefix_range(self.prefix + starting.encode()), {}
        for key, value in await transact(source, lambda transaction: transaction.scan(*span)):
            name = key[len(self.prefix) :].decode(errors="replace")
            try:
                if "/" not in name and (record := self.decode(key, value)):
                    records[name] = record
            except SetAside as error:
                report(error)
        return records

    async def create(self, source: Journal | Transaction, name: str, record: R, *, label: str = "") -> bool:
        """Write a record unless its name is taken; return whether it was written."""

        async def create(transaction: Transaction) -> bool:
            if is_free := await transaction.get(self.key(name)) is None:
                transaction.put(self.key(name), record.pack())
            return is_free

        return await transact(source, create, label)

    async def update(
        self,
        source: Journal | Transaction,
        name: str,
        decide: Callable[[R | None], Awaitable[R | None] | R | None],
        *,
        label: str = "",
    ) -> R | None:
        """Replace a record by ``decide(record)`` and return that. On both sides None means no record."""

        async def update(transaction: Transaction) -> R | None:
            old = await self.get(transaction, name)
            new: R | None = await resolved(decide(old))
            if new is None and old is not None:
                transaction.delete(self.key(name))
            elif new is not None and new != old:
                transaction.put(self.key(name), new.pack())
            return new

        return await transact(source, update, label)

    async def delete(self, source: Journal | Transaction, name: str, *, label: str = "") -> bool:
        """Delete a record; return whether there was one."""

        async def delete(transaction: Transaction) -> bool:
            if exists := await transaction.get(self.key(name)) is not None:
                transaction.delete(self.key(name))
            return exists

        return await transact(source, delete, label)

    async def read(self, journal: Journal, name: str) -> tuple[R | None, Revision]:
        """Return a record and the revision of its key (0: absent), for ``offer``."""
        found = await journal.get(self.key(name))
        return (self.decode(self.key(name), found.value), found.mod) if found else (None, Revision(0))

    def offer(self, name: str, record: R | None, revision: int, *, label: str = "") -> Offer:
        """Return the offer that writes a record (None: deletes it) if its key is still at ``revision``."""
        key = self.key(name)
        mutation = Delete(key) if record is None else Put(key, record.pack())
        return Offer((mutation,), expect=((key, revision),), label=label_of(label))

    def decode(self, key: bytes, value: bytes | None) -> R | None:
        """Return the record of a value that was read elsewhere. Raises ``SetAside``."""
        try:
            return None if value is None else self.record.unpack(value)
        except RecordInvalid as error:
            if self.unreadable is None:
                raise SetAside(key, str(error)) from None
            return self.unreadable


async def resolved[T](value: T | Awaitable[T]) -> T:
    """Return what a function returned that may or may not be async."""
    return await value if inspect.isawaitable(value) else value


async def seal(journal: Journal, offer: Offer, prefixes: tuple[bytes, ...]) -> Offer:
    """Return an offer with the values that it puts under ``prefixes`` encrypted. Raises ``JournalError``."""
    mutations = [
        mutation._replace(value=await journal.seal(mutation.key, mutation.value))
        if isinstance(mutation, Put) and mutation.key.startswith(prefixes)
        else mutation
        for mutation in offer.mutations
    ]
    return offer._replace(mutations=tuple(mutations))
