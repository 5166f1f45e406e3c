"""The keys that recent slots changed, to check range conditions without a scan. PURE.

A range condition asks: was anything in ``start <= key < end`` modified after ``at``? Offers are
made from fresh reads, so ``at`` is nearly always recent, and the answer lies in the few keys that
changed since. This keeps them in sorted runs, one for each slot, merged as they age (like the levels
of an LSM tree), so a check is a few bisections however many slots there are.

Two properties matter more than speed. The check is exact: a run may hold keys older than ``at``,
so each candidate's actual modification revision is looked up. And the oldest revision covered (``floor``)
is the same on every node, before and after a restart, because the choice between this index and a scan
determines the size at which a range is rejected. So compaction does not move ``floor``. It only frees
the keys, because an ``at`` below the compaction revision is rejected without consulting this index.

A snapshot is the one exception: it omits the compacted slots, and raises ``floor`` to the compaction
revision. Until the other nodes' ``floor`` passes that revision, all nodes cover every ``at`` that is not
rejected. From then on they are equal again, because the sizes of earlier slots never evict a later one.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, takewhile
from operator import attrgetter

import msgpack

from journal.limits import FOLD_RECENT_BYTES_MAX
from journal.space.range_set import between
from journal.space.work import OPERATION, Steps
from journal.storage import Reader
from journal.storage.records import NUMBER, RECENT, family_end, number_key, number_of, verify_checksum
from journal.types import Slot

SLOT_BYTES = 64
"""Bytes that each slot counts towards the index's size limit, in addition to its keys."""

RUNS_UNMERGED = 24
"""The per-slot key lists are merged once a range check would have to search this many."""

LOOKUPS_PER_STEP = 1_024
"""Keys that a range check looks up before it pauses to let the node do other work."""
LOADED_BYTES_PER_STEP = 2 * 1024 * 1024
"""It also pauses once those lookups have read this much from storage, since each reads a whole value."""


class _Run:
    """The keys that some consecutive slots changed. ``last`` is the journal's revision after those slots."""

    __slots__ = ("is_sorted", "keys", "last")

    def __init__(self, last: int, keys: list[bytes]) -> None:
        self.last = last
        self.keys = keys
        self.is_sorted = False

    def sort(self) -> None:
        if not self.is_sorted:
            self.keys = sorted(self.keys)
            self.is_sorted = True

    def between(self, start: bytes, end: bytes) -> list[bytes]:
        self.sort()
        return between(self.keys, start, end)


