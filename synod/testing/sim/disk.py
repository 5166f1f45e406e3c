"""A node's simulated disk, with latency, fsync failures, and loss of unsynced writes on power failure.

It wraps ``MemoryStorage``, which tracks both the visible and the durable state.
If the machine dies while a batch is being written, the outcome is random: the batch may be fully on
disk without having been acknowledged, or be missing (a batch is never torn: LevelDB's log has
a checksum per batch, and drops a torn one). A full disk fails the write that does not fit.

A bad block is worse than a lost record: LevelDB checksums its blocks, so the read fails.
"""

import random
from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

import trio

from journal.errors import StorageFailed
from journal.storage import View, Write
from journal.storage.memory import MemoryStorage
from synod.testing.sim.agenda import Agenda


class Owner(Protocol):
    """The machine that a disk is in."""

    world: Agenda
    number: int
    bad_block: tuple[bytes, bytes] | None

    @property
    def is_paused(self) -> bool: ...

    async def wait_resumed(self) -> None: ...


class SimDisk:
    """Implements ``journal.storage.Storage`` for one process lifetime (``Life``) of a node."""

    def __init__(self, memory: MemoryStorage, host: Owner, rng: random.Random) -> None:
        self.memory = memory
        self._host = host
        self._rng = rng
        self._dead = trio.Event()
        self._done: trio.Event | None = None
        self._writing: tuple[list[Write], bool] | None = None
        self.fails_next_sync = False
        self.has_failed = False
        self.slow_until = 0.0
        self.slow_factor = 1.0
        self.sync_s = host.world.options.sync_s
        self._unhung = trio.Event()
        self._unhung.set()
        self.writes = 0
        self.syncs = 0

    @property
    def synced(self) -> int:
        return self.memory.synced

    def get(self, key: bytes) -> bytes | None:
        if self._host.bad_block is not None:
            self._check(key)
        return self.memory.get(key)

    def iterate(
        self, start: bytes, stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        rows = self.memory.iterate(start, stop, reverse=reverse)
        return rows if self._host.bad_block is None else self._checked(rows)

    def _checked(self, rows: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        for key, value in rows:
            self._check(key)
            yield key, value

    def _check(self, key: bytes) -> None:
        block = self._host.bad_block
        if block is not None and block[0] <= key <= block[1]:
            self.has_failed = True
            raise StorageFailed("read failed: a block is damaged: an injected fault")

    def view(self) -> View:
        return self.memory.view()

    async def write(self, writes: Iterable[Write], *, sync: bool) -> None:
        if self._dead.is_set():  # also set at the end of a run, when the write would never complete
            raise StorageFailed("the machine is gone")
        batch = list(writes)
        assert self._writing is None or self.has_failed, "one writer at a time"
        self._writing = (batch, sync)
        mean = self._host.world.options.disk_s if sync else 0.00001
        delay = self._rng.expovariate(1.0 / mean)
        now = trio.current_time()
        if now < self.slow_until:
            delay = delay * self.slow_factor if sync else delay
        self._done = done = trio.Event()
        self._host.world.after(delay + self.sync_s * sync, done.set)
        await done.wait()
        if not self._unhung.is_set():
            await self._unhung.wait()
        while self._host.is_paused and not self._dead.is_set():
            await self._host.wait_resumed()
        if self._dead.is_set():
            raise StorageFailed("the machine is gone")
        if sync and self.fails_next_sync:
            self.fails_next_sync, self.has_failed = False, True
            self._host.world.log(self._host.number, "the disk fails a sync")
            if self._rng.random() < 0.5:
                # Earlier unsynced writes are lost too, even if a later fsync succeeds: the kernel marks
                # pages that it failed to write as clean (Rebello et al., 2020).
                self.memory._unsynced.clear()
                self._writing = None
            # Otherwise the batch may still have reached the disk; ``die`` decides that at random.
            raise StorageFailed("sync failed: an injected fault")
        self._writing = None
        self.writes += 1
        self.syncs += sync
        try:
            self.memory.write_now(batch, sync=sync)
        except StorageFailed as error:
            self.has_failed = True
            self._host.world.log(self._host.number, f"the disk fails: {error}")
            raise

    def write_now(self, writes: Iterable[Write], *, sync: bool) -> None:
        self.memory.write_now(writes, sync=sync)

    async def aside[T](self, job: Callable[[], T]) -> T:
        return await self.memory.aside(job)

    def size_bytes(self) -> int:
        return self.memory.size_bytes()

    def free_bytes(self) -> int | None:
        return self.memory.free_bytes()

    def close(self) -> None:
        self.memory.close()

    def hang(self) -> None:
        """Block all writes until ``heal`` is called."""
        if self._unhung.is_set():
            self._unhung = trio.Event()

    def heal(self) -> None:
        """Clear all injected faults; a blocked write completes soon."""
        self.slow_until, self.fails_next_sync = 0.0, False
        self.sync_s = self._host.world.options.sync_s
        self._unhung.set()
        if self._done is not None:
            self._host.world.after(0.01, self._done.set)

    def abandon(self) -> None:
        """Release a write in progress at the end of the run, so that its task can exit."""
        self._dead.set()
        self._unhung.set()
        if self._done is not None:
            self._done.set()

    def die(self, *, power: bool) -> MemoryStorage:
        """Simulate a process crash, or with ``power`` a power loss. Return the storage that survives."""
        self.abandon()
        unsynced = self.memory.unsynced_batches
        if self._writing is not None:
            batch, _sync = self._writing
            # The batch in progress may have reached the page cache, or even the disk.
            if self._rng.random() < 0.5 and not self.memory._failed and self._took(batch):
                if not power:
                    unsynced += 1
                elif self._rng.random() < 0.7:
                    unsynced = self.memory.unsynced_batches
        kept = self._rng.randint(0, min(unsynced, self.memory.unsynced_batches)) if power else 10**9
        survived = self.memory.crashed(kept)
        self.memory.close()
        return survived

    def _took(self, batch: list[Write]) -> bool:
        try:
            self.memory.write_now(batch, sync=False)
        except StorageFailed:  # it is full
            return False
        return True
