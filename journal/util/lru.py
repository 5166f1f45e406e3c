"""Caches with a limit on the total size of their values. PURE."""

from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict
from collections.abc import Callable
from typing import Protocol


class LruCache[K, V]:
    """Evicts the least recently used values beyond ``bytes_max``, and calls ``on_evicted`` with their keys.
    The newest value is kept regardless of its size."""

    def __init__(self, bytes_max: int, on_evicted: Callable[[K], None] = lambda _key: None) -> None:
        self.bytes = 0
        self._bytes_max = bytes_max
        self._on_evicted = on_evicted
        self._entries: OrderedDict[K, tuple[V, int]] = OrderedDict()

    def get(self, key: K) -> V | None:
        entry = self._entries.get(key)
        if entry is None:
            return None
        self._entries.move_to_end(key)
        return entry[0]

    def pop(self, key: K) -> V | None:
        entry = self._entries.pop(key, None)
        if entry is None:
            return None
        self.bytes -= entry[1]
        return entry[0]

    def put(self, key: K, value: V, size: int) -> None:
        entries = self._entries
        if key in entries:
            self.pop(key)
        entries[key] = value, size
        self.bytes += size
        while self.bytes > self._bytes_max and len(entries) > 1:
            evicted, (_value, evicted_size) = entries.popitem(last=False)
            self.bytes -= evicted_size
            self._on_evicted(evicted)


class Span(Protocol):
    @property
    def first(self) -> int: ...

    @property
    def last(self) -> int: ...


class SpanCache[S: Span]:
    """An ``LruCache`` of values that each cover the numbers ``first`` to ``last``."""

    def __init__(self, bytes_max: int) -> None:
        self._by_first: LruCache[int, S] = LruCache(bytes_max, self._forget)
        self._firsts: list[int] = []  # sorted

    def starting_at(self, first: int) -> S | None:
        return self._by_first.get(first)

    def covering(self, number: int) -> S | None:
        """Return the last span that starts at ``number`` or before, if it reaches that far."""
        index = bisect_right(self._firsts, number)
        span = self._by_first.get(self._firsts[index - 1]) if index else None
        return span if span is not None and number <= span.last else None

    def first_after(self, number: int) -> int | None:
        """Return the start of the first span that starts after ``number``, if any."""
        index = bisect_right(self._firsts, number)
        return self._firsts[index] if index < len(self._firsts) else None

    def add(self, span: S, size: int) -> None:
        """Cache ``span``. No cached one may have the same start."""
        insort(self._firsts, span.first)
        self._by_first.put(span.first, span, size)

    def _forget(self, first: int) -> None:
        del self._firsts[bisect_left(self._firsts, first)]
