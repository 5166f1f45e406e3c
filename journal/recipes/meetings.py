"""When to go on: conditions on a key, barriers, and blocks that begin and end together."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from journal.client import Journal, OfferRejected
from journal.errors import InvalidRequest, RevisionCompacted
from journal.offers import Offer, Put
from journal.recipes.alike import block, call
from journal.recipes.locks import TTL_S
from journal.recipes.places import Held, Line, before_waiting, changed, holding, in_time, line, line_up, lost

if TYPE_CHECKING:
    from journal.versions import Record


def exists(record: Record | None) -> bool:
    """A condition for ``wait_for``: the key is there."""
    return record is not None


def is_absent(record: Record | None) -> bool:
    """A condition for ``wait_for``: the key is not there."""
    return record is None


@call
async def wait_for(
    journal: Journal,
    key: bytes,
    condition: Callable[[Record | None], bool] = exists,
    *,
    timeout_s: float | None = None,
) -> Record | None:
    """Return the record of ``key`` (None: absent) as soon as ``condition(record)`` holds.

    It is called for the current record and for every later one, however short-lived. It must not
    block, nor call the client. Raises ``NotInTime``.
    """
    with in_time(timeout_s, f"{key!r} did not meet the condition"):
        while True:
            reply = await journal.get_many([key], timeout_s=None)
            if condition(reply.records[0]):
                return reply.records[0]
            await before_waiting()
            with suppress(RevisionCompacted):  # what came meanwhile is gone: look again
                async with journal.tail(reply.revision, keys=[key]) as tail:
                    async for commit in tail.commits():
                        record = await journal.get(key, at=commit.revision, timeout_s=None)
                        if condition(record):
                            return record


@call
async def barrier(journal: Journal, key: bytes, *, timeout_s: float | None = None) -> None:
    """Return as soon as ``key`` does not exist: putting it blocks all callers, deleting it releases them.

    A barrier that is bound to a lease also opens when its owner dies. Raises ``NotInTime``.
    """
    await wait_for(journal, key, is_absent, timeout_s=timeout_s)


@block
async def double_barrier(
    journal: Journal, name: bytes, parties: int, *, ttl_s: float = TTL_S, timeout_s: float | None = None
) -> AsyncIterator[None]:
    """Begin the block when ``parties`` have arrived, and leave it when all have finished theirs.

    A party that dies is not waited for. An error in the block leaves at once. ``timeout_s`` limits the entry;
    raises ``NotInTime``. It can be used again, by the same or others, at any time.
    """
    if parties < 1:
        raise InvalidRequest("parties", f"{parties} is below 1")
    async with journal.lease(ttl_s) as lease:
        with in_time(timeout_s, f"{parties} parties did not arrive at {name!r}"):
            own = await line_up(journal, name, Line.BARRIER, lease)
            group = await _begin(journal, name, own, parties)
            await lease.hold_surely()
        async with holding(journal, own):
            yield
        await _end(journal, name, own, group)


async def _begin(journal: Journal, name: bytes, own: Held, parties: int) -> bytes:
    """Return one's group once it is complete. Whoever sees enough who wait tells them so, all at once."""
    while True:
        revision, places = await line(journal, name, Line.BARRIER)
        group = dict(places).get(own.key)
        if group is None:
            raise lost(own)
        if group.value:
            return group.value
        waiting = [(key, record) for key, record in places if not record.value][:parties]
        if len(waiting) < parties:
            await changed(journal, revision, keys=[own.key])
            continue
        told = tuple([Put(key, own.key, record.lease) for key, record in waiting])
        with suppress(OfferRejected):  # another one told them, or one of them has gone
            await journal.offer(Offer(told, expect=tuple([(key, record.mod) for key, record in waiting])))


async def _end(journal: Journal, name: bytes, own: Held, group: bytes) -> None:
    """Return once nobody of the group is in its block. The first of them stays to the end and watches the
    others, one by one; they watch the first, so each is woken once."""
    while True:
        revision, places = await line(journal, name, Line.BARRIER)
        keys = [key for key, record in places if record.value == group]
        if keys in ([], [own.key]):
            return
        if keys[0] != own.key:
            await journal.delete(own.key)
        await changed(journal, revision, keys=[keys[-1] if keys[0] == own.key else keys[0]])
