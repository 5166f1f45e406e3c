"""A cache of superseded versions, for watches that catch up together and divide the keys.

Storage has those versions by revision, not by key. Without the cache, each watch would decode all keys.
"""

from __future__ import annotations

from bisect import bisect_right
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
PART_BYTES: Final = 500
"""Python's memory overhead for a part."""
_REVISION: Final = itemgetter(0)
"""Of a commit."""


class _Part(NamedTuple):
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

    def superseded_in(self, commits: list[Commit], keys: Span, bytes_max: int) -> Heads | None:
        """Return the versions of ``keys`` that ``commits`` superseded; None if they are not all flushed, or
        would cost over ``bytes_max`` to read. Raises ``RecordDamaged``."""
        heads, index = Heads(), 0
        bytes_each = bytes_max / (commits[-1].revision + 1 - commits[0].revision)
        while index < len(commits):
            part = self._parts.covering(first := commits[index].revision)
            if part is None:
                following = self._parts.first_after(first) or commits[-1].revision + 1
                end = bisect_right(commits, following - 1, index, key=_REVISION)
                if (part := self._read(first, commits[end - 1].revision, bytes_each)) is None:
                    return None
            end = bisect_right(commits, part.last, index, key=_REVISION)
            encoding.copy_heads(commits[index:end], keys, part.heads, heads)
            index = end
        return heads

    def _read(self, first: int, last: int, bytes_each: float) -> _Part | None:
        failed_first, failed_last, failed_each = self._failed
        if first <= failed_last and failed_first <= last and bytes_each < 2 * failed_each:
            return None  # or each watch of the crowd would read as much in vain
        bytes_max = max(int(bytes_each * (last + 1 - first)), READ_BYTES_MIN)
        if (heads := self._space.versions.superseded_between(first, last, bytes_max)) is None:
            self._failed = first, last, bytes_each
            return None
        size = PART_BYTES + sum([len(key) + CACHED_VERSION_BYTES for key, _end in heads])
        self._parts.add(part := _Part(first, last, heads), size)
        return part