class RecentKeys:
    """An index of recently changed keys: tells whether a range changed after any revision >= ``floor``."""

    def __init__(self, floor: int = 0) -> None:
        self.floor = floor
        """The index covers every change after this revision."""
        self._slots = array("Q")  # three numbers for each: the slot, the revision after it, packed bytes
        self._first = 0  # the numbers before this index belong to evicted slots
        self._bytes = 0
        self._runs: deque[_Run] = deque()  # oldest first

    def add(self, slot: Slot, last: int, keys: list[bytes], size: int) -> list[Slot]:
        """Note that ``slot`` changed ``keys`` (``size`` bytes packed) and ended at revision ``last``. Return
        the slots evicted to stay within the size limit, possibly including ``slot`` itself."""
        size += SLOT_BYTES
        slots = self._slots
        slots.extend((slot, last, size))
        self._bytes += size
        self._runs.append(_Run(last, keys))
        dropped: list[Slot] = []
        while self._bytes > FOLD_RECENT_BYTES_MAX:
            old, self.floor, old_size = slots[self._first : self._first + 3]
            self._first += 3
            self._bytes -= old_size
            dropped.append(Slot(old))
        if dropped:
            self.free_up_to(self.floor)
            if self._first > len(slots) // 8:
                del slots[: self._first]
                self._first = 0
        return dropped

    def restore(self, records: Iterable[tuple[bytes, bytes]], compacted: int, after: int) -> set[bytes]:
        """Load the stored ``records`` in order, but keep no keys of slots up to revision ``compacted``.
        Return the keys of the slots that end after revision ``after``. Raises ``RecordDamaged``."""
        # A start runs this for up to 100,000 slots, so it avoids the calls and checks of ``add``.
        slots: list[int] = []
        changed: set[bytes] = set()
        for key, raw in records:
            payload = verify_checksum(key, raw)
            keys = msgpack.unpackb(payload)
            last = keys.pop(0)
            slots += NUMBER.unpack_from(key, 1)[0], last, len(payload) + SLOT_BYTES
            if last > compacted:
                self._runs.append(_Run(last, keys))
            if last > after:
                changed.update(keys)
        self._slots, self._bytes = array("Q", slots), sum(slots[2::3])
        assert self._bytes <= FOLD_RECENT_BYTES_MAX, "the records are bounded when they are made"
        return changed

    def free_up_to(self, revision: int) -> None:
        """Free the keys that changed up to ``revision``. No later query may ask about an older revision."""
        runs = self._runs
        while runs and runs[0].last <= revision:
            runs.popleft()

    def bytes_after(self, at: int) -> tuple[int, int]:
        """Return (the bytes of the slots after revision ``at``, how many more fit before the index stops
        covering it). The latter is negative if it has."""
        if at < self.floor:
            return 0, -1
        slots = self._slots
        first = bisect_right(range(1, len(slots), 3), at, self._first // 3, key=slots.__getitem__)
        used = sum(slots[3 * first + 2 :: 3])
        return used, FOLD_RECENT_BYTES_MAX - used

    def count_candidates(self, at: int, start: bytes, end: bytes) -> int:
        """Return the most keys that ``changed_after`` would look up. The index must cover ``at``."""
        return sum(
            (bisect_left(run.keys, end) if end else len(run.keys)) - bisect_left(run.keys, start)
            for run in self._runs_after(at)
        )

    def keys_after(
        self, at: int, start: bytes, end: bytes, keys_max: int, reverse: bool = False
    ) -> list[bytes]:
        """Return keys of the range, unsorted. Up to the ``keys_max``-th lowest of them (with ``reverse``:
        highest), they include all that changed after revision ``at``. The index must cover ``at``."""
        keys: list[bytes] = []
        for run in reversed(self._runs_after(at)):  # the largest first, which narrow the range most
            more = between(run.keys, start, end, keys_max, reverse)
            keys += more
            if len(more) == keys_max:
                start, end = (more[0], end) if reverse else (start, more[-1])
        return keys

    def changed_after(
        self,
        at: int,
        start: bytes,
        end: bytes,
        modified: Callable[[bytes], int],
        loaded: Callable[[], int] = int,
    ) -> Steps[bytes | None]:
        """Return the range's lowest key that was modified after revision ``at``, or None. The index must
        cover ``at``. ``modified`` returns a key's last modification revision, and ``loaded`` a running total
        of the bytes that this has read."""
        assert at >= self.floor, (at, self.floor)
        lowest: bytes | None = None
        examined, loaded_before = 0, loaded()
        for run in self._runs_after(at):
            keys = run.keys
            stop = bisect_left(keys, end) if end else len(keys)
            for index in range(bisect_left(keys, start), stop):
                key = keys[index]
                if lowest is not None and key >= lowest:
                    break
                if modified(key) > at:
                    lowest = key
                    break
                examined += 1
                if examined % LOOKUPS_PER_STEP == 0:
                    yield LOOKUPS_PER_STEP // OPERATION
                if loaded() - loaded_before >= LOADED_BYTES_PER_STEP:
                    yield LOOKUPS_PER_STEP
                    loaded_before = loaded()
        return lowest

    def candidates(self, at: int, start: bytes, end: bytes) -> Iterator[list[bytes]]:
        """Return the range's keys that were modified after ``at``, which the index must cover, in batches.
        They may repeat and include older ones. Slots that are added during the iteration are left out."""
        assert at >= self.floor, (at, self.floor)
        runs = list(takewhile(lambda run: run.last > at, reversed(self._runs)))
        return (run.between(start, end) for run in runs)

    def _runs_after(self, at: int) -> list[_Run]:
        """Return the sorted runs that have the keys changed after revision ``at``, newest first."""
        runs = []
        while self._runs and self._runs[-1].last > at:
            runs.append(self._runs.pop())
        if len(runs) >= RUNS_UNMERGED:
            runs = _merged(runs)
        self._runs.extend(reversed(runs))
        for run in runs:
            run.sort()
        return runs


def first_record_after(reader: Reader, revision: int, applied: Slot) -> bytes:
    """Return the storage key at which the records of the slots that end after ``revision`` begin. Raises
    ``RecordDamaged``."""

    def is_later(slot: int) -> bool:
        for key, raw in reader.iterate(number_key(RECENT, slot), family_end(RECENT)):
            return bool(msgpack.unpackb(verify_checksum(key, raw))[0] > revision)
        return True

    # Search from the first record on: LevelDB's deletion markers lie before it.
    for key, _raw in reader.iterate(RECENT, family_end(RECENT)):
        return number_key(RECENT, bisect_left(range(applied + 1), True, number_of(key), key=is_later))
    return RECENT


def _merged(runs: list[_Run]) -> list[_Run]:
    """Merge ``runs``, newest first, but none beyond the size of all newer ones together.

    So their sizes grow geometrically, and a search that needs part of a run examines at most twice the keys
    that changed since its revision, however many came and went before.
    """
    groups: list[list[_Run]] = []
    newer = size = 0
    for run in runs:
        if not groups or size + len(run.keys) > newer:
            groups.append([])
            newer, size = newer + size, 0
        groups[-1].append(run)
        size += len(run.keys)
    merged = []
    for first, *older in groups:
        if older:
            # A dict keeps the order, so timsort finds the parts that are sorted already.
            first = _Run(first.last, [*dict.fromkeys(chain(first.keys, *map(attrgetter("keys"), older)))])
        merged.append(first)
    return merged
