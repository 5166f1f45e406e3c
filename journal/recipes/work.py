"""Work queues and counters. ``queue_items`` describes how a queue is stored."""

import secrets
from collections.abc import AsyncIterator, Awaitable, Coroutine, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import field
from typing import Any, overload

import msgpack
import trio

from journal.client import Journal, OfferRejected, OfferUnknown, Transaction
from journal.client.fences import unfenced
from journal.client.journal import CLOSE_TIMEOUT_S
from journal.errors import InvalidRequest, JournalError, RevisionCompacted
from journal.offers import Adjust, Delete, Mutation, Offer, Put, Reason
from journal.recipes import queue_items
from journal.recipes.arguments import check_bytes, check_positive, check_timeout
from journal.recipes.decorators import block, call, transaction_of
from journal.recipes.locks import TTL_S
from journal.recipes.queue_items import DELAY_S_MAX, FAILED_IDS, NEW_IDS, Item, item_key, new_id
from journal.recipes.waiting_lines import (
    Held,
    Line,
    bind,
    changed,
    holding,
    join_line,
    lost,
    wait_limit,
    wait_until_first,
)
from journal.types import Revision
from journal.util.lazy import dataclass
lazy from journal.aio import AsyncJournal
lazy from journal.sync import SyncJournal, SyncTransaction
lazy from journal.versions import Record

EMPTY = b"\x80"  # an empty msgpack map
FIRST_PAGE_ITEMS, PAGE_ITEMS_MAX = 4, 500


@dataclass(frozen=True, slots=True)
class Taken:
    """An item of a queue, claimed by one consumer."""

    value: bytes
    held: Held
    """This consumer's claim on the item. Later claims have a higher ``revision`` (fencing token)."""
    results: list[Mutation] = field(default_factory=list)
    """Mutations to commit atomically with the item's removal. Append to it in the block, not after."""
    attempts: int = 1
    """The number of this attempt: 1 for the first. Earlier ones that were cancelled do not count."""


class _Done:
    """An awaitable that does nothing, and need not be awaited."""

    def __await__(self) -> Generator[None]:
        yield from ()


@overload
def enqueue(
    journal: Journal | AsyncJournal, name: bytes, *values: bytes
) -> Coroutine[Any, Any, Revision]: ...
@overload
def enqueue(journal: SyncJournal, name: bytes, *values: bytes) -> Revision: ...
@overload
def enqueue(journal: Transaction | SyncTransaction, name: bytes, *values: bytes) -> Awaitable[None]: ...
def enqueue(journal: Any, name: bytes, *values: bytes) -> Any:
    """Append ``values`` to the queue ``name`` atomically, after all items that were committed before.

    With a client, returns the revision, and raises the same errors as ``Journal.offer``. With a transaction
    in its place, the items are committed with its other writes, in the order of the calls; its reads do not
    see them. That needs no ``await``, but allows one. Concurrent producers do not conflict, and their items
    have no defined order.
    """
    check_bytes("name", name)
    for index, value in enumerate(values):
        check_bytes(f"values[{index}]", value)
    if (transaction := transaction_of(journal)) is None:
        return _enqueue(journal, name, values)
    copies = [bytes(value) for value in values]

    def put_items(now: Revision, call_number: int) -> None:
        for put in _item_puts(name, copies, now, call_number << 48 | secrets.randbits(48)):
            transaction.put(put.key, put.value)

    transaction._defer(put_items)
    return _Done()


@call
async def _enqueue(journal: Journal, name: bytes, values: Sequence[bytes]) -> Revision:
    now = await journal.revision()  # an enqueue that starts after another has returned gets a higher id
    return await journal.offer(Offer(_item_puts(name, values, now, secrets.randbits(64))))


def _item_puts(name: bytes, values: Sequence[bytes], now: Revision, nonce: int) -> tuple[Put, ...]:
    return tuple(
        [Put(item_key(name, new_id(now, nonce, index)), value) for index, value in enumerate(values)]
    )


