"""One run of a transaction's function: its reads, all at one revision, and its buffered writes.

The keys and ranges that were read become the conditions of the offer that commits the writes.
``journal.client.transacting`` runs the function, and runs it again after a conflict.
"""

import threading
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from journal.client.errors import OfferRejected
from journal.client.expiry import check_ttl
from journal.client.get_batching import CALL_KEYS_MAX
from journal.client.reads import AT_LEADER, PAGE_KEYS_MAX, check_key, check_limit
from journal.commits import list_of_bytes
from journal.connection import LINEARIZABLE, Consistency
from journal.errors import InvalidRequest, JournalError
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
    Rejected,
    SetAdd,
    SetRemove,
)
from journal.types import Revision
lazy from journal.client.caller import Caller
lazy from journal.client.replica import Replica
lazy from journal.versions import Record

RETRIED = frozenset({Reason.READ, Reason.RANGE, Reason.COMPACTED, Reason.FUTURE})
"""Rejection reasons that mean stale reads, so that a rerun may commit. Other reasons, such as a value out of
bounds or a missing key, concern the writes, and would recur."""

Range = tuple[bytes, bytes]


class _Computed:
    """The type of ``COMPUTED``: the value of an adjusted key, which is known only once it is committed."""


COMPUTED: Final = _Computed()


def _is_within(key: bytes, start: bytes, end: bytes) -> bool:
    return start <= key and (not end or key < end)


def _known(key: bytes, value: bytes | _Computed | None) -> bytes | None:
    if isinstance(value, _Computed):
        raise InvalidRequest("transaction", f"{key!r} was adjusted here: read it before that")
    return value


