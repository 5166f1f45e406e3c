"""Who may: locks, elections and semaphores."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from journal.client import Journal
from journal.errors import InvalidRequest
from journal.offers import Delete, Offer, Put
from journal.recipes.alike import block, call
from journal.recipes.places import Held, changed, in_time, line, line_up, reach_front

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
    is lost, or was not renewed for ``ttl_s``. A process that was paused may still act too late, so offer
    what the lock protects as ``held.fenced(...)``. ``value`` is for others to read. ``timeout_s`` limits the
    wait; raises ``NotInTime``.
    """
    async with journal.lease(ttl_s) as lease:
        with in_time(timeout_s, f"{name!r} was not free"):
            held = await line_up(journal, name, lease, value)
            await reach_front(journal, name, held)
            await lease.hold_surely()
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

    Only the first in line watches for a permit, so a release wakes one waiter.
    """
    if not 1 <= permits <= PERMITS_MAX:
        raise InvalidRequest("permits", f"{permits} is not within 1 to PERMITS_MAX={PERMITS_MAX}")
    keys = [b"%s/permit/%d" % (name, number) for number in range(permits)]
    async with journal.lease(ttl_s) as lease:
        with in_time(timeout_s, f"no permit of {name!r} was free"):
            place = await line_up(journal, name, lease)
            await reach_front(journal, name, place)
            while None not in (reply := await journal.get_many(keys, timeout_s=None)).records:
                await changed(journal, reply.revision, keys=(*keys, place.key))
            key = keys[list(reply.records).index(None)]
            take = Offer((Put(key, value, lease.id), Delete(place.key)), expect=((key, 0), place.fence))
            held = Held(key, await journal.offer(take), lease)
            await lease.hold_surely()
        yield held
