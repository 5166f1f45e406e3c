"""Work queues and counters."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import field
from typing import TYPE_CHECKING, Any

import msgpack

from journal.client import Journal, OfferRejected
from journal.offers import Adjust, Delete, Mutation, Offer, Put, Reason
from journal.recipes.decorators import block, call
from journal.recipes.locks import TTL_S
from journal.recipes.waiting_lines import (
    Held,
    Line,
    changed,
    claim,
    entries,
    holding,
    join_line,
    lost,
    wait_limit,
    wait_until_first,
)
from journal.types import Revision
from journal.util.lazy import dataclass

if TYPE_CHECKING:
    from journal.versions import Record

EMPTY = b"\x80"  # an empty msgpack map
ITEM_ID = rb"[0-9a-f]{36}"
"""The pattern of a queue item's id: a revision, a random number, and its index within one ``enqueue``."""


@dataclass(frozen=True, slots=True)
class Taken:
    """An item of a queue, claimed by one consumer."""

    value: bytes
    held: Held
    """This consumer's claim on the item. Later claims have a higher ``revision`` (fencing token)."""
    results: list[Mutation] = field(default_factory=list)
    """Mutations to commit atomically with the item's removal. Append to it in the block."""


@call
async def enqueue(journal: Journal, name: bytes, *values: bytes) -> Revision:
    """Append ``values`` to the queue ``name`` atomically. Raises the same errors as ``Journal.offer``."""
    now = await journal.revision()  # an enqueue that starts after another has returned gets a higher id
    head = b"%s/item/%016x%s" % (name, now, secrets.token_hex(8).encode())
    return await journal.offer(
        Offer(tuple([Put(b"%s%04x" % (head, number), value) for number, value in enumerate(values)]))
    )


@block
async def take(
    journal: Journal, name: bytes, *, ttl_s: float = TTL_S, timeout_s: float | None = None
) -> AsyncIterator[Taken]:
    """Claim the first free item of the queue ``name``, and remove it when the block succeeds.

    If the block raises, or its process dies, another consumer gets the item. So put the work's writes in
    ``taken.results``: they take effect once, however often the item was taken. ``LeaseLost`` and
    ``timeout_s`` work as for ``lock``. After ``OfferUnknown``, the item may be removed or be delivered again.
    """

    async def is_any_free() -> bool:
        return (await _free_item(journal, name))[1] is not None

    async with journal.lease(ttl_s) as lease:
        with wait_limit(timeout_s, f"there was nothing in {name!r}"):
            place = await join_line(journal, name, Line.QUEUE, lease)
            await wait_until_first(journal, name, Line.QUEUE, place, is_any_free)
            number, record = await _first_free(journal, name, place)
            item, key = b"%s/item/%s" % (name, number), b"%s/taken/%s" % (name, number)
            held = await claim(journal, place, key, b"", (item, record.mod))
        async with holding(journal, held, confirm=False):  # the fenced offer below confirms it
            yield (taken := Taken(record.value, held))
        try:
            await journal.offer(held.fenced(Delete(item), Delete(key), *taken.results))
        except OfferRejected as rejected:
            if rejected.receipt.key == key:
                raise lost(held) from rejected
            raise


async def _first_free(journal: Journal, name: bytes, place: Held) -> tuple[bytes, Record]:
    """Wait for an unclaimed item and return the first. Only the first consumer in line calls this."""
    while True:
        revision, item = await _free_item(journal, name)
        if item is not None:
            return item
        if await journal.get(place.key, timeout_s=None) is None:
            raise lost(place)
        await changed(journal, revision, (name + b"/item/", name + b"/taken/"), keys=[place.key])


async def _free_item(journal: Journal, name: bytes) -> tuple[Revision, tuple[bytes, Record] | None]:
    """Return the revision of the read, and the id and record of the first unclaimed item, if any."""
    queue, claims = name + b"/item/", name + b"/taken/"
    revision, taken = await entries(journal, claims, ITEM_ID)
    busy = {key.removeprefix(claims) for key, _record in taken}
    _, first = await entries(journal, queue, ITEM_ID, limit=len(busy) + 1)
    items = ((key.removeprefix(queue), record) for key, record in first)
    return revision, next((item for item in items if item[0] not in busy), None)


@call
async def count(journal: Journal, key: bytes, by: int = 1) -> int:
    """Add ``by`` to the counter at ``key``, and return the new value. Safe for concurrent callers.

    With ``by=1``, no two calls return the same value. Raises ``OfferUnknown`` if it may have been added, and
    ``RevisionCompacted`` if it was added but the result is compacted; after any other error it was not added.
    """
    while True:
        try:
            revision = await journal.offer(Offer((Adjust(key, {"count": by}),)))
        except OfferRejected as rejected:
            if rejected.receipt.reason is not Reason.ABSENT:
                raise
            with suppress(OfferRejected):  # another client has created it
                await journal.offer(Offer((Put(key, EMPTY),), expect=((key, 0),)))
        else:
            return int(fields(await journal.get(key, at=revision, timeout_s=None))["count"])


def fields(record: Record | None) -> dict[str, Any]:
    """Decode a record's value as the map that ``Adjust`` and the set mutations write; {} if it is absent."""
    decoded: dict[str, Any] = {} if record is None or record.value is None else msgpack.unpackb(record.value)
    return decoded
