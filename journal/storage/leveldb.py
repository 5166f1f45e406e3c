"""Storage in LevelDB, through plyvel: the only module that knows plyvel.

Reads run in the caller's thread: a read from LevelDB's memory or cache takes a few
microseconds. Writes run in a worker thread, one at a time, because a synced write takes the
disk's time and any write may have to wait for LevelDB's own compaction.

An error of LevelDB's is never retried: after a failed write or sync nobody knows what is on the
disk (the kernel may have dropped the dirty pages), so the storage refuses all further writes and
the node stops. Reads verify LevelDB's own block checksums: a block that was read in spite of a flipped
bit could lose records without a trace, and the journal's seals cannot tell a lost record from one
that never was. Found in: "Can Applications Recover from fsync Failures?" (Rebello et al., 2020).

LevelDB syncs its folder only along with its manifest. So a log file that it has just begun, and the
name CURRENT of a new database, would be gone after a loss of power on a file system that promises no
more than POSIX does, whatever was synced into them; ext4 and its like happen to keep them. After each
synced write the folder is synced here where a name in it has changed. Found by ``tests/synod/fuse``; see also
"All File Systems Are Not Created Equal" (Pillai et al., 2014).

LevelDB begins another log file when its write buffer is full, and does not sync the one before: after a loss
of power unsynced batches at that one's end could be gone, and later ones, synced into the next, be there. So
a log file's last batch is always synced here (``_ends_its_log``).

LevelDB takes a log that is cut short for one that a crash left so: ``mark`` tells the two apart. It passes
over zeros in its log: ``holes`` does not.

A write that finds the disk full fails like any other, but as ``DiskFull``: opening the folder again is safe,
as after a crash, and ``ballast`` makes the room for it.
"""

from __future__ import annotations

import errno
import os
import re
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import plyvel
import trio

from journal.errors import DataFolderError, DataLost, DiskFull, FolderDamaged, StorageFailed
from journal.storage import T, Write, sizing
from journal.storage.ballast import NAME as BALLAST
from journal.storage.ballast import Ballast
from journal.storage.holes import refuse_holes
from journal.storage.mark import NAME, SyncMark
from journal.storage.usage import split

WRITE_BUFFER_BYTES_MIN, WRITE_BUFFER_BYTES_MAX = 20 * 1024 * 1024, sizing.WRITE_BUFFER_BYTES_MAX
"""Of each node another, drawn when it opens. Nodes write the same: with buffers of one size they would all
write them out at the same moment, and a quorum of them would sync slowly just then (by 60 ms here)."""
BLOCK_CACHE_BYTES = 64 * 1024 * 1024
"""Of compressed blocks, which an earlier version wrote: LevelDB maps its tables into memory, and keeps no
copy of a block that is not compressed. 1 MB and 256 took the same time."""
OPEN_FILES_MAX = 512
BLOOM_FILTER_BITS = 10
"""Most gets of a new key find nothing: ten bits a key keep 99 % of them away from the disk."""
COMPRESSION = None
"""Of new blocks; those that are compressed stay readable. Snappy, as plyvel's wheels carry it, took a fifth
of a node's CPU under load (docs/concepts/decisions.md), and what a journal holds is bounded anyhow."""
_FILE_CLOCK = getattr(time, "CLOCK_REALTIME_COARSE", time.CLOCK_REALTIME)
"""The clock that file systems stamp changes with."""
_AFTER_ALL_KEYS = b"\xff\xff\xff"
_USED = b"leveldb.approximate-memory-usage"
_NO_SPACE = tuple(map(os.strerror, (errno.ENOSPC, errno.EDQUOT)))
_TOP_LEVELS = re.compile(rb"^ +[01] +\d+ +(\d+) ", re.MULTILINE)
"""In ``leveldb.stats``: the MiB of levels 0 and 1."""
MERGE_POLL_S = 0.002
_SYNCED = b"\xff\xffsynced"
"""A record of this module's own, behind all others and not shown: how many batches were synced."""


