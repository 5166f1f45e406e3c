"""A cache of superseded versions, for watches that catch up together and divide the keys.

Storage has those versions by revision, not by key. Without the cache, each watch would decode those of all.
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
PART_BYTES: Final = 500
"""Python's memory overhead for a part."""
_REVISION: Final = itemgetter(0)
"""Of a commit."""


class _Part(NamedTuple):
    first: int
    last: int
    heads: Heads | None
    """All that the revisions ``first`` to ``last`` superseded; None if reading them cost too much."""


class SharedHeads:
    def __init__(self, space: Space) -> None:
        self._space = space
        self._parts: SpanCache[_Part] = SpanCache(CACHE_BYTES_MAX)

    def superseded_in(self, commits: list[Commit], keys: Span, bytes_max: int) -> Heads | None:
        """Return the versions of ``keys`` that ``commits`` superseded; None if they are not all flushed, or
        would cost over ``bytes_max`` to read. Such a part is not tried again. Raises ``RecordDamaged``."""
        heads, index = Heads(), 0
        while index < len(commits):
            part = self._parts.covering(first := commits[index].revision)
            if part is None:
                following = self._parts.first_after(first) or commits[-1].revision + 1
                end = bisect_right(commits, following - 1, index, key=_REVISION)
                part = self._read(first, commits[end - 1].revision, bytes_max)
            if part.heads is None:
                return None
            end = bisect_right(commits, part.last, index, key=_REVISION)
            encoding.copy_heads(commits[index:end], keys, part.heads, heads)
            index = end
        return heads

    def _read(self, first: int, last: int, bytes_max: int) -> _Part:
        part = _Part(first, last, self._space.versions.superseded_between(first, last, bytes_max))
        size = sum([len(key) + CACHED_VERSION_BYTES for key, _end in part.heads or ()])
        self._parts.add(part, PART_BYTES + size)
        return part
