"""Places in a line: who came first is first, and each waits for the one before it.

A place is a key under ``NAME/line/``, bound to its owner's lease, so that the places of the dead vanish. The
revision that made it says when its owner came. Whoever waits watches one key, the place before its own: when
one goes, one wakes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING

import trio

from journal.client import Journal, Lease, LeaseLost
from journal.errors import JournalError, RevisionCompacted
from journal.offers import Mutation, Offer, prefix_range
from journal.types import Revision

if TYPE_CHECKING:
    from journal.versions import Record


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
    """It is held until this lease ends; ``lease.sure`` says whether the lease is alive."""

    @property
    def fence(self) -> tuple[bytes, int]:
        """The condition that it is still held: one for ``Offer.expect``."""
        return self.key, self.revision

    def fenced(self, *mutations: Mutation, label: str = "") -> Offer:
        """Return an offer that is rejected unless this is still held when it is committed."""
        return Offer(mutations, expect=(self.fence,), label=label)


async def line_up(journal: Journal, name: bytes, lease: Lease, value: bytes = b"") -> Held:
    """Take the last place in the line of ``name``."""
    key = b"%s/line/%013x" % (name, lease.id)
    return Held(key, await journal.put(key, value, lease=lease.id), lease)


async def line(journal: Journal, name: bytes) -> tuple[Revision, list[tuple[bytes, Record]]]:
    """Return the places of ``name``, who came first first, and the revision at which they were read."""
    reply = await journal.scan(*prefix_range(name + b"/line/"), timeout_s=None)
    return reply.revision, sorted(reply.items, key=lambda item: item[1].create)


async def reach_front(journal: Journal, name: bytes, own: Held) -> None:
    """Return when everybody who came before has gone. Raises ``LeaseLost`` where one's own place has."""
    while True:
        revision, places = await line(journal, name)
        keys = [key for key, _record in places]
        if own.key not in keys:
            raise LeaseLost(own.lease.id)
        if keys[0] == own.key:
            return
        await changed(journal, revision, keys=(keys[keys.index(own.key) - 1], own.key))


async def changed(
    journal: Journal, after: int, prefixes: Sequence[bytes] = (), keys: Sequence[bytes] = ()
) -> None:
    """Return when one of them was changed after a revision, or may have been."""
    with suppress(RevisionCompacted):
        async with journal.tail(after, prefixes, keys=keys) as tail:
            await anext(tail.commits())


@contextmanager
def in_time(timeout_s: float | None, what: str) -> Iterator[None]:
    """Give a block ``timeout_s``; None: as long as it takes. Raises ``NotInTime``."""
    with trio.move_on_after(inf if timeout_s is None else timeout_s) as scope:
        yield
    if scope.cancelled_caught:
        raise NotInTime(f"{what} within {timeout_s:g} s")
