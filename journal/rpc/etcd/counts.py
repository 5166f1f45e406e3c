"""The number of keys in a range, without a pass over it for every page. No I/O other than the key space's.

Each page of a list reports how many keys are left, so a list would cost the square of its length. Instead,
the first page counts the range in short *blocks*, and later pages add up the blocks that they cover. Counts
at a revision never change. Those at another revision follow from them and the keys that changed since.

etcd keeps every key in memory for this. A block holds one key in ``BLOCK_KEYS``, and only for ranges in use.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterator
from typing import Final, NamedTuple

from journal.rpc.etcd.keys import Span
from journal.rpc.etcd.view import View
from journal.space.work import Steps

BLOCK_KEYS: Final = 64
"""Keys in a new block; fewer if their values are large. A page reads the blocks that it covers in part."""
BLOCK_GROWTH_MAX: Final = 4
"""A block that grows to more than this many times ``BLOCK_KEYS`` is split."""
CHANGE_WORK: Final = 4
"""The cost of looking up a changed key, in keys counted."""
CACHED_BLOCKS_MIN: Final = 3
"""A shorter range is not worth caching."""
CACHE_RANGES_MAX: Final = 256
CACHE_BYTES_MAX: Final = 32 * 1024 * 1024
"""Limit on the memory of all cached blocks. The newest range is kept regardless of its size."""
_BLOCK_BYTES: Final = 64
"""Memory of a block beyond its first key."""


class Blocks(NamedTuple):
    """A range at one revision, divided into blocks. The lists are never modified once it is built."""

    revision: int
    bounds: list[bytes]
    """The start of each block, and then the end of the last."""
    counts: list[int]

    def covers(self, span: Span) -> bool:
        return self.bounds[0] <= span[0] and span[1] <= self.bounds[-1]

    def within(self, span: Span) -> tuple[int, list[Span]]:
        """Return the number of keys in the blocks that lie wholly in ``span``, and the rest of ``span``."""
        (start, end), bounds = span, self.bounds
        first, last = bisect_left(bounds, start), bisect_right(bounds, end) - 1
        if first >= last:
            return 0, [span]
        return sum(self.counts[first:last]), [(start, bounds[first]), (bounds[last], end)]

    def backwards(self, span: Span) -> Iterator[Span]:
        """Yield the pieces into which the blocks divide ``span``, from the last to the first."""
        start, end = span
        index = bisect_left(self.bounds, end)
        while start < end:
            index -= 1
            yield max(start, self.bounds[index]), end
            end = self.bounds[index]


class Counts:
    """One node's cache of counted ranges, least recently used first."""

    def __init__(self) -> None:
        self._cache: OrderedDict[tuple[bytes, bytes, int], tuple[Blocks, int]] = OrderedDict()
        """The blocks and their bytes, by range and revision. Reads of the present share revision 0, so that
        each replaces the blocks of the one before."""
        self._cache_bytes = 0

    def count(self, view: View, span: Span, *, is_present: bool) -> Steps[int]:
        """Return the number of keys in ``span``. ``is_present``: the caller did not name the revision."""
        if span[0] >= span[1]:
            return 0
        count, rest = (yield from self.blocks(view, span, is_present=is_present)).within(span)
        for piece in rest:
            for part in view.parts(piece, counts_only=True):
                count += len(part.rows)
                yield part.work
        return count

    def blocks(self, view: View, span: Span, *, is_present: bool) -> Steps[Blocks]:
        """Return blocks that cover ``span``, which must not be empty, at the revision of ``view``."""
        blocks = Blocks(view.revision, [span[0]], [])
        counting, tried = _count(view, span, blocks), None
        while True:
            # Before every step, since another list of this range may have finished counting it meanwhile.
            nearest = self._nearest(span, view.revision)
            if nearest is not None and nearest is not tried:
                tried = nearest
                if moved := (yield from _moved(nearest, view, nearest.within(span)[0])):
                    blocks = moved
                    break
            yield next(counting)
            if blocks.bounds[-1] == span[1]:
                break
        if len(blocks.counts) >= CACHED_BLOCKS_MIN:
            self._keep(blocks, 0 if is_present else view.revision)
        return blocks

    def _nearest(self, span: Span, revision: int) -> Blocks | None:
        covering = [blocks for blocks, _size in self._cache.values() if blocks.covers(span)]
        return min(covering, key=lambda blocks: abs(blocks.revision - revision), default=None)

    def _keep(self, blocks: Blocks, revision: int) -> None:
        name = blocks.bounds[0], blocks.bounds[-1], revision
        replaced, size = self._cache.pop(name, (None, 0))
        if replaced is None or replaced.bounds is not blocks.bounds:
            self._cache_bytes -= size
            size = sum(map(len, blocks.bounds)) + _BLOCK_BYTES * len(blocks.bounds)
            self._cache_bytes += size
        self._cache[name] = blocks, size
        while len(self._cache) > (1 if self._cache_bytes > CACHE_BYTES_MAX else CACHE_RANGES_MAX):
            self._cache_bytes -= self._cache.popitem(last=False)[1][1]


