"""A storage that counts its reads, and the deletion markers that LevelDB would step over for them."""

from collections.abc import Iterable, Iterator
from itertools import chain

from sortedcontainers import SortedSet

from journal.storage import Write
from journal.storage.memory import MemoryStorage


class CountingStorage(MemoryStorage):
    """Models a LevelDB that has merged nothing: an iterator passes every marker up to the next record, even
    if that is beyond the end of its range. Views are not counted: they are read outside the node's loop."""

    def __init__(self) -> None:
        super().__init__()
        self.reads = 0
        """Gets, iterators, and the records that these have yielded."""
        self.markers_passed = 0
        self._markers = SortedSet()

    def write_now(self, writes: Iterable[Write], *, sync: bool) -> None:
        batch = list(writes)
        super().write_now(batch, sync=sync)
        for key, value in batch:
            (self._markers.add if value is None else self._markers.discard)(key)

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return super().get(key)

    def iterate(
        self, start: bytes, stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        self.reads += 1
        if reverse:
            return self._counted_backwards(start, stop)
        return self._counted(super().iterate(start, None), start, stop)

    def _counted(
        self, records: Iterator[tuple[bytes, bytes]], position: bytes, stop: bytes | None
    ) -> Iterator[tuple[bytes, bytes]]:
        index_of = self._markers.bisect_left
        for key, value in records:
            self.markers_passed += index_of(key) - index_of(position)
            if stop is not None and key >= stop:
                return
            self.reads += 1
            yield key, value
            position = key
        self.markers_passed += len(self._markers) - index_of(position)

    def _counted_backwards(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Count as plyvel works: it seeks the first record from ``stop`` on and steps back from there, and it
        moves to the previous record before it yields one."""
        index_of, records = self._markers.bisect_left, super().iterate(b"", stop, reverse=True)
        sought = next(super().iterate(stop, None), None) if stop else None
        position = index_of(sought[0]) if sought else len(self._markers)
        self.markers_passed += position - index_of(stop) if stop else 0
        pending = None
        for record in chain(records, [(b"", b"")]):
            self.markers_passed += position - index_of(record[0])
            position = index_of(record[0])
            if pending is not None:
                self.reads += 1
                yield pending
            if record[0] < start:
                return
            pending = record
