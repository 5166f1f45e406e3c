"""A cache of superseded versions, for watches that catch up together and divide the keys.

Storage has those versions by revision, not by key. Without the cache, each watch would decode all keys.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Generator
from operator import itemgetter
from typing import Final, NamedTuple

from journal.commits import Commit
from journal.rpc.etcd import encoding
from journal.rpc.etcd.keys import Span
from journal.space import Space
from journal.space.older import CACHED_VERSION_BYTES, Heads
from journal.util.lru import SpanCache

CACHE_BYTES_MAX: Final = 32 * 1024 * 1024
READ_BYTES_MIN: Final = 128 * 1024
"""A few revisions between cached parts may need the whole page of a large slot."""
PAUSE_VERSIONS: Final = 4_000
"""Reading pauses once it has decoded this many versions."""
PART_BYTES: Final = 500
"""Python's memory overhead for a part."""
_REVISION: Final = itemgetter(0)
"""Of a commit."""


class _Part(NamedTuple):
    """The versions of whole slots, since storage has one page for each slot."""

    first: int
    last: int
    heads: Heads
    """All that the revisions ``first`` to ``last`` superseded."""


class SharedHeads:
    def __init__(self, space: Space) -> None:
        self._space = space
        self._parts: SpanCache[_Part] = SpanCache(CACHE_BYTES_MAX)
        self._failed = 0, 0, 0.0
        """The first and last revision of the latest read that failed, and its limit in bytes a revision."""
        self._decoded = 0  # versions since the last pause

    def superseded_in(
        self, commits: list[Commit], keys: Span, bytes_max: int
    ) -> Generator[None, None, Heads | None]:
        """Return the versions of ``keys`` that ``commits`` superseded, and yield where the caller may pause.

        Returns None if they are not all flushed, were compacted in a pause, or a read would cost more than
        both its share of ``bytes_max`` and ``READ_BYTES_MIN``. Raises ``RecordDamaged``.
        """
        if commits[-1].revision > self._space.versions.flushed_revision:
            return None
        heads, index = Heads(), 0
        bytes_each = bytes_max / (commits[-1].revision + 1 - commits[0].revision)
        while index < len(commits):
            if self._decoded >= PAUSE_VERSIONS:
                self._decoded = 0
                yield
                if commits[0].revision <= self._space.slots.oldest_tail:
                    return None
            part = self._parts.covering(revision := commits[index].revision)
            if part is None:
                following = self._parts.first_after(revision) or commits[-1].revision + 1
                end = bisect_right(commits, following - 1, index, key=_REVISION)
                first, last = self._space.slots.revisions_of(commits[index].slot, commits[end - 1].slot)
                if (part := self._read(first, last, bytes_each, bytes_max)) is None:
                    return None
            end = bisect_right(commits, part.last, index, key=_REVISION)
            encoding.copy_heads(commits[index:end], keys, part.heads, heads)
            index = end
        return heads

    def _read(self, first: int, last: int, bytes_each: float, bytes_max: int) -> _Part | None:
        failed_first, failed_last, failed_each = self._failed
        if first <= failed_last and failed_first <= last and bytes_each < 2 * failed_each:
            return None  # or each watch of the crowd would read as much in vain
        share = min(int(bytes_each * (last + 1 - first)), bytes_max)
        heads = self._space.versions.superseded_between(first, last, max(share, READ_BYTES_MIN))
        if heads is None:
            self._failed = first, last, bytes_each
            return None
        self._decoded += len(heads)
        size = PART_BYTES + sum([len(key) + CACHED_VERSION_BYTES for key, _end in heads])
        self._parts.add(part := _Part(first, last, heads), size)
        return part
