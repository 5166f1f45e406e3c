"""Barriers, double barriers, and waiting for a condition on a key."""

import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import suppress

from journal.client import Journal, OfferRejected
from journal.client.fences import unfenced
from journal.errors import RevisionCompacted
from journal.offers import Offer, Put
from journal.recipes.arguments import check_bytes, check_positive, check_timeout
from journal.recipes.decorators import block, call
from journal.recipes.locks import TTL_S
from journal.recipes.waiting_lines import (
    Held,
    Line,
    cancel_if_nonblocking,
    changed,
    holding,
    join_line,
    line,
    lost,
    wait_limit,
)
lazy from journal.versions import Record


def exists(record: Record | None) -> bool:
    """Return whether the key exists. A condition for ``wait_for``."""
    return record is not None


def is_absent(record: Record | None) -> bool:
    """Return whether the key is absent. A condition for ``wait_for``."""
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

    ``condition`` is called for the current record and for every later one, however short-lived. It must not
    block or call the client, and cannot be async. Raises ``NotInTime``.
    """
    check_bytes("key", key)
    check_timeout(timeout_s)
    with wait_limit(timeout_s, f"{key!r} did not meet the condition"):
        while True:
            reply = await journal.get_many([key], timeout_s=None)
            if _holds(condition, reply.records[0]):
                return reply.records[0]
            await cancel_if_nonblocking()
            with suppress(RevisionCompacted):  # the changes since the read were compacted: read again
                async with journal.tail(reply.revision, keys=[key]) as tail:
                    async for commit in tail.commits():
                        record = await journal.get(key, at=commit.revision, timeout_s=None)
                        if _holds(condition, record):
                            return record


def _holds(condition: Callable[[Record | None], bool], record: Record | None) -> bool:
    result: object = condition(record)
    if inspect.iscoroutine(result):  # which would count as true
        result.close()
        raise TypeError("wait_for expected a plain function as its condition, got an async function")
    return bool(result)


@call
async def barrier(journal: Journal, key: bytes, *, timeout_s: float | None = None) -> None:
    """Return as soon as ``key`` does not exist: putting it blocks all callers, deleting it releases them. A
    barrier that is bound to a lease also opens when its owner dies. Raises ``NotInTime``."""
    await wait_for(journal, key, is_absent, timeout_s=timeout_s)


@block
async def double_barrier(
    journal: Journal, name: bytes, parties: int, *, ttl_s: float = TTL_S, timeout_s: float | None = None
) -> AsyncIterator[None]:
    """Enter the block once ``parties`` clients have arrived, and exit it once all have finished theirs.

    A party that dies is not waited for. An exception in the block exits immediately. ``timeout_s`` limits the
    wait to enter; raises ``NotInTime``. The barrier can be reused at any time, by the same or other clients.
    """
    check_bytes("name", name)
    check_positive("parties", parties)
    check_timeout(timeout_s)
    async with journal.lease(ttl_s) as lease:
        with wait_limit(timeout_s, f"{parties} parties did not arrive at {name!r}"):
            own = await join_line(journal, name, Line.BARRIER, lease)
            group = await _wait_for_group(journal, name, own, parties)
            await lease.hold_surely()
        async with holding(journal, own):
            yield
        await _wait_for_group_to_finish(journal, name, own, group)


async def _wait_for_group(journal: Journal, name: bytes, own: Held, parties: int) -> bytes:
    """Wait until this party is in a group of ``parties`` clients, and return the group's id. A party that
    sees enough waiters forms the group, by writing its own key as the value of theirs in one offer."""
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
        puts = tuple([Put(key, own.key, record.lease) for key, record in waiting])
        with unfenced(), suppress(OfferRejected):  # another party has grouped them, or one of them has left
            await journal.offer(Offer(puts, expect=tuple([(key, record.mod) for key, record in waiting])))


async def _wait_for_group_to_finish(journal: Journal, name: bytes, own: Held, group: bytes) -> None:
    """Wait until all parties of a double barrier's group have left the block. The first party watches the
    others' keys one by one, and deletes its own last. The others watch only its key, so each wakes once."""
    while True:
        revision, places = await line(journal, name, Line.BARRIER)
        keys = [key for key, record in places if record.value == group]
        if keys in ([], [own.key]):
            return
        if keys[0] != own.key:
            with unfenced():
                await journal.delete(own.key)
        await changed(journal, revision, keys=[keys[-1] if keys[0] == own.key else keys[0]])
