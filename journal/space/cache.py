"""The cache of current records, bounded by their number and their bytes. PURE.

It has two generations, and a key is in at most one. A used record moves to the young one. Eviction takes one
record at a time from the old one; when that is empty, the young one becomes old. So a hit needs no
bookkeeping, and no operation visits many records at once.
"""

from abc import ABC, abstractmethod
from collections import deque
from typing import Final

from journal.space import plain
from journal.space.record import ABSENT, MODIFIED, PAYLOAD, Stored

LARGE_BYTES: Final = 4_096
"""Loading a record of this size evicts others at once. Smaller ones wait for ``RecordCache.trim``."""
USUAL_BYTES, EXCESS_BYTES_MAX = 256, 128 * 1024 * 1024
"""The cache holds this much a record, and the second amount on top. Its whole limit is for many small
records: large ones gain less from it, and come when the node's queues are full too."""
EXCESS_EVICTIONS_MAX: Final = 1_024
"""Records that one call evicts for that, since a million small ones may be older than the large ones."""


class RecordCache(ABC):
    """The base class of ``Versions``, so that the fold reaches a cached record without a call."""

    def __init__(self, cache_records_max: int, cache_bytes_max: int) -> None:
        self._cache_records_max = cache_records_max
        self._cache_bytes_max = cache_bytes_max
        self.young: dict[bytes, Stored] = {}
        self._old: dict[bytes, Stored] = {}
        self._young_bytes = 0  # of keys and payloads; slightly too high if a put replaced a tombstone
        self._old_bytes = 0
        self._large: deque[bytes] = deque()  # large records that were loaded above the limit since ``trim``
        self.bytes_loaded = 0
        """A running total of the large records that were read from storage, by which a fold bounds a step."""
        self.flushed_revision = 0
        """Newer records are not in storage, so they are never evicted."""

    @abstractmethod
    def _stored(self, key: bytes) -> Stored:
        """Return the current record of a key that is not in the cache."""

    # -- reading ----------------------------------------------------------------

    def current(self, key: bytes) -> Stored:
        """Return the current record of ``key``, maybe a tombstone or ``ABSENT``."""
        return self.young.get(key) or self.load(key)

    def load(self, key: bytes) -> Stored:
        """Return the current record of a key that missed the cache's young generation, and add it there."""
        record = self._old.pop(key, None)
        if record is None:
            record = self._stored(key)
            size = len(key) + len(record[PAYLOAD])
            if size >= LARGE_BYTES:
                self._make_room(key, size)
        else:
            size = len(key) + len(record[PAYLOAD])
            self._old_bytes -= size
        self.young[key] = record
        self._young_bytes += size
        return record

    def _peek(self, key: bytes) -> Stored:
        """Return the current record of ``key`` without changing the cache."""
        return self.young.get(key) or self._old.get(key) or self._stored(key)

    # -- adding -----------------------------------------------------------------

    def _keep(self, key: bytes, record: Stored) -> None:
        """Cache the current ``record`` of a key that has just been listed."""
        if key not in self.young and key not in self._old:
            self.young[key] = record
            self._young_bytes += len(key) + len(record[PAYLOAD])

    def _add_to_cache(self, changed: dict[bytes, Stored]) -> int:
        """Put ``changed`` into the cache's young generation; return the payload bytes replaced there."""
        for key in changed.keys() & self._old.keys():
            self._uncache(key)
        young = self.young
        self._young_bytes += sum([len(key) for key in changed if key not in young])
        cached_bytes = sum([len(young[key][PAYLOAD]) for key in changed.keys() & young.keys()])
        young.update(changed)
        return cached_bytes

    # -- evicting ---------------------------------------------------------------

    def _make_room(self, key: bytes, size: int) -> None:
        """Evict records for a large one, without replacing the dict ``young``. The last few that were loaded
        stay, because the fold relies on finding those of the offer that it is applying."""
        self.bytes_loaded += size
        if not self._evict():
            self._large.append(key)
            if len(self._large) > plain.PUTS_MAX:
                oldest = self._large.popleft()
                if self.young.get(oldest, ABSENT)[MODIFIED] <= self.flushed_revision:
                    self._uncache(oldest)

    def trim(self) -> None:
        """Evict down to the cache limits. This may replace the dict ``young``, so keep no reference to it."""
        if not self._evict():
            self._large.clear()
            self._old, self._old_bytes = self.young, self._young_bytes
            self.young, self._young_bytes = {}, 0
            self._evict()

    def _evict(self) -> bool:
        """Drop records of the old generation until the cache is within its limits; return whether it is.
        Unflushed records move to the young generation instead, because reads find them only in the cache."""
        young, old, flushed = self.young, self._old, self.flushed_revision
        evictions = 0
        while (
            (count := len(young) + len(old)) > self._cache_records_max
            or (cached_bytes := self._young_bytes + self._old_bytes) > self._cache_bytes_max
            or (cached_bytes > EXCESS_BYTES_MAX + count * USUAL_BYTES and evictions < EXCESS_EVICTIONS_MAX)
        ):
            evictions += 1
            if not old:
                return False
            key, record = old.popitem()
            size = len(key) + len(record[PAYLOAD])
            self._old_bytes -= size
            if record[MODIFIED] > flushed:
                young[key] = record
                self._young_bytes += size
        return True

    def _uncache(self, key: bytes) -> None:
        if key in self.young:
            self._young_bytes -= len(key) + len(self.young.pop(key)[PAYLOAD])
        elif key in self._old:
            self._old_bytes -= len(key) + len(self._old.pop(key)[PAYLOAD])

    def _uncache_all(self) -> None:
        self.young, self._young_bytes = {}, 0
        self._old, self._old_bytes = {}, 0
