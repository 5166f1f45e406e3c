"""An index of the keys in one offer's range deletions, kept current as its mutations are staged. PURE.

Used by ``attempt``. An offer can contain hundreds of overlapping ranges. Each key is read only once, and
the offer's own changes to it are tracked here.
"""

from bisect import bisect_left, insort
from itertools import islice

from journal.limits import FOLD_DELETE_RANGE_KEYS_MAX, FOLD_SCAN_RECORDS_MAX
from journal.offers import Reason
from journal.space.mutations import Refused
from journal.space.range_set import RangeSet, between
from journal.space.record import MODIFIED, VERSION, Stored
from journal.space.view import StateView
from journal.space.work import ROWS_TOGETHER, Steps


class RangeIndex:
    """The live keys and tombstones in the ranges that one offer has deleted so far, so each is read once."""

    __slots__ = ("_changed_keys", "_live", "_merged_count", "_scanned", "_space", "_staged", "_tombstones")

    def __init__(self, space: StateView, staged: dict[bytes, Stored]) -> None:
        """``staged`` holds the offer's changes so far. Keys are only ever added to it."""
        self._space = space
        self._staged = staged
        self._scanned = RangeSet()
        self._live: list[bytes] = []
        """Live keys in the scanned ranges, sorted."""
        self._tombstones: list[bytes] = []
        """Tombstones in the scanned ranges that count towards FOLD_SCAN_RECORDS_MAX, sorted."""
        self._changed_keys: list[bytes] = []
        """Keys that the offer has changed other than by a range deletion, sorted."""
        self._merged_count = 0

    def keys_in(self, start: bytes, end: bytes) -> Steps[list[bytes]]:
        """Return the live keys of the range, sorted. Raises ``Refused`` if the range exceeds a limit."""
        live = dead = 0
        self._merge_staged()
        for low, high, is_known in self._scanned.parts(start, end):
            if not is_known:
                yield from self._scan(low, high, live, dead)
            live += len(between(self._live, low, high))
            dead += bisect_left(self._tombstones, high) - bisect_left(self._tombstones, low)
            if live > FOLD_DELETE_RANGE_KEYS_MAX or dead > FOLD_SCAN_RECORDS_MAX:
                raise self._too_many(start)
        self._scanned.add(start, end)
        return between(self._live, start, end)

    def deleted(self, start: bytes, end: bytes, keys: list[bytes]) -> None:
        """Record that the offer deleted ``keys``, which were all the live keys of the range."""
        self._merged_count = len(self._staged)
        if keys:
            low = bisect_left(self._live, start)
            del self._live[low : low + len(keys)]
            compacted, staged = self._space.compacted, self._staged
            dead = between(self._tombstones, start, end)
            low, count = bisect_left(self._tombstones, start), len(dead)
            dead += [key for key in keys if staged[key][MODIFIED] > compacted]
            dead.sort()
            self._tombstones[low : low + count] = dead

    def staged(self, key: bytes, record: Stored) -> None:
        """Record that the offer staged a new ``record`` for ``key``."""
        if not self._scanned.has(key):
            return
        for keys, belongs in (
            (self._live, record[VERSION] > 0),
            (self._tombstones, not record[VERSION] and record[MODIFIED] > self._space.compacted),
        ):
            index = bisect_left(keys, key)
            is_listed = index < len(keys) and keys[index] == key
            if is_listed and not belongs:
                del keys[index]
            elif belongs and not is_listed:
                insort(keys, key)

    def _merge_staged(self) -> None:
        """Add the keys that the offer has changed since the last call to the sorted ``_changed_keys``."""
        new = len(self._staged) - self._merged_count
        if new:
            self._changed_keys += islice(reversed(self._staged), new)
            self._changed_keys.sort()
            self._merged_count = len(self._staged)

    def _scan(self, start: bytes, end: bytes, live: int, dead: int) -> Steps[None]:
        """Add the keys from ``start`` to ``end`` to the index, stopping early once a limit is exceeded.
        ``live`` and ``dead`` count the keys and tombstones in the preceding parts of the deleted range."""
        space = self._space
        more_live: list[bytes] = []
        more_dead: list[bytes] = []
        position: bytes | None = start
        while (
            position is not None
            and live + len(more_live) <= FOLD_DELETE_RANGE_KEYS_MAX
            and dead + len(more_dead) <= FOLD_SCAN_RECORDS_MAX
        ):
            extra = space.changed.within(position, end, ROWS_TOGETHER)
            others = between(self._changed_keys, position, end, ROWS_TOGETHER)
            if others:
                extra = sorted({*others, *extra})
            rows, position = space.versions.rows(position, end, ROWS_TOGETHER, extra, since=space.compacted)
            for key, newest in rows:
                record = self._staged.get(key, newest)
                if record[VERSION]:
                    more_live.append(key)
                elif record[MODIFIED] > space.compacted:
                    more_dead.append(key)
            yield len(rows)
        for keys, more in ((self._live, more_live), (self._tombstones, more_dead)):
            index = bisect_left(keys, start)
            keys[index:index] = more

    def _too_many(self, start: bytes) -> Refused:
        """Return the error for a range from ``start``, naming the first limit it exceeds in key order."""
        live = self._live[bisect_left(self._live, start) + FOLD_DELETE_RANGE_KEYS_MAX :][:1]
        dead = self._tombstones[bisect_left(self._tombstones, start) + FOLD_SCAN_RECORDS_MAX :][:1]
        is_live = not dead or (bool(live) and live < dead)
        return Refused(Reason.LIMIT, "FOLD_DELETE_RANGE_KEYS_MAX" if is_live else "FOLD_SCAN_RECORDS_MAX")
