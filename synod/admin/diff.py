"""Differences between two revisions of the journal: from its commits if they are retained and few, else by
comparing all keys, page by page. Either way they are yielded in key order, with few in memory at once."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import NamedTuple

from journal.client import Journal
from journal.errors import RevisionCompacted, RevisionInFuture
from journal.offers import prefix_range
from journal.types import Revision
from journal.versions import Record

GET_KEYS = 500
CHANGED_KEYS_MAX = 100_000
"""With more changed keys than this, all keys are compared: their names would take too much memory."""


class Difference(NamedTuple):
    """One key, as it was at either revision; None: it was not there."""

    key: bytes
    before: Record | None
    after: Record | None

    @property
    def sign(self) -> str:
        """``+`` made, ``-`` deleted, ``~`` changed."""
        return "+" if self.before is None else "-" if self.after is None else "~"


async def check_reached(journal: Journal, revision: int) -> None:
    """Raise ``RevisionInFuture`` if the journal is not at ``revision`` yet."""
    current = await journal.revision()
    if revision > current:
        raise RevisionInFuture(Revision(revision), Revision(current))


async def differences(
    journal: Journal, first: int, second: int, prefix: bytes = b""
) -> AsyncGenerator[list[Difference]]:
    """Yield the keys under ``prefix`` that differ between two revisions, in key order, some at a time.

    ``first`` may be the later one. Raises ``RevisionCompacted``.
    """
    if first == second:
        return
    try:
        keys = await _changed(journal, min(first, second), max(first, second), prefix)
    except RevisionCompacted:
        # The node may have come by a snapshot: then it has the versions of keys, but not the commits.
        keys = None
    if keys is None:
        async with aclosing(_compared(journal, first, second, prefix)) as compared:
            async for found in compared:
                yield found
        return
    for start in range(0, len(keys), GET_KEYS):
        some = keys[start : start + GET_KEYS]
        _at, before = await journal.get_many(some, at=first)
        _at, after = await journal.get_many(some, at=second)
        pairs = zip(some, before, after, strict=True)
        if found := [Difference(key, one, other) for key, one, other in pairs if one != other]:
            yield found


async def _changed(journal: Journal, low: int, high: int, prefix: bytes) -> list[bytes] | None:
    """Return the keys that the commits between the two revisions touch, sorted; None: they are too many."""
    keys: set[bytes] = set()
    async with journal.tail(low, [prefix] if prefix else []) as tail:
        async for message in tail:
            for commit in message.commits:
                if commit.revision <= high:
                    keys.update(change.key for change in commit.changes)
            if len(keys) > CHANGED_KEYS_MAX:
                return None
            if message.last >= high:
                break
    return sorted(keys)


class _Side:
    """The keys of one revision, as far as they are read and not compared yet."""

    def __init__(self, journal: Journal, at: int, prefix: bytes) -> None:
        self._pages = journal.scan_pages(*(prefix_range(prefix) if prefix else (b"", b"")), at=at)
        self._held: dict[bytes, Record] = {}
        self.next_key: bytes | None = b""
        """All keys before it are read; None: all there are."""

    async def read(self) -> None:
        page = await anext(self._pages)
        self._held.update(page.items)
        self.next_key = page.next_key

    def take(self, end: bytes | None) -> dict[bytes, Record]:
        """Return what is held of the keys before ``end`` (None: of all), and hold it no longer."""
        taken = {key: record for key, record in self._held.items() if end is None or key < end}
        self._held = {key: record for key, record in self._held.items() if key not in taken}
        return taken


async def _compared(
    journal: Journal, first: int, second: int, prefix: bytes
) -> AsyncGenerator[list[Difference]]:
    """Read both revisions side by side: never more than a page of either is ahead of the other."""
    sides = [_Side(journal, at, prefix) for at in (first, second)]
    while ends := [side.next_key for side in sides if side.next_key is not None]:
        await next(side for side in sides if side.next_key == min(ends)).read()
        ends = [side.next_key for side in sides if side.next_key is not None]
        before, after = (side.take(min(ends, default=None)) for side in sides)
        pairs = [(key, before.get(key), after.get(key)) for key in sorted(before.keys() | after.keys())]
        if found := [Difference(key, one, other) for key, one, other in pairs if one != other]:
            yield found
