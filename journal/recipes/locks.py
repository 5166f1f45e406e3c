"""Who may: locks, elections and semaphores."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from journal.client import Journal, Lease, OfferRejected
from journal.client.transactions import RETRIED
from journal.errors import InvalidRequest
from journal.offers import Offer, Put, prefix_range
from journal.recipes.alike import block, call
from journal.recipes.places import (
    Held,
    Line,
    bind,
    changed,
    claim,
    entries,
    holding,
    in_time,
    line,
    line_up,
    lost,
    place_key,
    reach_front,
)

if TYPE_CHECKING:
    from journal.versions import Record

TTL_S = 10.0
"""How long a holder that died, or was cut off, keeps the others waiting."""
PERMITS_MAX = 900
"""Of one semaphore: the first in its line watches them all."""


@block
async def lock(
    journal: Journal, name: bytes, *, value: bytes = b"", ttl_s: float = TTL_S, timeout_s: float | None = None
) -> AsyncIterator[Held]:
    """Hold the lock ``name`` while the block runs; waiters get it in order of arrival. (``election`` is the
    same; other clients find the holder with ``leader``.)

    The block is cancelled, and ``LeaseLost`` raised, before anybody else can have the lock: when its lease
    was not renewed for 90 % of ``ttl_s``. If somebody revokes the lease or deletes ``held.key``, that happens
    as soon as the news arrives. With ``journal.sync`` nothing can cancel the block: its calls of that client
    raise ``LeaseLost`` instead, and other work should check ``held.lease.sure``.

    A holder may still act too late, so offer what the lock protects as ``held.fenced(...)``. ``value`` is
    for others to read. ``timeout_s`` limits the wait, and 0 only tries; raises ``NotInTime``.
    """
    async with journal.lease(ttl_s) as lease:
        with in_time(timeout_s, f"{name!r} was not free"):
            held = await line_up(journal, name, Line.LOCK, lease, value)
            await reach_front(journal, name, Line.LOCK, held)
            await lease.hold_surely()
        async with holding(journal, held):
            yield held


election = lock
"""Whoever holds the lock leads, and its ``value`` says who that is."""


@call
async def leader(journal: Journal, name: bytes, *, after: int = 0, timeout_s: float | None = None) -> Record:
    """Return the record of the holder of the lock ``name``: ``.value``, and ``.create``, its fencing token.

    Waits until there is one. With a token as ``after``, waits for a later holder. Raises ``NotInTime``.
    """
    with in_time(timeout_s, f"nobody else held {name!r}"):
        while True:
            revision, places = await line(journal, name)
            if places and places[0][1].create > after:
                return places[0][1]
            prefixes = () if places else (name + b"/line/",)
            await changed(journal, revision, prefixes, keys=[key for key, _record in places[:1]])


@block
async def semaphore(
    journal: Journal,
    name: bytes,
    permits: int,
    *,
    value: bytes = b"",
    ttl_s: float = TTL_S,
    timeout_s: float | None = None,
) -> AsyncIterator[Held]:
    """Hold one of ``permits`` while the block runs; all else is as with ``lock``.

    Only the first in line watches for a permit, so a release wakes one waiter. Raises ``InvalidRequest``
    while somebody holds it or waits for it with another number of ``permits``.
    """
    if not 1 <= permits <= PERMITS_MAX:
        raise InvalidRequest("permits", f"{permits} is not within 1 to PERMITS_MAX={PERMITS_MAX}")
    keys = [b"%s/permit/%d" % (name, number) for number in range(permits)]

    async def is_any_free() -> bool:
        return None in (await journal.get_many(keys, timeout_s=None)).records

    async with journal.lease(ttl_s) as lease:
        with in_time(timeout_s, f"no permit of {name!r} was free"):
            place = await _line_up_agreeing(journal, name, permits, lease)
            await reach_front(journal, name, Line.SEMAPHORE, place, is_any_free)
            while True:
                reply = await journal.get_many([*keys, place.key], timeout_s=None)
                if None in reply.records:
                    break
                await changed(journal, reply.revision, keys=(*keys, place.key))
            if reply.records[-1] is None:
                raise lost(place)
            key = keys[list(reply.records).index(None)]
            held = await claim(journal, place, key, value, (key, 0))
        async with holding(journal, held):
            yield held


async def _line_up_agreeing(journal: Journal, name: bytes, permits: int, lease: Lease) -> Held:
    """Take a place, and state ``permits`` under ``NAME/size/`` for as long as the lease lasts.

    The offer is conditional only on the keys of other sizes, so those who agree do not conflict.
    """
    folder, place = name + b"/size/", place_key(name, Line.SEMAPHORE, lease)
    own = b"%s%04d-" % (folder, permits)
    (start, end), (below, above) = prefix_range(folder), prefix_range(own)
    puts = Put(place, b"", lease.id), Put(b"%s%013x" % (own, lease.id), b"", lease.id)
    while True:
        revision, sizes = await entries(journal, folder, rb"\d{4}-[0-9a-f]{13,16}")
        for key, _record in sizes:
            if not key.startswith(own):
                other = int(key.removeprefix(folder)[:4])
                raise InvalidRequest("permits", f"{name!r} is in use with {other} permits, not {permits}")
        try:
            offer = Offer(puts, ranges=((start, below), (above, end)), at=revision)
            return await bind(journal, place, lease, offer)
        except OfferRejected as rejected:
            if rejected.receipt.reason not in RETRIED:
                raise
