"""FIFO waiting lines, the basis of the blocking recipes.

A *place* in a line is a key under ``NAME/line/``, bound to its owner's lease, so that it is deleted if the
owner dies. Places are ordered by creation revision. Each waiter watches only its predecessor's key, so a
release wakes one waiter.

**Names.** Keys are ``NAME/DIRECTORY/ID``, and an id has no slash. The keys of a recipe named ``NAME/line/3``
are under ``NAME/line/``, too, so a prefix scan is not enough: ``entries`` keeps only keys that end in a valid
id. A place's id has a suffix that names its recipe, so that a lock and a queue with the same name do not
block each other. Data of 0.3.0.dev0 and before: a place without a suffix counts for every recipe.
"""

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from enum import Enum
from functools import partial
from math import inf

import trio

from journal.client import Journal, Lease, LeaseLost, OfferRejected
from journal.client.fences import Fence, fencing, is_held, unfenced
from journal.client.journal import CLOSE_TIMEOUT_S
from journal.errors import JournalError, LeasesPaused, RevisionCompacted
from journal.offers import Delete, Mutation, Offer, Put, Reason, prefix_range
from journal.types import Revision
from journal.util.lazy import dataclass
lazy from journal.versions import Record

PAGE_KEYS = 1_000
WATCH_AGAIN_S = 1.0
"""Retry delay after an error of the tail with which a holder watches its key."""
PAUSED_RETRY_S = 0.5
TRY_S = 10.0
"""Timeout for the requests of a non-blocking attempt (``timeout_s=0``)."""

_TRY: ContextVar[trio.CancelScope | None] = ContextVar("try", default=None)


class Line(Enum):
    """The kind of recipe that a client waits for. Each value is the suffix of those waiters' keys."""

    LOCK = b".lock"
    SEMAPHORE = b".semaphore"
    QUEUE = b".queue"
    BARRIER = b".barrier"


class NotInTime(JournalError, TimeoutError):
    """The wait did not end within ``timeout_s``; nothing is held."""


@dataclass(frozen=True, slots=True)
class Held:
    """A handle to a held lock, permit or queue item, with its fencing token."""

    key: bytes
    """The key that represents the claim; it exists as long as the claim is held."""
    revision: Revision
    """The fencing token, to pass to systems outside the journal: every later holder has a higher one."""
    lease: Lease
    """The lease that the claim is bound to; ``lease.sure`` is true while it is certain to be alive."""

    @property
    def fence(self) -> tuple[bytes, int]:
        """The (key, revision) pair for ``Offer.expect``: the offer commits only while this is still held."""
        return self.key, self.revision

    def fenced(self, *mutations: Mutation, label: str = "") -> Offer:
        """Return an offer that is rejected unless this is still held when it is committed."""
        return Offer(mutations, expect=(self.fence,), label=label)


def place_key(name: bytes, kind: Line, lease: Lease) -> bytes:
    return b"%s/line/%013x%s" % (name, lease.id, kind.value)


async def join_line(journal: Journal, name: bytes, kind: Line, lease: Lease, value: bytes = b"") -> Held:
    """Create this client's key among the waiters for ``name``, bound to ``lease``. It is last in line."""
    key = place_key(name, kind, lease)
    return await bind(journal, key, lease, Offer((Put(key, value, lease.id),)))


async def bind(journal: Journal, key: bytes, lease: Lease, offer: Offer) -> Held:
    """Commit an offer that binds ``key`` to ``lease``. Raises ``LeaseLost`` if the lease is gone.
    Just after a restore, it waits for the holders of the lost history."""
    while True:
        try:
            with unfenced():  # waiting for one lock does not need another
                return Held(key, await journal.offer(offer), lease)
        except OfferRejected as rejected:
            if rejected.receipt.reason is Reason.LEASE:
                raise LeaseLost(lease.id) from rejected
            raise
        except LeasesPaused:
            await cancel_if_nonblocking()
            await trio.sleep(PAUSED_RETRY_S)


async def entries(
    journal: Journal, folder: bytes, form: bytes, limit: int | None = None
) -> tuple[Revision, list[tuple[bytes, Record]]]:
    """Scan the prefix ``folder``; return the read revision and up to ``limit`` records, in key order, whose
    key suffix matches the regex ``form``. Keys of a recipe nested under the prefix cost one page at most."""
    pattern = re.compile(re.escape(folder) + form)
    while True:
        start, end = prefix_range(folder)
        revision: Revision | None = None
        matches: list[tuple[bytes, Record]] = []
        with suppress(RevisionCompacted):  # compacted between two pages: start again
            while True:
                page_keys = PAGE_KEYS if limit is None else limit - len(matches)
                page = await journal.scan(start, end, at=revision, limit=page_keys, timeout_s=None)
                revision = page.revision
                matches += [(key, record) for key, record in page.items if pattern.fullmatch(key)]
                if page.next_key is None or len(matches) == limit:
                    return revision, matches
                nested, slash, _ = page.next_key.removeprefix(folder).partition(b"/")
                start = prefix_range(folder + nested + slash)[1] if slash else page.next_key