class _Reads:
    _path: Path
    _db: plyvel.DB | plyvel.Snapshot

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._db.get(key, verify_checksums=True)
        except (plyvel.Error, RuntimeError) as error:
            raise _failed(self._path, error) from error
        return value

    def iterate(
        self, start: bytes, stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        # The iterator is made here, not on the first next(): its view is that of this moment.
        try:
            found = self._db.iterator(
                start=start, stop=stop or _SYNCED, reverse=reverse, verify_checksums=True
            )
        except (plyvel.Error, RuntimeError) as error:
            raise _failed(self._path, error) from error
        return _iterated(self._path, found)


class LevelDBStorage(_Reads):
    """An ordered map in a folder, locked by this process while it is open. See ``Storage``."""

    def __init__(self, path: Path | str, *, create: bool = True) -> None:
        """Open ``path``. Raises ``DataFolderError`` if it is locked or (without ``create``) not there,
        ``StorageFailed`` if it cannot be read."""
        self._path = Path(path)
        self._failed: str | None = None
        self._write_lock = threading.Lock()
        self._is_full = self._is_merging = self._is_writer_waiting = False
        self._live_bytes_when_tidy = -1
        self._ballast = Ballast(self._path)
        most = sizing.write_buffer_bytes_max(capacity_bytes(self._path))
        self._buffer_bytes = _drawn_write_buffer_bytes() * most // sizing.WRITE_BUFFER_BYTES_MAX
        self._table_bytes = sizing.table_bytes(capacity_bytes(self._path))
        self._top_bytes_max = sizing.top_bytes_max(capacity_bytes(self._path))
        self._limiter = trio.CapacityLimiter(1)
        self._aside = trio.CapacityLimiter(1)
        self._mark: SyncMark | None = None
        is_new = not (self._path / "CURRENT").exists()
        try:
            refuse_holes(self._path)
            self._db = self._open(create=create)
        except plyvel.Error as error:
            raise _open_error(self._path, error) from error
        except OSError as error:
            raise StorageFailed(f"{self._path} cannot be opened: {error}") from error
        self._folder = -1
        try:
            self.synced = int.from_bytes(self._db.get(_SYNCED, b"", verify_checksums=True), "big")
            if is_new:
                (self._path / NAME).unlink(missing_ok=True)
            self._mark = SyncMark(self._path)
            self._mark.check(self.synced)
        except FolderDamaged:
            self.close()
            raise
        except (plyvel.Error, RuntimeError, OSError) as error:
            self.close()
            raise _failed(self._path, error) from error
        self._folder = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY)
        self._names_at_ns = 0
        """The folder's change time up to which its names are on the disk."""

    def _open(self, *, create: bool) -> plyvel.DB:
        while True:
            try:
                return plyvel.DB(
                    str(self._path),
                    create_if_missing=create,
                    paranoid_checks=True,
                    write_buffer_size=self._buffer_bytes,
                    max_file_size=self._table_bytes,
                    lru_cache_size=BLOCK_CACHE_BYTES,
                    max_open_files=OPEN_FILES_MAX,
                    bloom_filter_bits=BLOOM_FILTER_BITS,
                    compression=COMPRESSION,
                )
            except plyvel.Error as error:
                if not _lacks_space(error):
                    raise
                if not self._ballast.give_half():
                    raise

    def view(self) -> LevelDBView:
        try:
            return LevelDBView(self._path, self._db.snapshot())
        except (plyvel.Error, RuntimeError) as error:
            raise _failed(self._path, error) from error

    async def write(self, writes: Iterable[Write], *, sync: bool) -> None:
        await trio.to_thread.run_sync(partial(self.write_now, writes, sync=sync), limiter=self._limiter)

    def write_now(self, writes: Iterable[Write], *, sync: bool) -> None:
        if self._is_merging:
            with self._failing():
                self._let_merge_catch_up()  # without the lock, which the merge needs
        self._is_writer_waiting = True
        with self._write_lock, self._failing():
            self._is_writer_waiting = False
            if self._ballast.target_bytes and not self._is_merging:
                self._ballast.grow()
            batch = self._db.write_batch(sync=sync)
            put, delete = batch.put, batch.delete
            for key, value in writes:
                if value is None:
                    delete(key)
                else:
                    put(key, value)
            synced = self.synced + sync
            if sync:
                put(_SYNCED, synced.to_bytes(8, "big"))
            batch.write()
            if sync:
                self._sync_names()
                assert self._mark is not None
                self._mark.note(synced)
                self.synced = synced  # read by other threads: only now is it true
            elif self._is_merging or self._ends_its_log():
                self._sync_logs()

    @contextmanager
    def _writing(self) -> Iterator[None]:
        """Let one thread at a time write or sync the log, so that none repeats another's failed sync."""
        with self._write_lock, self._failing():
            yield

    @contextmanager
    def _failing(self) -> Iterator[None]:
        """Close the storage to writes if the block fails; refuse the block if it is closed already."""
        if self._failed is not None:
            raise self._failure(f"{self._path} is closed to writes: {self._failed}")
        try:
            yield
        except (plyvel.Error, RuntimeError, OSError) as error:
            raise self._fail(error) from error

    def _let_merge_catch_up(self) -> None:
        """Wait while a merge that was asked for has let levels 0 and 1 outgrow their size at rest.

        Such a merge stays at level 0 for as long as new tables come, and goes before LevelDB's own, which
        empty level 1. Each of its steps rewrites all of level 1, which would grow until the disk is full.
        """
        while self._is_merging and self._top_bytes() > self._top_bytes_max:
            time.sleep(MERGE_POLL_S)

    def _top_bytes(self) -> int:
        """Return what levels 0 and 1 take, rounded up."""
        levels = _TOP_LEVELS.findall(self._db.get_property(b"leveldb.stats"))
        return sum(int(mib) + 1 for mib in levels) * sizing.MIB

    def _fail(self, error: Exception) -> StorageFailed:
        self._is_full = _lacks_space(error) and (self._failed is None or self._is_full)
        self._failed = f"a write failed: {error}"
        return self._failure(f"{self._path}: {self._failed}")

    def _failure(self, text: str) -> StorageFailed:
        return DiskFull(text) if self._is_full else StorageFailed(text)

    def _ends_its_log(self) -> bool:
        """Whether the next batch may go into another log file: LevelDB begins one when it finds more in its
        write buffer than that is to hold. The number it tells has other memory in it, too: so this is true
        a few times too often, and never too seldom."""
        used = self._db.get_property(_USED)
        return used is None or int(used) > self._buffer_bytes

    def _sync_logs(self) -> None:
        """Make durable what was written, and the names of the files that have it. Raises ``OSError``."""
        for path in self._path.glob("*.log"):
            try:
                log = os.open(path, os.O_RDONLY)
            except FileNotFoundError:
                continue  # what it had is in a table, synced
            try:
                os.fdatasync(log)
            finally:
                os.close(log)
        self._sync_names()

    def _sync_names(self) -> None:
        """Make durable which files there are, if that has changed. Raises ``OSError``."""
        now_ns = time.clock_gettime_ns(_FILE_CLOCK)
        changed_ns = os.fstat(self._folder).st_mtime_ns
        if changed_ns == self._names_at_ns:
            return
        os.fsync(self._folder)
        if changed_ns < now_ns:  # else a change in the same tick of that clock would go unnoticed
            self._names_at_ns = changed_ns

    async def aside(self, job: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(job, limiter=self._aside)

    def size_bytes(self) -> int:
        return self._bytes_of("*")

    def manifest_bytes(self) -> int:
        """Return the size of the manifest and of LevelDB's own log, which only grow until the folder is
        opened again. May block."""
        return self._bytes_of("MANIFEST-*") + self._bytes_of("LOG")

    def _bytes_of(self, pattern: str) -> int:
        size = 0
        for file in self._path.glob(pattern):
            try:
                size += 0 if file.name == BALLAST else file.stat().st_size
            except FileNotFoundError:
                pass  # LevelDB removed it meanwhile
        return size

    def free_bytes(self) -> int | None:
        try:
            found = os.statvfs(self._path)
        except OSError:
            return None  # reads and writes will say what is wrong
        return found.f_bavail * found.f_frsize

    # -- ``usage.Disk`` ---------------------------------------------------------------

    def capacity_bytes(self) -> int:
        return capacity_bytes(self._path)

    def bytes_in(self, start: bytes, stop: bytes) -> int:
        size: int = self._db.approximate_size(start, stop)
        return size

    def tend_ballast(self, reserve_bytes: int) -> int | None:
        self._ballast.target_bytes = 0
        had, free = self._ballast.size, self.free_bytes()  # in this order, a last piece never counts twice
        if free is None:
            return None
        wanted = sizing.ballast_bytes(self.capacity_bytes(), self.size_bytes())
        if not self._is_merging:
            size = sizing.next_ballast_bytes(had, wanted=wanted, free=free, reserve=reserve_bytes)
            if size > had:
                self._grow_ballast(size)
            else:
                self._ballast.shrink(size)
        return max(0, free + had - wanted)

    def _grow_ballast(self, size: int) -> None:
        """Grow under the write lock, so that nothing is written to a disk whose sync has just failed.

        A slow sync must not delay the watch on free space, nor a slow growth the writer. So this goes on only
        while the storage is idle, and each write adds one piece of the rest.
        """
        self._ballast.target_bytes = size
        if not self._write_lock.acquire(blocking=False):
            return
        try:
            while self._ballast.target_bytes and not (
                self._is_writer_waiting or self._is_merging or self._failed
            ):
                self._ballast.grow()
        finally:
            self._write_lock.release()

    @contextmanager
    def _merging(self) -> Iterator[None]:
        self._is_merging = True  # a merge begins another log file at once: see ``_ends_its_log``
        try:
            with self._writing():
                self._sync_logs()
            with self._failing():
                yield
        finally:
            self._is_merging = False

    def delete_obsolete_tables(self) -> None:
        """LevelDB keeps the inputs of a merge that ends while an iterator is open, and looks at them again
        only when it next empties its write buffer. A merge of no keys makes it do that."""
        live_bytes = self.bytes_in(b"", _AFTER_ALL_KEYS)
        if live_bytes == self._live_bytes_when_tidy:
            return
        if (obsolete := self._bytes_of("*.ldb") - live_bytes) < sizing.MIB:
            self._live_bytes_when_tidy = live_bytes
            return
        with self._merging():
            self._merge(_AFTER_ALL_KEYS, _AFTER_ALL_KEYS, obsolete)

    def reclaim(self, start: bytes, stop: bytes, *, is_empty: bool) -> bool:
        with self._merging():
            if not self._merge(start, stop):
                return False
            if is_empty and self.bytes_in(start, stop) > self._table_bytes // 2:
                # A view kept records and their deletions together into the last level, where a table is
                # merged only if something newer falls into it.
                pieces = list(split(self, start, stop, self._table_bytes // 8))
                with self._writing():
                    for key, _stop in pieces:
                        self._db.delete(key)
                    self._sync_logs()
                return self._merge(start, stop)
            return True

    def _merge(self, start: bytes, stop: bytes, obsolete_bytes: int = 0) -> bool:
        """Merge the tables of a range, if there is room for the largest step of that: the write buffer goes
        into level 0, obsolete tables are deleted, and all of level 0 goes into level 1."""
        buffered, top = self._bytes_of("*.log"), max(self._top_bytes() - obsolete_bytes, 0)
        needed = min(buffered + top + 2 * self._table_bytes, self.size_bytes() + sizing.MIB)
        free, had = self.free_bytes(), self._ballast.size
        if free is not None:
            if free + had < needed:
                return False
            # Further down a step rewrites live records, also of the neighbours of an empty range.
            wanted = min(needed + sizing.step_bytes(self.capacity_bytes()), self.size_bytes() + sizing.MIB)
            if free < wanted and had:
                if not self._ballast.release(wanted - free):
                    return False
                if (self.free_bytes() or 0) < needed - sizing.MIB:
                    return False  # it was used while the ballast waited
        self._db.compact_range(start=start, stop=stop)
        return True

    def close(self) -> None:
        if self._is_full and not self._db.closed:
            self._ballast.give_half()  # else the folder may open again, only for the same write to fail
        self._db.close()
        if self._mark is not None:
            self._mark.close()
        if self._folder >= 0:
            os.close(self._folder)
            self._folder = -1


class LevelDBView(_Reads):
    """A LevelDB snapshot. See ``journal.storage.View``."""

    def __init__(self, path: Path, snapshot: plyvel.Snapshot) -> None:
        self._path = path
        self._db = snapshot

    def close(self) -> None:
        self._db.close()


def capacity_bytes(path: Path) -> int:
    """Return the size of the file system that holds ``path``, or will; a large one if it does not tell."""
    for place in (path, *path.absolute().parents):
        try:
            found = os.statvfs(place)
        except OSError:
            continue
        return found.f_blocks * found.f_frsize or 2**40
    return 2**40


def _lacks_space(error: Exception) -> bool:
    return any(text in str(error) for text in _NO_SPACE)


def _iterated(path: Path, found: plyvel.Iterator) -> Iterator[tuple[bytes, bytes]]:
    try:
        with found:
            yield from found
    except (plyvel.Error, RuntimeError) as error:
        raise _failed(path, error) from error


def _drawn_write_buffer_bytes() -> int:
    return WRITE_BUFFER_BYTES_MIN + secrets.randbelow(WRITE_BUFFER_BYTES_MAX - WRITE_BUFFER_BYTES_MIN)


def _open_error(path: Path, error: plyvel.Error) -> DataFolderError | StorageFailed:
    text = str(error)
    if "lock" in text.lower():
        return DataFolderError(f"{path} is locked: another process, most likely a live node, is using it")
    if "does not exist" in text:
        return DataLost(f"{path} holds no data")
    return _kind_of(error)(f"{path} cannot be opened: {text}")


def _failed(path: Path, error: Exception) -> StorageFailed:
    return _kind_of(error)(f"{path}: read failed: {error}")


def _kind_of(error: Exception) -> type[StorageFailed]:
    if isinstance(error, plyvel.CorruptionError):
        return FolderDamaged
    return DiskFull if _lacks_space(error) else StorageFailed