class Transaction:
    """One run of a function given to ``transact``. Its reads may be concurrent. They all see one revision,
    and the writes that the run had made when they began. After the run, its methods raise ``RuntimeError``.
    """

    def __init__(
        self,
        caller: Caller,
        timeout_s: float | None,
        label: str,
        *,
        is_current: bool,
        replica: Replica | None = None,
        likely_keys: Sequence[bytes] = (),
    ) -> None:
        """``is_current``: read at a linearizable revision; otherwise the outcome must be confirmed.
        ``likely_keys`` are fetched along with the first get."""
        self.label: str = label
        """A description that appears in the receipts of offers that conflict with this transaction."""
        self.revision: Revision | None = None
        """The revision of the transaction's reads (None before the first); once committed, the commit's."""
        self._caller = caller
        self._timeout_s = timeout_s
        self._is_current = is_current
        self._replica = replica
        self._likely_keys = likely_keys
        self._lock = threading.Lock()
        self._has_ended = False
        self._read_failures: list[JournalError] = []
        self._is_shared = False  # by calls of a consumer's function, which must see each other's writes
        self._fetched: dict[bytes, Record | None] = {}
        self._keys: dict[bytes, Record | None] = {}  # those of ``_fetched`` that the function has read
        self._ranges: dict[Range, Range] = {}  # the part that was scanned -> the range that was asked for
        self._mutations: list[Mutation] = []
        self._ttls: dict[int, float] = {}  # by index in ``_mutations``
        self._written: dict[bytes, bytes | _Computed | None] = {}
        self._deleted_ranges: list[Range] = []
        self._expected: dict[tuple[bytes, int], None] = {}
        self._deferred: list[Callable[[Revision, int], None]] | None = []

    # -- reads ----------------------------------------------------------------------

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None if it is absent."""
        return (await self._values([key]))[0]

    async def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """Return the values of ``keys``, in order (None: absent), with one round trip."""
        return await self._values(list_of_bytes("keys", keys))

    async def record(self, key: bytes) -> Record | None:
        """Return the record of ``key`` as it was before this transaction, with its revisions."""
        self._check_open()
        check_key(key)
        self._check_unshared(key)
        await self._read([key])
        self._check_open()
        return self._keys[key]

    async def scan(
        self, start: bytes, end: bytes, limit: int | None = None, *, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return (key, value) for start <= key < end (``end=b""``: no upper bound), in order or in
        ``reverse``. Any later write to the range is a conflict; with a ``limit``, only one to the part that
        was scanned."""
        self._check_open()
        check_key(start, "start")
        check_key(end, "end")
        check_limit(limit)
        if limit == 0:
            return []
        with self._lock:
            own = {key: value for key, value in self._written.items() if _is_within(key, start, end)}
            deleted = list(self._deleted_ranges)
        values: dict[bytes, bytes | _Computed | None] = {}
        low, high, extra = start, end, sum(value is None for value in own.values())
        while True:
            page_limit = None if limit is None else limit - len(values) + extra
            pairs, following = await self._page(low, high, page_limit, reverse)
            values.update(
                (key, value)
                for key, value in pairs
                if key not in own and not (deleted and any(_is_within(key, *part) for part in deleted))
            )
            if following is None or limit is None or len(values) >= limit:
                break
            low, high = (low, following) if reverse else (following, high)
            extra = min(2 * extra + 16, PAGE_KEYS_MAX)  # a deleted range hides the stored keys
        self._check_open()
        scanned = (start, end) if following is None else (following, end) if reverse else (start, following)
        if not scanned[1] or scanned[0] < scanned[1]:
            self._ranges[scanned] = start, end
        values |= {
            key: value for key, value in own.items() if value is not None and _is_within(key, *scanned)
        }
        keys = sorted(values, reverse=reverse)[:limit]
        return [(key, value) for key in keys if (value := _known(key, values[key])) is not None]

    async def _values(self, keys: list[bytes]) -> list[bytes | None]:
        self._check_open()
        values: dict[bytes, bytes | None] = {}
        stored = []
        for key in keys:
            check_key(key)
            if key in self._written:
                values[key] = _known(key, self._written[key])
            elif self._deleted_ranges and self._is_in_deleted_range(key):
                values[key] = None
            else:
                stored.append(key)
        await self._read(stored)
        self._check_open()
        for key in stored:
            record = self._keys[key]
            values[key] = None if record is None else record.value
        return [values[key] for key in keys]

    async def _read(self, keys: Sequence[bytes]) -> None:
        """Add ``keys``, with their records at the transaction's revision, to the keys that it has read."""
        fetched = self._fetched
        if self._replica is not None:
            self._fetch_from_replica(self._replica, keys)
        if self._likely_keys and keys and self.revision is None:
            likely, self._likely_keys = self._likely_keys, ()
            with suppress(InvalidRequest):  # together they may exceed a limit
                await self._fetch([*keys, *likely[:CALL_KEYS_MAX]])
        while missing := [key for key in keys if key not in fetched]:
            await self._fetch(missing)
        for key in keys:
            self._keys[key] = fetched[key]

    async def _fetch(self, keys: Sequence[bytes]) -> None:
        try:
            reply = await self._caller.get(keys, self.revision, self._consistency, self._timeout_s)
        except JournalError as failure:
            self._read_failures.append(failure)
            raise
        self._keep(keys, reply.records, reply.revision)

    def _fetch_from_replica(self, replica: Replica, keys: Sequence[bytes]) -> None:
        covers = replica._tail.interest.covers
        if keys := [key for key in keys if key and key not in self._fetched and covers(key)]:
            with suppress(JournalError), replica.lock:  # the nodes serve what a stopped replica cannot
                self._keep(keys, [replica.get(key) for key in keys], replica.revision)

    def _keep(self, keys: Sequence[bytes], records: Sequence[Record | None], revision: Revision) -> None:
        """Keep those of the records, read at ``revision``, that also hold at the transaction's revision."""
        at = self._fix_revision(revision)
        for key, record in zip(keys, records, strict=True):
            if revision == at or (record is not None and record.mod <= at < revision):
                self._fetched[key] = record

    async def _page(
        self, start: bytes, end: bytes, limit: int | None, reverse: bool
    ) -> tuple[Iterable[tuple[bytes, bytes]], bytes | None]:
        """Return up to ``limit`` stored pairs at the transaction's revision, and the scan's ``next_key``."""
        if (replica := self._replica) is not None and _covers(replica, start, end):
            with suppress(JournalError), replica.lock:
                page = _page_of(replica, start, end, limit, reverse)
                if self._fix_revision(replica.revision) == replica.revision:
                    return page
        while True:
            at, consistency = self.revision, self._consistency
            try:
                reply = await self._caller.scan(start, end, at, consistency, limit, self._timeout_s, reverse)
            except JournalError as failure:
                self._read_failures.append(failure)
                raise
            if self._fix_revision(reply.revision) == reply.revision:
                return reply.items.pairs(), reply.next_key

    def _fix_revision(self, revision: Revision) -> Revision:
        """Return the revision of the reads, which the first response sets. A read that began before that
        response may have been served at another revision, and must then be repeated."""
        with self._lock:
            if self.revision is None:
                self.revision = revision
            return self.revision

    @property
    def _consistency(self) -> Consistency:
        return LINEARIZABLE if self._is_current and self.revision is None else AT_LEADER

    def _is_in_deleted_range(self, key: bytes) -> bool:
        return any(_is_within(key, *part) for part in self._deleted_ranges)

    def _check_unshared(self, key: bytes) -> None:
        """Refuse to use a key as it was before the transaction, if that could hide another call's write."""
        if self._is_shared and (key in self._written or self._is_in_deleted_range(key)):
            raise InvalidRequest("transaction", f"{key!r} was written for an earlier commit of this batch")

    def _check_open(self) -> None:
        if self._has_ended:
            raise RuntimeError(
                "this transaction's function has ended: it must await the tasks that it starts"
            )

    # -- writes ---------------------------------------------------------------------

    def put(self, key: bytes, value: bytes, *, lease: int = 0, ttl_s: float | None = None) -> None:
        """Set ``key``. ``lease`` and ``ttl_s`` are as for ``Journal.put``."""
        if not isinstance(value, (bytes, bytearray, memoryview)):
            raise InvalidRequest("value", f"must be bytes, not {type(value).__name__}")
        if ttl_s is not None:
            check_ttl(ttl_s, lease)
        value = bytes(value)
        self._write(key, Put(key, value, lease), value, ttl_s)

    def delete(self, key: bytes) -> None:
        """Delete ``key``; an absent key is not an error."""
        self._write(key, Delete(key), None)

    def delete_range(self, start: bytes, end: bytes) -> None:
        """Delete every key of start <= key < end (``end=b""``: no upper bound)."""
        check_key(start, "start")
        check_key(end, "end")
        with self._lock:
            self._check_open()
            self._mutations.append(DeleteRange(start, end))
            self._deleted_ranges.append((start, end))
            for key in self._written:
                if _is_within(key, start, end):
                    self._written[key] = None

    def adjust(
        self,
        key: bytes,
        deltas: Mapping[str, Number],
        *,
        minimum: Mapping[str, Number] | None = None,
        maximum: Mapping[str, Number] | None = None,
    ) -> None:
        """Add to numeric fields of the map at ``key``, within bounds; this causes no conflicts."""
        self._write(key, Adjust(key, dict(deltas), dict(minimum or {}), dict(maximum or {})), COMPUTED)

    def set_add(self, key: bytes, field_name: str, *members: Member) -> None:
        """Add members to a set field; the commit is rejected if one is already present."""
        self._write(key, SetAdd(key, field_name, members), COMPUTED)

    def set_remove(self, key: bytes, field_name: str, *members: Member) -> None:
        """Remove members from a set field; the commit is rejected if one is absent."""
        self._write(key, SetRemove(key, field_name, members), COMPUTED)

    def expect(self, key: bytes, revision: int) -> None:
        """Succeed only if ``key`` still has this modification revision (0: absent), as for a lock's
        ``held.fence``. Otherwise ``OfferRejected`` is raised, also if the function writes nothing."""
        check_key(key)
        self._check_unshared(key)
        with self._lock:
            self._check_open()
            self._expected[key, revision] = None

    def _write(
        self, key: bytes, mutation: Mutation, value: bytes | _Computed | None, ttl_s: float | None = None
    ) -> None:
        check_key(key)
        with self._lock:  # so a write from another thread is in the offer, or raises
            self._check_open()
            if ttl_s is not None:
                self._ttls[len(self._mutations)] = ttl_s
            self._mutations.append(mutation)
            self._written[key] = value

    def _defer(self, write: Callable[[Revision, int], None]) -> None:
        """Have ``write(now, number)`` called when the function has returned, for writes whose keys depend on
        a linearizable revision from the time of this run. ``number`` counts these calls."""
        with self._lock:
            self._check_open()
            if self._deferred is None:
                raise RuntimeError("this transaction's function has ended")
            self._deferred.append(write)

    # -- after the function has ended -------------------------------------------------

    async def _run_deferred(self) -> None:
        with self._lock:
            writes, self._deferred = self._deferred, None
        if writes:
            now = self.revision if self._is_current else None
            if now is None:
                now = (await self._caller.get([], None, LINEARIZABLE, self._timeout_s)).revision
            for number, write in enumerate(writes):
                write(now, number)

    def _end(self) -> None:
        with self._lock:
            self._has_ended = True

    def offer(self) -> Offer | None:
        """Return the offer that commits the writes if the reads are unchanged; None without writes."""
        if not self._mutations:
            return None
        reads, ranges, expect = tuple(self._keys), tuple(self._ranges), tuple(self._expected)
        return Offer(tuple(self._mutations), reads, ranges, expect, self.revision or 0, self.label)

    def _claims(self) -> dict[Hashable, None]:
        """Return the keys and ranges that the run both read and wrote (``journal.client.turns``)."""
        claims: dict[Hashable, None] = {key: None for key in self._keys if key in self._written}
        for scanned, asked in self._ranges.items():
            if any(_is_within(key, *scanned) for key in self._written):
                claims[asked] = None
        return claims

    async def _check_expected(self) -> None:
        """Check ``expect`` for a run that makes no offer. Raises ``OfferRejected``."""
        await self._read([key for key, _revision in self._expected])
        for index, (key, expected) in enumerate(self._expected):
            record = self._keys[key]
            if (actual := 0 if record is None else record.mod) != expected:
                raise OfferRejected(Rejected(Reason.EXPECT, f"expect[{index}]", key, actual))

    async def _confirm(self) -> bool:
        """Return whether the run's reads are known to have been current at some time since it began."""
        if self._is_current or self.revision is None:
            return True
        keys = dict(self._keys)
        is_small = not self._ranges and len(keys) <= CALL_KEYS_MAX
        try:
            reply = await self._caller.get([*keys] if is_small else [], None, LINEARIZABLE, self._timeout_s)
        except InvalidRequest:  # the values do not fit in one response
            return False
        return reply.revision == self.revision or (is_small and reply.records == [*keys.values()])


def _covers(replica: Replica, start: bytes, end: bytes) -> bool:
    ranges = replica._tail.interest.ranges()
    return any(low <= start and (not high or b"" < end <= high) for low, high in ranges)


def _page_of(
    replica: Replica, start: bytes, end: bytes, limit: int | None, reverse: bool
) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
    """Return a page of a replica's range, as ``Transaction._page`` does. Hold the replica's lock."""
    items = list(islice(replica.scan(start, end, reverse=reverse), None if limit is None else limit + 1))
    following = None
    if limit is not None and len(items) > limit:
        beyond = items.pop()
        following = items[-1][0] if reverse else beyond[0]
    return [(key, record.value) for key, record in items], following
