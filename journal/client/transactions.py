"""Optimistic transactions: the writes commit only if nothing that was read has changed.

All reads of one run are made at one revision, and their keys and ranges are recorded. Writes are
buffered until the function returns, then sent as one offer that is conditional on those reads. The
function may therefore run several times, and must have no side effects outside its transaction.

A read-only transaction needs no offer: its reads form a consistent snapshot at a linearizable revision.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import field
from typing import TYPE_CHECKING

import trio

from journal.client.errors import OfferRejected
from journal.client.reads import Reads
from journal.client.router import Router
from journal.connection import LINEARIZABLE, Consistency, GetReply, ScanReply, at_least
from journal.errors import InvalidRequest, RevisionCompacted
from journal.offers import (
    Adjust,
    Delete,
    DeleteRange,
    Member,
    Mutation,
    Number,
    Offer,
    Put,
    Reason,
    SetAdd,
    SetRemove,
)
from journal.types import Revision
from journal.util.lazy import dataclass

if TYPE_CHECKING:
    from journal.versions import Record


RETRIED = frozenset({Reason.READ, Reason.RANGE, Reason.COMPACTED, Reason.FUTURE})
"""Rejection reasons that mean stale reads, so that a rerun may commit. Other reasons, such as a value out of
bounds or a missing key, concern the writes, and would recur."""


@dataclass(slots=True)
class _Written:
    """A buffered write to one key: its new value, or None for a delete."""

    value: bytes | None
    lease: int = 0
    computed: bool = False  # adjusted: the result is only known once it is committed


@dataclass(slots=True)
class Transaction:
    """One run of a function given to ``transact``. Reads see the transaction's own writes."""

    _reads: Reads
    _consistency: Consistency
    _timeout_s: float | None
    label: str = ""
    """A description that appears in the receipts of offers that conflict with this transaction."""
    revision: Revision | None = None
    """The revision of the transaction's reads (None before the first); once committed, the commit's."""
    _keys: dict[bytes, Record | None] = field(default_factory=dict)
    _ranges: dict[tuple[bytes, bytes], None] = field(default_factory=dict)
    _mutations: list[Mutation] = field(default_factory=list)
    _written: dict[bytes, _Written] = field(default_factory=dict)
    _deleted_ranges: list[tuple[bytes, bytes]] = field(default_factory=list)
    _expected: dict[bytes, int] = field(default_factory=dict)

    # -- reads ----------------------------------------------------------------------

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None if it is absent."""
        written = self._own(key)
        if written is not None:
            if written.computed:
                raise InvalidRequest("transaction", f"{key!r} was adjusted here: read it before that")
            return written.value
        record = await self.record(key)
        return None if record is None else record.value

    async def record(self, key: bytes) -> Record | None:
        """Return the record of ``key`` as it was before this transaction, with its revisions."""
        if key not in self._keys:
            reply = await self._at_revision(
                lambda: self._reads.get_many([key], self.revision, self._level(), self._timeout_s)
            )
            self._keys[key] = reply.records[0]
        return self._keys[key]

    async def scan(self, start: bytes, end: bytes, limit: int | None = None) -> list[tuple[bytes, bytes]]:
        """Return (key, value) for start <= key < end, in order (``end=b""``: no upper bound). Any later write
        to the range is a conflict; with a ``limit``, only one to the part that was scanned."""
        # Buffered deletes may hide stored keys, so read that many keys beyond the limit.
        hidden = len(self._written) if limit is not None else 0
        base_limit = None if limit is None or self._deleted_ranges else limit + hidden
        reply = await self._at_revision(
            lambda: self._reads.scan(start, end, self.revision, self._level(), base_limit, self._timeout_s)
        )
        scanned_to = end if reply.next_key is None else reply.next_key
        if not scanned_to or start < scanned_to:
            self._ranges[start, scanned_to] = None
        values: dict[bytes, bytes] = {}
        for key, record in reply.items:
            if self._own(key) is None and record.value is not None:
                values[key] = record.value
        for key, written in self._written.items():
            if start <= key and (not scanned_to or key < scanned_to):
                if written.computed:
                    raise InvalidRequest("transaction", f"{key!r} was adjusted here: read it before that")
                if written.value is not None:
                    values[key] = written.value
        return sorted(values.items())[:limit]

    async def _at_revision[R: (GetReply, ScanReply)](self, read: Callable[[], Awaitable[R]]) -> R:
        """Return the result of ``read`` at the transaction's revision, which the first response fixes. A read
        that began before that response may have been served at another revision, and is then repeated."""
        reply = await read()
        if self.revision is None:
            self.revision = reply.revision
        return reply if reply.revision == self.revision else await read()

    def _level(self) -> Consistency:
        return self._consistency if self.revision is None else at_least(self.revision)

    def _own(self, key: bytes) -> _Written | None:
        written = self._written.get(key)
        if written is None:
            for start, end in self._deleted_ranges:
                if start <= key and (not end or key < end):
                    return _Written(None)
        return written

    # -- writes ---------------------------------------------------------------------

    def put(self, key: bytes, value: bytes, *, lease: int = 0) -> None:
        """Set ``key``, bound to ``lease`` if one is given."""
        self._mutations.append(Put(key, value, lease))
        self._written[key] = _Written(value, lease)

    def delete(self, key: bytes) -> None:
        """Delete ``key``; an absent key is not an error."""
        self._mutations.append(Delete(key))
        self._written[key] = _Written(None)

    def delete_range(self, start: bytes, end: bytes) -> None:
        """Delete every key of start <= key < end (``end=b""``: no upper bound)."""
        self._mutations.append(DeleteRange(start, end))
        for key in self._written:
            if start <= key and (not end or key < end):
                self._written[key] = _Written(None)
        self._deleted_ranges.append((start, end))

    def adjust(
        self,
        key: bytes,
        deltas: Mapping[str, Number],
        *,
        minimum: Mapping[str, Number] | None = None,
        maximum: Mapping[str, Number] | None = None,
    ) -> None:
        """Add to numeric fields of the map at ``key``, within bounds; this causes no conflicts."""
        self._mutations.append(Adjust(key, deltas, minimum or {}, maximum or {}))
        self._written[key] = _Written(None, computed=True)

    def set_add(self, key: bytes, field_name: str, *members: Member) -> None:
        """Add members to a set field; the commit is rejected if one is already present."""
        self._mutations.append(SetAdd(key, field_name, members))
        self._written[key] = _Written(None, computed=True)

    def set_remove(self, key: bytes, field_name: str, *members: Member) -> None:
        """Remove members from a set field; the commit is rejected if one is absent."""
        self._mutations.append(SetRemove(key, field_name, members))
        self._written[key] = _Written(None, computed=True)

    def expect(self, key: bytes, revision: int) -> None:
        """Commit only if ``key`` still has this modification revision (0: absent), as for a lock's
        ``held.fence``. Otherwise ``OfferRejected`` is raised, and the function is not run again."""
        self._expected[key] = revision

    # -- the offer --------------------------------------------------------------------

    def offer(self) -> Offer | None:
        """Return the offer that commits the writes if the reads are unchanged; None without writes."""
        if not self._mutations:
            return None
        return Offer(
            mutations=tuple(self._mutations),
            reads=tuple(self._keys),
            ranges=tuple(self._ranges),
            expect=tuple(self._expected.items()),
            at=self.revision or 0,
            label=self.label,
        )


def new_transaction(reads: Reads, timeout_s: float | None, label: str) -> Transaction:
    """Return a new transaction. Its first read is linearizable, and fixes the revision of all later ones."""
    return Transaction(reads, LINEARIZABLE, timeout_s, label)


async def transact[T](
    router: Router,
    reads: Reads,
    submit: Callable[..., Awaitable[Revision]],
    function: Callable[[Transaction], Awaitable[T]],
    label: str,
    timeout_s: float | None,
    sleep: Callable[[float], Awaitable[None]] = trio.sleep,
) -> T:
    """Run ``function`` until its writes are committed through ``submit``; see ``Journal.transact``. It waits
    only in ``reads``, ``submit`` and ``sleep``, so that it can run outside trio, too."""
    config, rng = router.config, router.rng
    for attempt in itertools.count(1):
        transaction = new_transaction(reads, timeout_s, label)
        conflict: OfferRejected | RevisionCompacted
        try:
            value = await function(transaction)
        except RevisionCompacted as compacted:  # its read revision was compacted while it ran
            conflict = compacted
        else:
            offer = transaction.offer()
            if offer is None:
                return value
            try:
                transaction.revision = await submit(offer, timeout_s=timeout_s)
                return value
            except OfferRejected as rejected:
                if rejected.receipt.reason not in RETRIED:
                    raise
                conflict = rejected
        router.counters.conflicts += 1
        if attempt >= config.conflict_attempts_max:
            raise conflict
        # Randomized exponential backoff separates conflicting transactions.
        await sleep(rng.uniform(0, min(config.backoff_max_s, 0.001 * 2.0**attempt)))
    raise AssertionError("unreachable")
