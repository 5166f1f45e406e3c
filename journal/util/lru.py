"""A cache with a limit on the total size of its values. PURE."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class LruCache(Generic[K, V]):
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
