"""The response to one Range: its filters, its order, and where a page ends. No I/O.

A page in key order, ascending or descending, reads little more than its own keys. Any other order takes a
pass over the range, as in etcd.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from heapq import merge
from itertools import accumulate, islice
from operator import itemgetter
from typing import Any, Final

from journal.rpc.etcd import keys
from journal.rpc.etcd.draft import Draft
from journal.rpc.etcd.errors import over_limit
from journal.rpc.etcd.view import KEY_VALUE_BYTES, PAGE_BYTES, STEP_KEYS, Row, add_all
from journal.rpc.etcd.wire import LongRange
from journal.rpc.pb import etcd_pb2 as pb
from journal.space.work import Steps

SORT_STEP_KEYS: Final = 8_192
"""Keys that are sorted in one step. Longer lists are merged from runs of this length."""
LONG_BYTES: Final = 128 * 1024
"""A response that has grown beyond this is encoded as it is read (``LongRange``)."""

_SORT_KEYS: Final[Sequence[Callable[[Row], Any]]] = (
    itemgetter(0),
    lambda row: row[1].version,
    lambda row: row[1].create,
    lambda row: row[1].mod,
    lambda row: row[1].value,
)
"""Indexed by ``RangeRequest.SortTarget``."""


class Budget:
    """The bytes of one response, which the operations of a transaction share."""

    def __init__(self, bytes_max: int, *, is_shared: bool = False) -> None:
        self.used = 0
        self.sorting = 0
        """The bytes of the rows that wait to be sorted."""
        self._bytes_max = bytes_max
        self._page_bytes_max = bytes_max // 2 if is_shared else bytes_max

    @property
    def page_bytes(self) -> int:
        """The room for a Range with a limit. In a transaction, it leaves half to the later operations."""
        return self._page_bytes_max - self.used

    def spend(self, size: int) -> None:
        self.check(size)
        self.used += size

    def check(self, size: int) -> None:
        if self.used + size > self._bytes_max:
            raise over_limit(
                f"the response is over {self._bytes_max / 2**20:g} MiB: read in pages, with a limit, "
                "and continue after the last key while `more` is set; "
                "or start the nodes with a higher --etcd-response-mib"
            )


class RangeRead:
    """Fills in the response to a Range: run ``steps``. With ``long``, many keys go there instead."""

    def __init__(
        self,
        draft: Draft,
        request: pb.RangeRequest,
        response: pb.RangeResponse,
        budget: Budget,
        long: LongRange | None = None,
    ) -> None:
        self._long, self._added = long, 0
        self._draft = draft.at(request.revision) if request.revision > 0 else draft
        self._request, self._response, self._budget = request, response, budget
        self._span = keys.span(request.key, request.range_end)
        self._limit = max(request.limit, 0)
        self._descends = request.sort_order == request.DESCEND
        self._is_filtered = bool(
            request.min_mod_revision
            or request.max_mod_revision
            or request.min_create_revision
            or request.max_create_revision
        )

    def steps(self) -> Steps[None]:
        """Raises ``CallFailed`` if the response is too large, and has no limit by which it may be cut."""
        request, response, count = self._request, self._response, None
        if not request.count_only:
            count = yield from self._sorted() if request.sort_target or self._descends else self._ascending()
        response.count = (yield from self._draft.count(self._span)) if count is None else count
        if not (request.count_only or self._is_filtered):
            response.more = response.count > self._added

    def _ascending(self) -> Steps[int | None]:
        """Add the first keys to the response. Return the number of keys in the range if it read them all."""
        response, count = self._response, 0
        # With a filter, only another match shows that there is more.
        wanted = 0 if self._is_filtered else self._limit
        for part in self._draft.parts(self._span, keys_only=self._request.keys_only, keys_wanted=wanted):
            count += len(part.rows)
            rows = self._filtered(part.rows)
            sizes = _sizes(rows)
            fitting = self._fitting(sizes, self._added)
            response.more = fitting < len(rows)
            self._add(rows[:fitting], sizes[fitting])
            yield part.work
            if (response.more or 0 < wanted <= count) and part.span[1] < self._span[1]:
                return None
        return count

    def _sorted(self) -> Steps[int | None]:
        """Like ``_ascending``, for the other orders."""
        request, span, limit = self._request, self._span, self._limit
        keys_only = request.keys_only and request.sort_target != request.VALUE
        pieces: Iterable[keys.Span] = [span]
        if limit and not request.sort_target and span[0] < span[1]:
            pieces = (yield from self._draft.blocks(span)).backwards(span)
        kept: list[Row] = []
        count = size = 0
        for piece in pieces:
            for part in self._draft.parts(piece, keys_only=keys_only):
                rows = self._filtered(part.rows)
                kept += rows
                count, size = count + len(part.rows), size + _sizes(rows)[-1]
                self._budget.sorting = size
                if not limit:
                    self._budget.check(size)
                elif len(kept) > 2 * limit or size > 2 * self._budget.page_bytes:
                    # Sorting after every part would make a large limit quadratic.
                    kept, size, _fitting = yield from self._first(kept)
                yield part.work
            if piece[0] > span[0] and len(kept) > 1 and (len(kept) > limit or size > self._budget.page_bytes):
                yield from self._add_first(kept)
                return None
        yield from self._add_first(kept)
        return count

    def _first(self, rows: list[Row]) -> Steps[tuple[list[Row], int, int]]:
        """Sort ``rows``. Return those that fit the response and one more, their size, and how many fit.

        That one row shows that there is more, and keeps smaller rows that sort after it out of the page.
        """
        key, runs = _SORT_KEYS[self._request.sort_target], []
        for start in range(0, len(rows), SORT_STEP_KEYS):
            runs.append(sorted(rows[start : start + SORT_STEP_KEYS], key=key, reverse=self._descends))
            yield len(runs[-1]) // 4
        ordered = merge(*runs, key=key, reverse=self._descends)
        first: list[Row] = []
        size = 0
        while batch := list(islice(ordered, min(STEP_KEYS, (self._limit or STEP_KEYS) + 1))):
            sizes = _sizes(batch)
            fitting = self._fitting(sizes, len(first), size)
            if fitting < len(batch):
                return first + batch[: fitting + 1], size + sizes[fitting + 1], len(first) + fitting
            first += batch
            size += sizes[-1]
            yield len(batch) // 2
        return first, size, len(first)

    def _add_first(self, rows: list[Row]) -> Steps[None]:
        rows, _size, fitting = yield from self._first(rows)
        self._response.more, self._budget.sorting = fitting < len(rows), 0
        del rows[fitting:]
        if self._request.keys_only and self._request.sort_target == self._request.VALUE:
            rows = [(key, record._replace(value=b"")) for key, record in rows]
        start = 0
        while start < len(rows):
            sizes = _sizes(rows[start : start + STEP_KEYS])
            count = max(1, bisect_right(sizes, PAGE_BYTES) - 1)
            self._add(rows[start : start + count], sizes[count])
            start += count
            yield count + sizes[count] // 1024

    def _add(self, rows: list[Row], size: int) -> None:
        self._budget.spend(size)
        self._added += len(rows)
        if self._long is not None and self._budget.used > LONG_BYTES:
            self._long.add(rows)
        else:
            add_all(self._response.kvs, rows)

    def _fitting(self, sizes: list[int], keys_before: int, bytes_before: int = 0) -> int:
        """Return how many more rows belong in the page. It has at least one, or a list would stall."""
        if not self._limit:
            return len(sizes) - 1
        fitting = bisect_right(sizes, self._budget.page_bytes - bytes_before) - 1
        return min(max(fitting, 0 if keys_before else 1), self._limit - keys_before, len(sizes) - 1)

    def _filtered(self, rows: Sequence[Row]) -> list[Row]:
        if not self._is_filtered:
            return list(rows)
        request = self._request
        mod_min, mod_max = request.min_mod_revision, request.max_mod_revision or 2**63
        create_min, create_max = request.min_create_revision, request.max_create_revision or 2**63
        return [
            row
            for row in rows
            if mod_min <= row[1].mod <= mod_max and create_min <= row[1].create <= create_max
        ]


def _sizes(rows: list[Row]) -> list[int]:
    """Return the response bytes of the first 0, 1, 2, ... of ``rows``."""
    return [0, *accumulate([len(key) + len(record.value) + KEY_VALUE_BYTES for key, record in rows])]
