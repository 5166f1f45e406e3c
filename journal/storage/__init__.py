"""Durable storage: an ordered key-value store, and the journal's records in it.

``Storage`` is the interface. LevelDB (``leveldb``) and memory (``memory``) implement it and pass the same
contract tests; the simulator injects faults into the memory one. Reads are synchronous (a LevelDB read takes
microseconds). ``write`` may block on the disk and ``aside`` runs long reads, so both are asynchronous. They
are the only places where the node uses threads.

* ``records``, ``checksum``: key families and value checksums (see ``docs/reference/storage-format.md``).
* ``log``: the acceptor's promise and accepted values. ``state``: the key space's applied slot and revision.
* ``identity``, ``peers``, ``positions``, ``relocation``: the data directory's owner and format, and its
  records of peers.
* ``mark``, ``holes``: detection of a truncated or partly zeroed LevelDB log.
* ``ballast``, ``sizing``, ``usage``: disk space management.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

Write = tuple[bytes, bytes | None]
"""Put (key, value), or delete (key, None)."""


class Reader(Protocol):
    """The read operations shared by a storage and its views."""

    def get(self, key: bytes) -> bytes | None: ...

    def iterate(
        self, start: bytes, stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]: ...


class View(Reader, Protocol):
    """A consistent point-in-time view of a storage, unaffected by later writes.

    It copies nothing, but keeps overwritten data from being freed until it is closed or dropped.
    """

    def close(self) -> None:
        """Release the view. Idempotent; later reads raise ``StorageFailed``."""
        ...


class Storage(Protocol):
    """An ordered map of bytes to bytes with atomic batches. Keys are not empty.

    A batch is applied whole or not at all. ``write(sync=True)`` returns when the batch
    and every batch before it are durable. One writer at a time: the caller awaits a
    write before starting the next. A failed write or sync raises ``StorageFailed`` and
    leaves the storage closed to further writes.
    """

    @property
    def synced(self) -> int:
        """The number of ``write(sync=True)`` batches since the storage was created. A storage restored from
        an old copy has a lower count."""
        ...

    def get(self, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None. Raises ``StorageFailed``."""
        ...

    def iterate(
        self, start: bytes, stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield (key, value) for start <= key < stop (None: no end) in order, as of this call."""
        ...

    def view(self) -> View:
        """Return a view that includes every completed write and no write that has not yet started."""
        ...

    async def write(self, writes: Iterable[Write], *, sync: bool) -> None:
        """Apply one atomic batch. If it has several writes of a key, the last one wins."""
        ...

    def write_now(self, writes: Iterable[Write], *, sync: bool) -> None:
        """Like ``write``, but blocking: for use in a worker thread, or outside trio."""
        ...

    async def aside[T](self, job: Callable[[], T]) -> T:
        """Run a slow, read-only ``job`` in the background and return its result.

        Use it to read many records, to scan a mostly deleted range (LevelDB steps over every tombstone), or
        to query the file system. The job may run in another thread, concurrently with writes, so it must read
        from its own view. Jobs run one at a time, in order.
        """
        ...

    def size_bytes(self) -> int:
        """Return the approximate disk usage. May block: call it through ``aside``."""
        ...

    def free_bytes(self) -> int | None:
        """Return the free bytes in the file system, or None if unknown. May block: call it through ``aside``.

        Callers check this before writing, because a write to a full disk cannot be undone or retried: like
        any failed write, it raises ``StorageFailed`` and stops the node.
        """
        ...

    def close(self) -> None:
        """Release the data directory. Idempotent. No write may be in progress."""
        ...
