"""A cache of superseded versions, for watches that catch up together and divide the keys.

Storage has those versions by revision, not by key. Without the cache, each watch would decode all keys.
"""

from bisect import bisect_right
from collections.abc import Generator
from operator import itemgetter
from typing import Final, NamedTuple

from journal.commits import Commit
from journal.rpc.etcd import encoding
from journal.rpc.etcd.keys import Span
from journal.space import Space
from journal.space.older import CACHED_VERSION_BYTES, Heads
from journal.util.lazy import dataclass
from journal.util.lru import SpanCache

CACHE_BYTES_MAX, FAILURES_MAX = 32 * 1024 * 1024, 4_096
READ_BYTES_MIN: Final = 512 * 1024
"""A few revisions may need all versions of a large slot."""
PAUSE_WORK, READ_WORK = 4_000, 100
"""The work after which reading pauses, and that of a read. Each version that it decodes adds 1."""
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


@dataclass(slots=True)
class _Failures:
    """The reads from revision ``first`` that exceeded their limit. The widest went up to ``last``."""

    first: int
    last: int
    reads: list[tuple[int, int]]
    """The last revision and the limit of each. With only the latest, narrow and wide reads would repeat."""

    def rule_out(self, first: int, last: int, bytes_max: int) -> bool:
        """Return whether to skip a read.

        A read is tried if it has twice the limit, in total or per revision, of each of these it overlaps.
        """
        return any(
            first <= end and bytes_max < 2 * limit * min(1, (last + 1 - first) / (end + 1 - self.first))
            for end, limit in self.reads
        )


class SharedHeads:
    def __init__(self, space: Space) -> None:
        self._space = space
        self._parts: SpanCache[_Part] = SpanCache(CACHE_BYTES_MAX)
        self._failures: SpanCache[_Failures] = SpanCache(FAILURES_MAX)
        """Kept so that the rest of a crowd does not read as much in vain."""
        self._work = 0  # since the last pause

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
            if self._work >= PAUSE_WORK:
                self._work = 0
                yield
                if commits[0].revision <= self._space.slots.oldest_tail:
                    return None
            part = self._parts.covering(revision := commits[index].revision)
            if part is None:
                following = self._parts.first_after(revision) or commits[-1].revision + 1
                end = bisect_right(commits, following - 1, index, key=_REVISION)
                first, last = self._space.slots.revisions_of(commits[index].slot, commits[end - 1].slot)
                share = min(int(bytes_each * (last + 1 - first)), bytes_max)
                if (part := self._read(first, last, max(share, READ_BYTES_MIN))) is None:
                    return None
            end = bisect_right(commits, part.last, index, key=_REVISION)
            encoding.copy_heads(commits[index:end], keys, part.heads, heads)
            index = end
        return heads

    def _read(self, first: int, last: int, bytes_max: int) -> _Part | None:
        failures = self._failures.covering(first) or self._failures.covering(last)
        if failures is not None and failures.rule_out(first, last, bytes_max):
            return None
        if (heads := self._space.versions.superseded_between(first, last, bytes_max)) is None:
            self._work += PAUSE_WORK
            if failures is None or failures.first != first:
                self._failures.add(failures := _Failures(first, last, []), 1)
            failures.last = max(failures.last, last)
            failures.reads.append((last, bytes_max))
            return None
        self._work += READ_WORK + len(heads)
        size = PART_BYTES + sum([len(key) + CACHED_VERSION_BYTES for key, _end in heads])
        self._parts.add(part := _Part(first, last, heads), size)
        return part
