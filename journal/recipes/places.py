"""Places in a line: who came first is first, and each waits for the one before it.

A place is a key under ``NAME/line/``, bound to its owner's lease, so that the places of the dead vanish. The
revision that made it says when its owner came. Whoever waits watches one key, the place before its own: when
one goes, one wakes.

**Names.** Keys are ``NAME/FOLDER/ID``, and an id has no slash. The keys of the name ``NAME/line/3``
lie under ``NAME/line/``, too, so a folder is never read by its prefix alone: ``entries`` takes only what has
the form of an id. The id of a place ends with the recipe that it is for, so that a lock and a queue of one
name do not wait for each other. Earlier releases wrote no such ending: their places count for every recipe,
and they count every place.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from enum import Enum
from functools import partial
from math import inf
from typing import TYPE_CHECKING

import trio

from journal.client import Journal, Lease, LeaseLost, OfferRejected
from journal.client.journal import CLOSE_TIMEOUT_S
from journal.errors import JournalError, RevisionCompacted
from journal.lazy import dataclass
from journal.offers import Delete, Mutation, Offer, Put, Reason, prefix_range
from journal.types import Revision

if TYPE_CHECKING:
    from journal.versions import Record

PAGE_KEYS = 1_000
WATCH_AGAIN_S = 1.0
"""After an error of the tail by which a holder watches its key."""
TRY_S = 10.0
"""What the calls of a single try may take."""

_TRY: ContextVar[trio.CancelScope | None] = ContextVar("try", default=None)


class Line(Enum):
    """The lines of one name, by the endings of their places."""

    LOCK = b".lock"
    SEMAPHORE = b".semaphore"
    QUEUE = b".queue"
    BARRIER = b".barrier"


class NotInTime(JournalError, TimeoutError):
    """The wait did not end within ``timeout_s``; nothing is held."""


@dataclass(frozen=True, slots=True)
class Held:
    """What a lock or semaphore gives its holder: proof that it holds it."""

    key: bytes
    """Exists as long as it is held."""
    revision: Revision
    """The fencing token: every later holder has a higher one. For systems outside the journal."""
    lease: Lease
    """It is held until this lease ends; ``lease.sure`` says whether it is still held, as far as is known."""

    @property
    def fence(self) -> tuple[bytes, int]:
        """The condition that it is still held: one for ``Offer.expect``."""
        return self.key, self.revision

    def fenced(self, *mutations: Mutation, label: str = "") -> Offer:
        """Return an offer that is rejected unless this is still held when it is committed."""
        return Offer(mutations, expect=(self.fence,), label=label)


def place_key(name: bytes, kind: Line, lease: Lease) -> bytes:
    return b"%s/line/%013x%s" % (name, lease.id, kind.value)


async def line_up(journal: Journal, name: bytes, kind: Line, lease: Lease, value: bytes = b"") -> Held:
    """Take the last place in a line of ``name``."""
    key = place_key(name, kind, lease)
    return await bind(journal, key, lease, Offer((Put(key, value, lease.id),)))


async def bind(journal: Journal, key: bytes, lease: Lease, offer: Offer) -> Held:
    """Commit an offer that binds ``key`` to ``lease``. Raises ``LeaseLost`` if that has ended meanwhile."""
    try:
        return Held(key, await journal.offer(offer), lease)
    except OfferRejected as rejected:
        if rejected.receipt.reason is Reason.LEASE:
            raise LeaseLost(lease.id) from rejected
        raise


async def entries(
    journal: Journal, folder: bytes, form: bytes, limit: int | None = None
) -> tuple[Revision, list[tuple[bytes, Record]]]:
    """Return the records in ``folder`` whose id matches the pattern ``form``, in order, and their revision.

    Only the first ``limit`` are read, and of the keys of a nested name at most a page.
    """
    pattern = re.compile(re.escape(folder) + form)
    while True:
        start, end = prefix_range(folder)
        revision: Revision | None = None
        own: list[tuple[bytes, Record]] = []
        with suppress(RevisionCompacted):  # between two pages
            while True:
                wanted = PAGE_KEYS if limit is None else limit - len(own)
                page = await journal.scan(start, end, at=revision, limit=wanted, timeout_s=None)
                revision = page.revision
                own += [(key, record) for key, record in page.items if pattern.fullmatch(key)]
                if page.next_key is None or len(own) == limit:
                    return revision, own
                nested, slash, _ = page.next_key.removeprefix(folder).partition(b"/")
                start = prefix_range(folder + nested + slash)[1] if slash else page.next_key


async def line(
    journal: Journal, name: bytes, kind: Line = Line.LOCK
) -> tuple[Revision, list[tuple[bytes, Record]]]:
    """Return the places of a line, who came first first, and the revision at which they were read."""
    revision, places = await entries(journal, name + b"/line/", rb"[0-9a-f]{13,16}(\%s)?" % kind.value)
    return revision, sorted(places, key=lambda place: place[1].create)


async def reach_front(
    journal: Journal,
    name: bytes,
    kind: Line,
    own: Held,
    is_any_free: Callable[[], Awaitable[bool]] | None = None,
) -> None:
    """Return when everybody who came before has gone. Raises ``LeaseLost`` where one's own place has.

    While ``is_any_free``, those are only passing through, and even a single try lets them.
    """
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
    """Exchange the first place of a line for ``key``. Raises ``LeaseLost`` if the place is gone."""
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
    """Return the error for one whose key is gone."""
    return LeaseLost(held.lease.id, why=_why_lost(held))


def _why_lost(held: Held) -> str:
    return f"its key {held.key!r} was deleted, or went with the lease"


@asynccontextmanager
async def holding(journal: Journal, held: Held, *, confirm: bool = True) -> AsyncIterator[None]:
    """Cancel the block, as the loss of the lease would, when the key of ``held`` goes.

    ``confirm``: look once more at the end, for a loss whose news has not arrived yet.
    """
    lease = held.lease
    with lease.tied_to(partial(_until_gone, journal, held)):
        yield
    if lease.scope.cancel_called:  # a block that did not wait for anything was not cancelled
        raise lease.loss()
    if confirm:
        # The block has ended in time: a journal that does not answer now is no reason for doubt.
        with trio.CancelScope(shield=True), suppress(JournalError):
            if not _is_held(held, await journal.get(held.key, timeout_s=CLOSE_TIMEOUT_S)):
                lease.forfeit(_why_lost(held))
        if lease.is_lost:
            raise lease.loss()


def _is_held(held: Held, record: Record | None) -> bool:
    return record is not None and record.lease == held.lease.id and record.create <= held.revision


async def _until_gone(journal: Journal, held: Held) -> str:
    revision = held.revision
    while True:
        try:
            await changed(journal, revision, keys=[held.key])
            reply = await journal.get_many([held.key], timeout_s=None)
        except JournalError:  # the keeper of the lease meets the same, and knows what it means
            await trio.sleep(WATCH_AGAIN_S)
            continue
        if not _is_held(held, reply.records[0]):
            return _why_lost(held)
        revision = reply.revision


async def changed(
    journal: Journal, after: int, prefixes: Sequence[bytes] = (), keys: Sequence[bytes] = ()
) -> None:
    """Return when one of them was changed after a revision, or may have been."""
    await before_waiting()
    await _changed(journal, after, prefixes, keys)


async def _changed(journal: Journal, after: int, prefixes: Sequence[bytes], keys: Sequence[bytes]) -> None:
    with suppress(RevisionCompacted):
        async with journal.tail(after, prefixes, keys=keys) as tail:
            await anext(tail.commits())


async def before_waiting() -> None:
    """End a block of ``in_time`` that may only try."""
    if (scope := _TRY.get()) is not None:
        scope.cancel()
        await trio.lowlevel.checkpoint()


@contextmanager
def in_time(timeout_s: float | None, what: str) -> Iterator[None]:
    """Give a block ``timeout_s``; None: as long as it takes; 0: until it would wait. Raises ``NotInTime``."""
    with trio.move_on_after(inf if timeout_s is None else timeout_s or TRY_S) as scope:
        token = _TRY.set(scope if timeout_s == 0 else None)
        try:
            yield
        finally:
            _TRY.reset(token)
    if scope.cancelled_caught:
        raise NotInTime(f"{what} within {timeout_s:g} s")
