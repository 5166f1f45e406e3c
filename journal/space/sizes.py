"""The stored bytes under some key prefixes, kept up to date as slots are folded. PURE.

Nothing is stored and no verdict depends on it. A prefix is counted once, in steps, after the node has started
or installed a snapshot. Meanwhile the fold's changes are added for the keys that the count has passed; it
will meet the others as they are then.
"""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Final, Protocol

from journal.offers import prefix_range
from journal.pages import Page
from journal.space.moves import Move
from journal.space.record import HEAD_BYTES, MODIFIED, ORDINAL, PAYLOAD, VERSION, Stored, Superseded
from journal.space.work import ROWS_TOGETHER, Steps

RECORD_BYTES: Final = 64
"""Counted for each key beyond its name and value: about what a node stores with them."""
PAGE_WORK: Final = 20
"""Reading a page costs as much as counting this many keys, even if it is empty."""
BYTES_PER_KEY: Final = 512
"""Counting this many bytes costs as much as one key."""


class Pages(Protocol):
    def page(
        self, start: bytes, end: bytes, at: None, limit_keys: int, limit_bytes: int
    ) -> tuple[Page, bytes | None]: ...


class Size:
    """The stored bytes under one prefix."""

    __slots__ = ("bytes", "end", "start", "uncounted")

    def __init__(self, prefix: bytes) -> None:
        self.start, self.end = prefix_range(prefix)
        self.bytes = 0
        self.uncounted: bytes | None = prefix
        """The first key that ``bytes`` does not cover yet; None once it covers all."""


class PrefixSizes:
    """The sizes of the prefixes that have been asked for. They may overlap."""

    def __init__(self) -> None:
        self.by_prefix: dict[bytes, Size] = {}
        self.unfinished: dict[Size, None] = {}
        """The sizes that are still being counted, oldest first."""
        self._index: tuple[list[bytes], list[list[Size]]] | None = None

    def of(self, prefix: bytes) -> Size:
        """Return the size of a prefix, which is kept up to date from now on."""
        size = self.by_prefix.get(prefix)
        if size is None:
            size = self.by_prefix[prefix] = Size(prefix)
            self.unfinished[size] = None
            self._index = None
        return size

    def count(self, space: Pages, keys_max: int, sizes: Iterable[Size] = ()) -> None:
        """Count about ``keys_max`` further keys of ``sizes``, by default of any. No slot may be partly
        folded. Raises ``RecordDamaged``."""
        for size in sizes or list(self.unfinished):
            if size.uncounted is not None and keys_max > 0:
                page, following = space.page(
                    size.uncounted, size.end, None, keys_max, keys_max * BYTES_PER_KEY
                )
                size.bytes += page.size() + RECORD_BYTES * len(page)
                size.uncounted = following
                if following is not None:
                    return
                del self.unfinished[size]
                keys_max -= PAGE_WORK + len(page) + page.size() // BYTES_PER_KEY

    def fold(
        self,
        changed: Mapping[bytes, Stored],
        superseded: Iterable[Superseded],
        before: int,
        moves: Iterable[Move],
    ) -> Steps[None]:
        """Add the changes of a slot that began at revision ``before``. They all show after the last step."""
        bounds, covering = self._index = self._index or _indexed(self.by_prefix.values())
        growth = Counter[Size]()
        replaced = ((key, record) for key, _end, record in superseded if record[MODIFIED] <= before)
        for count, (key, record) in enumerate(chain(changed.items(), replaced), 1):
            for size in covering[bisect_right(bounds, key)]:
                if size.uncounted is None or key < size.uncounted:
                    stored = stored_bytes(key, record)
                    growth[size] += stored if record[MODIFIED] > before else -stored
            if count % ROWS_TOGETHER == 0:
                yield ROWS_TOGETHER // 8
        for count, move in enumerate(moves, 1):
            for size in covering[bisect_right(bounds, move.key)]:
                if size.uncounted is None or move.key < size.uncounted:
                    growth[size] -= stored_bytes(move.key, move.head) + move.size - len(move.head[PAYLOAD])
            if count % ROWS_TOGETHER == 0:
                yield ROWS_TOGETHER // 8
        for size, added in growth.items():
            size.bytes += added


def stored_bytes(key: bytes, record: Stored) -> int:
    """Return what a version of a key counts for; 0 if it is a tombstone."""
    if not record[VERSION]:
        return 0
    return RECORD_BYTES + len(key) + len(record[PAYLOAD]) - (HEAD_BYTES - 8 + 8 * record[ORDINAL].bit_count())


def _indexed(sizes: Iterable[Size]) -> tuple[list[bytes], list[list[Size]]]:
    """Return the sorted bounds of the sizes' ranges, and the sizes that cover the keys before each bound and
    after the last."""
    sizes = list(sizes)
    bounds = sorted({bound for size in sizes for bound in (size.start, size.end) if bound})
    covering: list[list[Size]] = [[] for _ in range(len(bounds) + 1)]
    for size in sizes:
        last = bisect_left(bounds, size.end) if size.end else len(bounds)
        for part in covering[bisect_right(bounds, size.start) : last + 1]:
            part.append(size)
    return bounds, covering