async def line(
    journal: Journal, name: bytes, kind: Line = Line.LOCK
) -> tuple[Revision, list[tuple[bytes, Record]]]:
    """Return a revision, and the keys and records of the waiters for ``name`` then, in order of arrival."""
    revision, places = await entries(journal, name + b"/line/", rb"[0-9a-f]{13,16}(\%s)?" % kind.value)
    return revision, sorted(places, key=lambda place: place[1].create)


async def wait_until_first(
    journal: Journal,
    name: bytes,
    kind: Line,
    own: Held,
    is_any_free: Callable[[], Awaitable[bool]] | None = None,
) -> None:
    """Wait until ``own`` is the oldest waiter for ``name``. Raises ``LeaseLost`` if its key is deleted. Even
    a non-blocking attempt waits while ``is_any_free()`` finds a free permit or item: the line is moving."""
    while True:
        revision, places = await line(journal, name, kind)
        keys = [key for key, _record in places]
        if own.key not in keys:
            raise lost(own)
        if keys[0] == own.key:
            return
        if _TRY.get() is not None and is_any_free is not None and await is_any_free():
            await _changed(journal, revision, (name + b"/line/",), ())
        else:
            await changed(journal, revision, keys=(keys[keys.index(own.key) - 1], own.key))


async def claim(
    journal: Journal, place: Held, key: bytes, value: bytes, condition: tuple[bytes, int]
) -> Held:
    """Claim a permit or an item: put its ``key`` and delete the waiter's key ``place`` in one offer. Raises
    ``LeaseLost`` if the waiter's key is gone."""
    offer = Offer((Put(key, value, place.lease.id), Delete(place.key)), expect=(place.fence, condition))
    try:
        held = await bind(journal, key, place.lease, offer)
    except OfferRejected as rejected:
        if rejected.receipt.key == place.key:
            raise lost(place) from rejected
        raise
    await place.lease.hold_surely()
    return held


def lost(held: Held) -> LeaseLost:
    """Return the error to raise when the key of ``held`` is gone."""
    return LeaseLost(held.lease.id, why=_why_lost(held))


def _why_lost(held: Held) -> str:
    return f"its key {held.key!r} was deleted, or went with the lease"


@asynccontextmanager
async def holding(journal: Journal, held: Held, *, confirm: bool = True) -> AsyncIterator[None]:
    """Cancel the block, as a lost lease would, if the key of ``held`` is deleted. With ``confirm``, read the
    key again at the end, to catch a deletion that the tail has not delivered yet."""
    lease = held.lease
    with lease.tied_to(partial(_until_gone, journal, held)):
        yield
    if lease.scope.cancel_called:  # a block that never awaited did not see the cancellation
        raise lease.loss()
    if confirm:
        # The block finished while the lease was sure, so an unavailable journal does not count as a loss.
        with trio.CancelScope(shield=True), suppress(JournalError):
            if not is_held(await journal.get(held.key, timeout_s=CLOSE_TIMEOUT_S), lease.id, held.revision):
                lease.forfeit(_why_lost(held))
        if lease.is_lost:
            raise lease.loss()


def fenced_by(journal: Journal, name: bytes, held: Held) -> AbstractContextManager[None]:
    """Fence a block's writes through ``journal`` with ``held``, a claim on ``name``."""
    return fencing(Fence(journal._submitter.lineage, name, held.key, held.revision, held.lease.id))


async def _until_gone(journal: Journal, held: Held) -> str:
    revision = held.revision
    while True:
        try:
            await changed(journal, revision, keys=[held.key])
            reply = await journal.get_many([held.key], timeout_s=None)
        except JournalError:  # the lease's keep-alive task gets the same error, and handles it
            await trio.sleep(WATCH_AGAIN_S)
            continue
        if not is_held(reply.records[0], held.lease.id, held.revision):
            return _why_lost(held)
        revision = reply.revision


async def changed(
    journal: Journal, after: int, prefixes: Sequence[bytes] = (), keys: Sequence[bytes] = ()
) -> None:
    """Wait until a watched key changes after revision ``after``, or that history is compacted."""
    await cancel_if_nonblocking()
    await _changed(journal, after, prefixes, keys)


async def _changed(journal: Journal, after: int, prefixes: Sequence[bytes], keys: Sequence[bytes]) -> None:
    with suppress(RevisionCompacted):
        async with journal.tail(after, prefixes, keys=keys) as tail:
            await anext(tail.commits())


async def cancel_if_nonblocking() -> None:
    """Cancel the enclosing ``wait_limit`` block if it is non-blocking (``timeout_s=0``)."""
    if (scope := _TRY.get()) is not None:
        scope.cancel()
        await trio.lowlevel.checkpoint()


@contextmanager
def wait_limit(timeout_s: float | None, what: str) -> Iterator[None]:
    """Limit a block to ``timeout_s`` (None: no limit; 0: until it would wait). Raises ``NotInTime``."""
    with trio.move_on_after(inf if timeout_s is None else timeout_s or TRY_S) as scope:
        token = _TRY.set(scope if timeout_s == 0 else None)
        try:
            yield
        finally:
            _TRY.reset(token)
    if scope.cancelled_caught:
        raise NotInTime(f"{what} within {timeout_s:g} s")
