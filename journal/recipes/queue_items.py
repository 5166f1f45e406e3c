"""How a work queue is stored, and which item is next. PURE.

====================  ====================================================================================
``NAME/item/ID``      an item's value
``NAME/taken/ID``     bound to a lease: empty while a consumer has the item, or ``WAITING`` after a failure
``NAME/attempts/ID``  the attempts begun; written with the claim, so that a killed consumer counts
``NAME/dead/...``     the queue of dead letters
====================  ====================================================================================

An id has 36 hex digits. A new item's are a revision, a random number and an index. A failed item moves to an
id of ``f``, its delay, a revision, a random number and its attempts, and waits for a claim with that TTL to
expire. So no consumer's clock matters, and a consumer of release 1.1.0 sees an ordinary claimed item.

Items with the same delay are adjacent, and become due in order. A search therefore stops at the first waiting
item of each delay, however many are behind it.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from journal.limits import LEASE_TTL_MS_MIN
from journal.offers import Delete, Mutation, Put, prefix_range
from journal.util.backoff import doubled_s
from journal.versions import Record

ITEM_ID = rb"[0-9a-f]{36}"
WAITING = b"waiting"
FAILED_IDS, NEW_IDS = (b"f", b"g"), (b"0", b"f")
DOUBLED_DELAY_S_MAX = 300.0
DELAY_S_MAX = 30 * 24 * 3600
"""An id has eight hex digits for the delay in ms."""


class Item(NamedTuple):
    """An item of the queue ``name``."""

    name: bytes
    id: bytes
    record: Record
    counter: Record | None = None
    """The record of ``attempts_key``."""

    @property
    def key(self) -> bytes:
        return item_key(self.name, self.id)

    @property
    def claim_key(self) -> bytes:
        return b"%s/taken/%s" % (self.name, self.id)

    @property
    def attempts_key(self) -> bytes:
        return b"%s/attempts/%s" % (self.name, self.id)

    @property
    def attempts(self) -> int:
        """The attempts begun when the item was read."""
        if self.counter is not None:
            return int(self.counter.value)
        return int(self.id[-6:], 16) if self.id.startswith(b"f") else 0

    def removal(self) -> tuple[Mutation, ...]:
        return Delete(self.key), Delete(self.claim_key), Delete(self.attempts_key)

    def uncounted(self) -> Mutation:
        """Return the mutation that takes back an attempt begun since the item was read."""
        return Put(self.attempts_key, self.counter.value) if self.counter else Delete(self.attempts_key)

    def as_dead_letter(self, revision: int, nonce: int) -> tuple[Mutation, ...]:
        key = item_key(self.name + b"/dead", new_id(revision, nonce, 0))
        return *self.removal(), Put(key, self.record.value)

    def delayed(self, delay_s: float, revision: int, nonce: int) -> tuple[Mutation, ...]:
        """Return the mutations that count a failed attempt. The last hides the item, and needs a TTL."""
        fields = round(delay_s * 1000), revision, nonce % 16**8, min(self.attempts + 1, 16**6 - 1)
        moved = self._replace(id=b"f%08x%013x%08x%06x" % fields)
        return *self.removal(), Put(moved.key, self.record.value), Put(moved.claim_key, WAITING)


def item_key(name: bytes, item_id: bytes) -> bytes:
    return b"%s/item/%s" % (name, item_id)


def new_id(revision: int, nonce: int, index: int) -> bytes:
    return b"%016x%016x%04x" % (revision, nonce, index)


def delay_s(first_s: float, attempts: int) -> float:
    """Return how long an item waits after this many attempts."""
    return max(doubled_s(first_s, attempts - 1, DOUBLED_DELAY_S_MAX), first_s, LEASE_TTL_MS_MIN / 1000)


def items_of(name: bytes, page: Iterable[tuple[bytes, Record]]) -> list[Item]:
    """Return the items in a page of ``NAME/item/``, without the keys of recipes that are nested there."""
    rows = ((key.removeprefix(item_key(name, b"")), record) for key, record in page)
    return [Item(name, item_id, record) for item_id, record in rows if re.fullmatch(ITEM_ID, item_id)]


def first_free(
    claims: Iterable[tuple[Item, Record | None]], next_id: bytes | None
) -> tuple[Item | None, bytes | None]:
    """Return the first unclaimed item of a page, or else the id at which to continue (None: at the end).
    ``next_id`` is the first id after the page."""
    start = b""
    for item, claim in claims:
        if item.id >= start:
            if claim is None:
                return item, None
            if claim.value == WAITING:
                start = prefix_range(item.id[:9])[1]
    if next_id is None:
        return None, None
    nested, slash, _ = next_id.partition(b"/")
    return None, max(start, prefix_range(nested + slash)[1] if slash else next_id)