def _count(view: View, span: Span, blocks: Blocks) -> Steps[None]:
    """Count ``span``, and append its blocks to ``blocks``, which ends where ``span`` starts."""
    for part in view.parts(span, counts_only=True):
        starts = [key for key, _record in part.rows[BLOCK_KEYS::BLOCK_KEYS]]
        blocks.bounds.extend([*starts, part.span[1]])
        blocks.counts.extend([*[BLOCK_KEYS] * len(starts), len(part.rows) - BLOCK_KEYS * len(starts)])
        yield part.work


def _moved(blocks: Blocks, view: View, count: int) -> Steps[Blocks | None]:
    """Return ``blocks`` as of the revision of ``view``. None if the changes in between are no longer known,
    or if they cost more than counting ``count`` keys again."""
    if blocks.revision == view.revision:
        return blocks
    space, earlier = view.space, min(blocks.revision, view.revision)
    batches = space.keys_changed_after(earlier, blocks.bounds[0], blocks.bounds[-1])
    if batches is None:
        return None
    changed: set[bytes] = set()
    work_left = count + BLOCK_KEYS * CHANGE_WORK
    for batch in batches:
        work_left -= 1 + CHANGE_WORK * len(batch)
        if work_left < 0:
            return None
        changed.update(batch)
        yield 1 + len(batch) // 16
    growth: dict[int, int] = {}
    for key in changed:
        if blocks.revision < space.compacted:  # it may have been compacted between two steps
            return None
        if more := space.exists(key, view.revision) - space.exists(key, blocks.revision):
            index = bisect_right(blocks.bounds, key) - 1
            growth[index] = growth.get(index, 0) + more
        yield CHANGE_WORK
    return (yield from _grown(blocks, growth, view)) if growth else blocks._replace(revision=view.revision)


def _grown(blocks: Blocks, growth: dict[int, int], view: View) -> Steps[Blocks]:
    """Add ``growth`` to the blocks' counts. Split large blocks, and join empty ones to the one before."""
    bounds, counts = blocks.bounds.copy(), blocks.counts.copy()
    for index, more in growth.items():
        counts[index] += more
    for index in sorted(growth, reverse=True):  # so that the indexes to come stay valid
        if counts[index] > BLOCK_GROWTH_MAX * BLOCK_KEYS:
            pieces = Blocks(view.revision, [bounds[index]], [])
            yield from _count(view, (bounds[index], bounds[index + 1]), pieces)
            bounds[index : index + 2], counts[index : index + 1] = pieces.bounds, pieces.counts
        elif index and not counts[index]:
            del bounds[index], counts[index]
    return Blocks(view.revision, bounds, counts)
