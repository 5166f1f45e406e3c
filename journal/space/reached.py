"""The keys that the ranges of one offer reach, as its mutations leave them. PURE.

Part of the fold (``attempt``). Hundreds of ranges of an offer may lie over the same keys: each key is looked
up once for all of them, and what the offer does to it is noted.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from itertools import islice

from journal.limits import FOLD_DELETE_RANGE_KEYS_MAX, FOLD_SCAN_RECORDS_MAX
from journal.offers import Reason
from journal.space.ground import Ground
from journal.space.looked import Looked, between
from journal.space.mutations import Refused
from journal.space.record import MODIFIED, VERSION, Stored
from journal.space.work import ROWS_TOGETHER, Steps


class Reached:
    """What was found in the stretches that were looked through."""

    __slots__ = ("_dead", "_gathered", "_live", "_looked", "_others", "_space", "_staged")

    def __init__(self, space: Ground, staged: dict[bytes, Stored]) -> None:
        """``staged``: what the offer has changed so far. It only grows."""
        self._space = space
        self._staged = staged
        self._looked = Looked()
        self._live: list[bytes] = []
        """Keys there that live, sorted..."""
        self._dead: list[bytes] = []
        """...and tombstones that count for FOLD_SCAN_RECORDS_MAX."""
        self._others: list[bytes] = []
        """Keys that the offer has changed, but for those that it deleted by range; sorted."""
        self._gathered = 0

    def keys_in(self, start: bytes, end: bytes) -> Steps[list[bytes]]:
        """Return the live keys of the range, sorted. Raises ``Refused`` where it has too many."""
        live = dead = 0
        self._gather()
        for low, high, is_known in self._looked.parts(start, end):
            if not is_known:
                yield from self._look(low, high, live, dead)
            live += len(between(self._live, low, high))
            dead += bisect_left(self._dead, high) - bisect_left(self._dead, low)
            if live > FOLD_DELETE_RANGE_KEYS_MAX or dead > FOLD_SCAN_RECORDS_MAX:
                raise self._too_many(start)
        self._looked.add(start, end)
        return between(self._live, start, end)

    def deleted(self, start: bytes, end: bytes, keys: list[bytes]) -> None:
        """The offer has deleted ``keys``, which were all that lived in the range."""
        self._gathered = len(self._staged)
        if keys:
            low = bisect_left(self._live, start)
            del self._live[low : low + len(keys)]
            compacted, staged = self._space.compacted, self._staged
            dead = between(self._dead, start, end)
            low, count = bisect_left(self._dead, start), len(dead)
            dead += [key for key in keys if staged[key][MODIFIED] > compacted]
            dead.sort()
            self._dead[low : low + count] = dead

    def staged(self, key: bytes, record: Stored) -> None:
        """The offer has given ``key`` another record."""
        if not self._looked.has(key):
            return
        for keys, is_there in (
            (self._live, record[VERSION] > 0),
            (self._dead, not record[VERSION] and record[MODIFIED] > self._space.compacted),
        ):
            at = bisect_left(keys, key)
            was_there = at < len(keys) and keys[at] == key
            if was_there and not is_there:
                del keys[at]
            elif is_there and not was_there:
                insort(keys, key)

    def _gather(self) -> None:
        """Sort in what the offer has changed since the last time."""
        new = len(self._staged) - self._gathered
        if new:
            self._others += islice(reversed(self._staged), new)
            self._others.sort()
            self._gathered = len(self._staged)

    def _look(self, start: bytes, end: bytes, live: int, dead: int) -> Steps[None]:
        """Look through a part of a range; ``live`` and ``dead`` are in the parts before it.

        Where there are too many, the rest does not matter."""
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
            others = between(self._others, position, end, ROWS_TOGETHER)
            if others:
                extra = sorted({*others, *extra})
            rows, position = space.versions.rows(position, end, ROWS_TOGETHER, extra)
            for key, newest in rows:
                record = self._staged.get(key, newest)
                if record[VERSION]:
                    more_live.append(key)
                elif record[MODIFIED] > space.compacted:
                    more_dead.append(key)
            yield len(rows)
        for keys, more in ((self._live, more_live), (self._dead, more_dead)):
            at = bisect_left(keys, start)
            keys[at:at] = more

    def _too_many(self, start: bytes) -> Refused:
        """Return why a range from ``start`` on cannot be deleted: of what it has too many first."""
        live = self._live[bisect_left(self._live, start) + FOLD_DELETE_RANGE_KEYS_MAX :][:1]
        dead = self._dead[bisect_left(self._dead, start) + FOLD_SCAN_RECORDS_MAX :][:1]
        is_live = not dead or (bool(live) and live < dead)
        return Refused(Reason.LIMIT, "FOLD_DELETE_RANGE_KEYS_MAX" if is_live else "FOLD_SCAN_RECORDS_MAX")
