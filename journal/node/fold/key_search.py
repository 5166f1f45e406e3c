"""Finds the revisions that changed some key ranges from the keys' own records, without reading the log.

A key's current record tells when it last changed, and its trail leads to every earlier change
(``journal.space.versions``). So a reader of a few quiet keys pays for those keys and their changes, however
long the log is, and nothing has to be rebuilt after a restart.

A key that one offer created and deleted again has no record, although the commit lists its deletion. So this
serves only readers that can do without such changes.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from typing import Final

from journal.space import Space
from journal.space.record import MODIFIED, PAYLOAD
from journal.types import Revision

CHANGE_COST: Final = 64
"""The cost of finding one change and reading its slot. Scanning one record costs 1, and so does one revision
in a pass over the log."""
ROWS_TOGETHER: Final = 16
ROW_BYTES: Final = 4096
"""A larger record costs 1 more for each this many bytes."""


class KeySearch:
    """The revisions after ``after``, up to ``through``, that changed a key in ``ranges``."""

    def __init__(self, space: Space, ranges: Sequence[tuple[bytes, bytes]], after: Revision) -> None:
        self.through = space.revision
        self.cost = 0
        """The cost of the records scanned so far, and of visiting all their changes."""
        self._space = space
        self._after = after
        self._unscanned = list(ranges)
        self._next_changes: list[tuple[int, bytes]] = []  # a heap, with one entry for each key
        self._found: deque[int] = deque()

    @property
    def is_ready(self) -> bool:
        """True once all ranges are scanned."""
        return not self._unscanned

    def scan(self, cost_max: int) -> None:
        """Look for changed keys until ``cost`` passes ``cost_max``. Raises ``RecordDamaged``."""
        versions = self._space.versions
        while self._unscanned and self.cost <= cost_max:
            start, end = self._unscanned.pop()
            if end == start + b"\0":
                rows = [(start, versions.current(start))]
            else:
                rows, following = versions.rows(start, end, ROWS_TOGETHER, since=self._after)
                if following is not None:
                    self._unscanned.append((following, end))
            for key, record in rows:
                self.cost += 1 + len(record[PAYLOAD]) // ROW_BYTES
                if record[MODIFIED] > self._after:
                    self.cost += CHANGE_COST * self._follow(key, self._after)
        versions.trim()

    def revisions(self, after: Revision) -> Iterator[Revision]:
        """Yield the revisions after ``after`` in order. ``after`` must not decrease from call to call, but a
        caller may ask again for revisions that it has had. Raises ``RecordDamaged``."""
        found, changes = self._found, self._next_changes
        while found and found[0] <= after:
            found.popleft()
        yield from map(Revision, found)
        while changes:
            revision, key = heappop(changes)
            self._follow(key, max(revision, after))
            if revision > (found[-1] if found else after):
                found.append(revision)
                yield Revision(revision)

    def _follow(self, key: bytes, after: int) -> int:
        """Queue the first change of ``key`` after revision ``after``; return the number of its changes."""
        count, first = self._space.versions.changes_after(key, after)
        if count and first <= self.through:
            heappush(self._next_changes, (first, key))
        return count