@block
async def take(
    journal: Journal,
    name: bytes,
    *,
    ttl_s: float = TTL_S,
    timeout_s: float | None = None,
    attempts_max: int | None = 10,
    retry_delay_s: float = 1.0,
) -> AsyncIterator[Taken]:
    """Claim the first free item of the queue ``name``, and remove it when the block succeeds.

    An item may be delivered several times, so put the work's writes in ``taken.results``: they take effect
    once. ``LeaseLost`` and ``timeout_s`` work as for ``lock``. After ``OfferUnknown``, the item may be
    removed or be delivered again.

    If the block raises an ``Exception``, or its results are rejected, the attempt has failed. The item waits
    for ``retry_delay_s`` while those behind it go on, and then comes before them. The delay is at least 0.5 s
    (but 0 means none), and doubles with each attempt, up to 5 minutes. As with a put's TTL, a change of
    leader prolongs the wait. If the consumer dies or loses its lease, the attempt counts too, and the item is
    free once the lease has expired.

    After ``attempts_max`` attempts (None: no limit) the item moves to the queue ``name + b"/dead"``, where it
    stays until it is taken. Cancellation, ``KeyboardInterrupt`` and ``SystemExit`` free the item at once, and
    do not count; so put a timeout for the work inside the block.
    """
    check_bytes("name", name)
    check_timeout(timeout_s)
    if attempts_max is not None:
        check_positive("attempts_max", attempts_max)
    if not 0 <= retry_delay_s <= DELAY_S_MAX:
        raise InvalidRequest("retry_delay_s", f"expected 0 to {DELAY_S_MAX}, got {retry_delay_s!r}")

    async def is_any_free() -> bool:
        return (await _free_item(journal, name))[1] is not None

    async with journal.lease(ttl_s) as lease:
        item, is_failure = None, False
        try:
            with wait_limit(timeout_s, f"there was nothing in {name!r}"):
                place = await join_line(journal, name, Line.QUEUE, lease)
                await wait_until_first(journal, name, Line.QUEUE, place, is_any_free)
                item = await _next_item(journal, name, place, attempts_max)
                held = await _claim(journal, place, item)
            taken = Taken(item.record.value, held, attempts=item.attempts + 1)
            async with holding(journal, held, confirm=False):  # the fenced offer below confirms it
                try:
                    yield taken
                except BaseException as error:
                    is_failure = _is_failure(error)
                    raise
                finally:  # a later ``append`` raises, instead of losing its write
                    object.__setattr__(taken, "results", tuple(taken.results))
            try:
                await _offer_while_held(journal, held, *item.removal(), *taken.results)
            except OfferRejected, InvalidRequest:
                is_failure = True
                raise
        except BaseException:
            if item is not None and lease.sure:
                with _cleaning_up():
                    if is_failure:
                        await _fail(journal, held, item, attempts_max, retry_delay_s)
                    else:
                        await _give_back(journal, place, item)
            raise


def _is_failure(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_failure, error.exceptions))
    return isinstance(error, Exception)


@contextmanager
def _cleaning_up() -> Iterator[None]:
    """Shield a block's writes for a short time. If they fail, the item fares as if its consumer had died."""
    with trio.move_on_after(CLOSE_TIMEOUT_S, shield=True), unfenced(), suppress(JournalError):
        yield


async def _claim(journal: Journal, place: Held, item: Item) -> Held:
    """Claim ``item``, count the attempt and leave the line, in one offer."""
    lease = place.lease
    counted = Put(item.attempts_key, b"%d" % (item.attempts + 1))
    mutations = Put(item.claim_key, b"", lease.id), counted, Delete(place.key)
    offer = Offer(mutations, expect=(place.fence, (item.key, item.record.mod)))
    with _lost_if_rejected(place):
        held = await bind(journal, item.claim_key, lease, offer)
    await lease.hold_surely()
    return held


async def _give_back(journal: Journal, place: Held, item: Item) -> None:
    """Take back the attempt, whether the claim is committed or still in flight. Putting ``place`` stops a
    late claim, and needs the lease: while that lives, no other consumer can have claimed the item. The
    condition on the item covers a removal that is in flight."""
    mutations = Put(place.key, b"", place.lease.id), item.uncounted()
    await journal.offer(Offer(mutations, expect=((item.key, item.record.mod),)))


async def _fail(journal: Journal, held: Held, item: Item, attempts_max: int | None, first_s: float) -> None:
    """Delay an item whose attempt has failed, or move it to the dead letters."""
    attempts = item.attempts + 1
    if attempts_max is not None and attempts >= attempts_max:
        await _move_to_dead_letters(journal, held, item)
    elif first_s:
        delay_s = queue_items.delay_s(first_s, attempts)
        mutations = item.delayed(delay_s, journal.seen, secrets.randbits(64))
        await journal._offer_expiring(held.fenced(*mutations), {len(mutations) - 1: delay_s}, CLOSE_TIMEOUT_S)


