"""Locks, leader election and semaphores."""

from collections.abc import AsyncIterator

from journal.client import Journal, Lease, OfferRejected
from journal.client.transactions import RETRIED
from journal.errors import InvalidRequest
from journal.offers import Offer, Put, prefix_range
from journal.recipes.arguments import check_bytes, check_timeout
from journal.recipes.decorators import block, call
from journal.recipes.waiting_lines import (
    Held,
    Line,
    bind,
    changed,
    claim,
    entries,
    fenced_by,
    holding,
    join_line,
    line,
    lost,
    place_key,
    wait_limit,
    wait_until_first,
)
lazy from journal.versions import Record

TTL_S = 10.0
"""Default lease TTL: how long a dead or partitioned holder blocks the others."""
PERMITS_MAX = 900
"""Limit on a semaphore's permits, since its first waiter watches every permit's key in a single tail."""


@block
async def lock(
    journal: Journal, name: bytes, *, value: bytes = b"", ttl_s: float = TTL_S, timeout_s: float | None = None
) -> AsyncIterator[Held]:
    """Hold the lock ``name`` while the block runs; waiters get it in order of arrival. (``election`` is the
    same; other clients find the holder with ``leader``.)

    If its lease is not renewed for 90 % of ``ttl_s`` (``TTL_S`` is 10), or for 54 s if that is less, the
    block is cancelled and ``LeaseLost`` raised, before another client can get the lock, even from a cluster
    that was restored from a backup. If the lease is revoked or ``held.key`` deleted, that happens as soon as
    this client learns of it. With ``journal.sync`` the block cannot be cancelled: its calls of that client
    raise ``LeaseLost`` instead, and other work should check ``held.lease.sure``.

    The block's writes through this client are *fenced*: once the lock is lost or released, the journal
    rejects them, and they raise ``LeaseLost``. So are those of the tasks that it starts and the processes
    that it forks, even later, unless they are ``unfenced``. A thread is fenced only if it inherits the
    context, as with ``asyncio.to_thread``. In other threads and through other clients, write with
    ``held.fenced(...)``. A fence counts as one of an offer's operations. A write that the loss interrupts
    also raises ``LeaseLost``, and may have been committed while the lock was still held.

    Other clients can read ``value``. ``timeout_s`` limits the wait (0: do not wait); raises ``NotInTime``.
    """
    check_bytes("name", name)
    check_timeout(timeout_s)
    async with journal.lease(ttl_s) as lease:
        with wait_limit(timeout_s, f"{name!r} was not free"):
            held = await join_line(journal, name, Line.LOCK, lease, value)
            await wait_until_first(journal, name, Line.LOCK, held)
            await lease.hold_surely()
        async with holding(journal, held):
            with fenced_by(journal, name, held):
                yield held


election = lock
"""Leader election: the lock's holder is the leader, and its ``value`` identifies it."""


@call
async def leader(journal: Journal, name: bytes, *, after: int = 0, timeout_s: float | None = None) -> Record:
    """Return the record of the holder of the lock ``name``: ``.value``, and ``.create``, its fencing token.

    Waits until there is one. With a token as ``after``, waits for a later holder. Raises ``NotInTime``.
    """
    check_bytes("name", name)
    check_timeout(timeout_s)
    with wait_limit(timeout_s, f"nobody else held {name!r}"):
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
    """Hold one of ``permits`` permits while the block runs; otherwise it behaves like ``lock``.

    Only the first waiter watches the permits, so a release wakes one waiter. Raises ``InvalidRequest`` if
    another client holds or awaits the semaphore with a different number of ``permits``.
    """
    check_bytes("name", name)
    check_timeout(timeout_s)
    if not 1 <= permits <= PERMITS_MAX:
        raise InvalidRequest("permits", f"{permits} is not within 1 to PERMITS_MAX={PERMITS_MAX}")
    keys = [b"%s/permit/%d" % (name, number) for number in range(permits)]

    async def is_any_free() -> bool:
        return None in (await journal.get_many(keys, timeout_s=None)).records

    async with journal.lease(ttl_s) as lease:
        with wait_limit(timeout_s, f"no permit of {name!r} was free"):
            place = await _join_with_same_size(journal, name, permits, lease)
            await wait_until_first(journal, name, Line.SEMAPHORE, place, is_any_free)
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
            with fenced_by(journal, name, held):
                yield held


async def _join_with_same_size(journal: Journal, name: bytes, permits: int, lease: Lease) -> Held:
    """Join a semaphore's waiters, and record ``permits`` under ``NAME/size/`` to detect a mismatch. The offer
    is conditional only on the keys of other sizes, so clients with the same size do not conflict."""
    prefix, place = name + b"/size/", place_key(name, Line.SEMAPHORE, lease)
    size_prefix = b"%s%04d-" % (prefix, permits)
    (start, end), (below, above) = prefix_range(prefix), prefix_range(size_prefix)
    puts = Put(place, b"", lease.id), Put(b"%s%013x" % (size_prefix, lease.id), b"", lease.id)
    while True:
        revision, sizes = await entries(journal, prefix, rb"\d{4}-[0-9a-f]{13,16}")
        for key, _record in sizes:
            if not key.startswith(size_prefix):
                other = int(key.removeprefix(prefix)[:4])
                raise InvalidRequest("permits", f"{name!r} is in use with {other} permits, not {permits}")
        try:
            offer = Offer(puts, ranges=((start, below), (above, end)), at=revision)
            return await bind(journal, place, lease, offer)
        except OfferRejected as rejected:
            if rejected.receipt.reason not in RETRIED:
                raise