async def _move_to_dead_letters(journal: Journal, held: Held, item: Item) -> None:
    await _offer_while_held(journal, held, *item.as_dead_letter(journal.seen, secrets.randbits(64)))


async def _offer_while_held(journal: Journal, held: Held, *mutations: Mutation) -> None:
    with _lost_if_rejected(held):
        await journal.offer(held.fenced(*mutations))


@contextmanager
def _lost_if_rejected(held: Held) -> Iterator[None]:
    try:
        yield
    except OfferRejected as rejected:
        if rejected.receipt.key == held.key:
            raise lost(held) from rejected
        raise


async def _next_item(journal: Journal, name: bytes, place: Held, attempts_max: int | None) -> Item:
    """Wait for a free item that has attempts left. Only the first consumer in line calls this."""
    while True:
        revision, item = await _free_item(journal, name)
        if item is None:
            if await journal.get(place.key, timeout_s=None) is None:
                raise lost(place)
            await changed(journal, revision, (name + b"/item/", name + b"/taken/"), keys=[place.key])
        elif attempts_max is not None and item.attempts >= attempts_max:  # its last consumer died
            with unfenced():
                await _move_to_dead_letters(journal, place, item)
        else:
            return item


async def _free_item(journal: Journal, name: bytes) -> tuple[Revision, Item | None]:
    """Return the revision of the read, and the first free item, if any. Failed items come first."""
    while True:
        with suppress(RevisionCompacted):  # compacted between two reads: start again
            revision, item = await _search(journal, name, *FAILED_IDS, None)
            return (revision, item) if item else await _search(journal, name, *NEW_IDS, revision)


async def _search(
    journal: Journal, name: bytes, start: bytes, end: bytes, at: Revision | None
) -> tuple[Revision, Item | None]:
    """Return the revision of the read, and the first free item with start <= id < end, if any."""
    folder, limit = item_key(name, b""), FIRST_PAGE_ITEMS
    while True:
        page = await journal.scan_page(folder + start, folder + end, at=at, limit_keys=limit, timeout_s=None)
        at, items = page.revision, queue_items.items_of(name, page.items)
        keys = [key for item in items for key in (item.claim_key, item.attempts_key)]
        records = (await journal.get_many(keys, at=at, timeout_s=None)).records if keys else []
        counted = [item._replace(counter=record) for item, record in zip(items, records[1::2], strict=True)]
        next_id = page.next_key and page.next_key.removeprefix(folder)
        item, resume = queue_items.first_free(zip(counted, records[::2], strict=True), next_id)
        if resume is None or resume >= end:
            return at, item
        start, limit = resume, min(limit * 8, PAGE_ITEMS_MAX) if resume == next_id else FIRST_PAGE_ITEMS


@call
async def count(journal: Journal, key: bytes, by: int = 1) -> int:
    """Add ``by`` to the counter at ``key``, and return the new value. Safe for concurrent callers.

    With ``by=1``, no two calls return the same value. Raises ``OfferUnknown`` if it may have been added, and
    ``RevisionCompacted`` if it was added but the result is compacted; after any other error it was not added.
    """
    check_bytes("key", key)
    if not isinstance(by, int):
        raise InvalidRequest("by", f"expected an int, got {by!r}")
    while True:
        try:
            revision = await journal.offer(Offer((Adjust(key, {"count": by}),)))
        except OfferRejected as rejected:
            if rejected.receipt.reason is not Reason.ABSENT:
                raise
            with suppress(OfferRejected, OfferUnknown):  # another client has created it, or this one may have
                await journal.offer(Offer((Put(key, EMPTY),), expect=((key, 0),)))
        else:
            return int(fields(await journal.get(key, at=revision, timeout_s=None))["count"])


def fields(record: Record | None) -> dict[str, Any]:
    """Decode a record's value as the map that ``Adjust`` and the set mutations write; {} if it is absent."""
    decoded: dict[str, Any] = {} if record is None or record.value is None else msgpack.unpackb(record.value)
    return decoded
