"""The LevelDB implementation of ``Storage``, and the only module that imports plyvel.

Reads run in the caller's thread: from LevelDB's memory or cache they take a few microseconds. Writes run in a
worker thread, one at a time, because they may wait for an fsync or for LevelDB's compaction. (Here that is
called a *merge*, to distinguish it from the compaction of the journal's history.)

A LevelDB error is never retried. After a failed write or fsync the disk's contents are unknown (the kernel
may have dropped the dirty pages), so the storage refuses all further writes and the node stops. See "Can
Applications Recover from fsync Failures?" (Rebello et al., 2020). Reads verify LevelDB's block checksums: a
corrupt block could silently lose records, and the journal's own checksums cannot detect a missing record.

This module closes four gaps in LevelDB's durability:

* LevelDB fsyncs its directory only along with its manifest. With only POSIX guarantees, a power loss could
  remove a new log file or a new database's CURRENT file, even if their contents were synced (ext4 happens to
  keep them). So after each synced write, the directory is fsynced if its entries changed. See
  ``tests/synod/fuse`` and "All File Systems Are Not Created Equal" (Pillai et al., 2014).
* When its write buffer is full, LevelDB starts a new log file without syncing the old one. A power loss could
  then drop the old file's last batches but keep later ones. So the last batch of a log file is always synced
  (``_is_last_batch_of_log``).
* LevelDB treats a truncated log as the normal result of a crash. ``mark`` detects the loss of synced batches.
* LevelDB skips zeros in its log. ``holes`` detects them.

A write to a full disk fails like any other, but raises ``DiskFull``. Reopening the directory is then safe, as
after a crash, and ``ballast`` provides the space for it.
"""

import errno
import os
import re
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import plyvel
import trio

from journal.errors import DataFolderError, DataLost, DiskFull, FolderDamaged, StorageFailed
from journal.storage import Write, pieces, sizing
from journal.storage.ballast import NAME as BALLAST
from journal.storage.ballast import Ballast
from journal.storage.folder_size import TABLE_SUFFIX, FolderSize
from journal.storage.holes import refuse_holes
from journal.storage.mark import NAME, SyncMark
from journal.storage.pieces import PIECE_BYTES
from journal.storage.usage import split
from journal.util.files import exists

WRITE_BUFFER_BYTES_MIN, WRITE_BUFFER_BYTES_MAX = 20 * 1024 * 1024, sizing.WRITE_BUFFER_BYTES_MAX
"""Each node picks a random memtable size in this range when it opens. Nodes write the same data, so equal
memtables would all flush at once and slow the fsyncs of a whole quorum (by 60 ms when measured)."""
BLOCK_CACHE_BYTES = 64 * 1024 * 1024
"""Size of LevelDB's block cache. It holds only compressed blocks, written by earlier releases: LevelDB
memory-maps its tables and does not cache uncompressed blocks. 1 MB and 256 MB performed the same."""
OPEN_FILES_MAX = 512
BLOOM_FILTER_BITS = 10
"""Most lookups of a new key find nothing. Ten bits per key keep 99% of them from reading the disk."""
COMPRESSION = None
"""New blocks are not compressed; compressed ones remain readable. The Snappy build in plyvel's wheels took a
fifth of a node's CPU under load (docs/concepts/decisions.md), and a journal's size is bounded anyway."""
_FILE_CLOCK = getattr(time, "CLOCK_REALTIME_COARSE", time.CLOCK_REALTIME)
"""The clock that file systems use for modification times."""
_AFTER_ALL_KEYS = b"\xff\xff\xff"
_MEMORY_USAGE = b"leveldb.approximate-memory-usage"
_NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
_HELD = (os.strerror(errno.EAGAIN), os.strerror(errno.EACCES), "already held by process")
"""How LevelDB's message ends if another process, or this one, holds the lock."""
_TOP_LEVELS = re.compile(rb"^ +[01] +\d+ +(\d+) ", re.MULTILINE)
"""Extracts the sizes of levels 0 and 1, in MiB, from ``leveldb.stats``."""
MERGE_POLL_S = 0.002
BEHIND_TABLES = 7
"""LevelDB begins to compact level 0 at four tables, and stops all writes at twelve."""
TOP_FREE_DIVISOR = 8
"""During a manual compaction, levels 0 and 1 may take 1/N of the free space before writes wait for it."""
_SYNCED = b"\xff\xffsynced"
"""The key of the synced batch count. It and the keys after it are hidden from iteration."""


class _Reads:
    _path: Path
    _db: plyvel.DB | plyvel.Snapshot

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._db.get(key, verify_checksums=True)
        except (plyvel.Error, RuntimeError) as error:
            raise _failed(self._path, error) from error
        if value and len(value) == PIECE_BYTES and pieces.may_be_cut(key):
            # One iterator reads all pieces, so that no write comes between.
            return dict(self.iterate(key, key + b"\0")).get(key)
        return value

    def iterate(
        self, start: bytes, stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        stop = stop or _SYNCED
        if not pieces.may_be_in(start, stop):
            return self._stored(start, stop, reverse)
        stored = self._stored(start, pieces.widened(stop), reverse)
        return pieces.joined_backwards(stored) if reverse else pieces.joined(stored)

    def _stored(self, start: bytes, stop: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        # Create the iterator now, not on the first next(), so that it sees the data as of this call.
        try:
            iterator = self._db.iterator(start=start, stop=stop, reverse=reverse, verify_checksums=True)
        except (plyvel.Error, RuntimeError) as error:
            raise _failed(self._path, error) from error
        return _iterated(self._path, iterator, reverse)


class LevelDBStorage(_Reads):
    """A LevelDB database in a directory, which this process locks while it is open. See ``Storage``."""

    def __init__(self, path: Path | str, *, create: bool = True) -> None:
        """Open ``path``. Raises ``DataFolderError`` if it is locked or (without ``create``) missing, and
        ``StorageFailed`` if it cannot be read."""
        self._path = Path(path)
        self._failed: str | None = None
        self._write_lock = threading.Lock()
        self._failure_kind: type[StorageFailed] = StorageFailed
        self._is_merging = self._is_writer_waiting = False
        self._live_bytes_without_obsolete = -1
        self._ballast = Ballast(self._path)
        self._files = FolderSize(self._path)
        buffer_bytes_max = sizing.write_buffer_bytes_max(capacity_bytes(self._path))
        self._buffer_bytes = _drawn_write_buffer_bytes() * buffer_bytes_max // sizing.WRITE_BUFFER_BYTES_MAX
        self._table_bytes = sizing.table_bytes(capacity_bytes(self._path))
        self._top_bytes_max = sizing.top_bytes_max(capacity_bytes(self._path))
        self._limiter = trio.CapacityLimiter(1)
        self._read_limiter = trio.CapacityLimiter(1)
        self._mark: SyncMark | None = None
        is_new = not exists(self._path / "CURRENT")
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
            self._cutter = pieces.Cutter(self._stored(pieces.COUNTS, _AFTER_ALL_KEYS))
        except StorageFailed:
            self.close()
            raise
        except (plyvel.Error, RuntimeError, OSError) as error:
            self.close()
            raise _failed(self._path, error) from error
        self._folder = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY)
        self._synced_mtime_ns = 0
        """The directory's modification time as of its last fsync."""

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
                if not self._ballast.release_half():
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
            for key, value in self._cutter.cut(list(writes)):
                if value is None:
                    delete(key)
                else:
                    put(key, value)
            synced = self.synced + sync
            if sync:
                put(_SYNCED, synced.to_bytes(8, "big"))
            batch.write()
            if sync:
                self._sync_directory()
                assert self._mark is not None
                self._mark.note(synced)
                self.synced = synced  # updated last, because other threads read it
            elif self._is_merging or self._is_last_batch_of_log():
                self._sync_logs()

    @contextmanager
    def _writing(self) -> Iterator[None]:
        """Serialize log writes and fsyncs, so that no thread retries an fsync that failed in another."""
        with self._write_lock, self._failing():
            yield

    @contextmanager
    def _failing(self) -> Iterator[None]:
        """Disable writes if the ``with`` block fails. Raise on entry if they are already disabled."""
        if self._failed is not None:
            raise self._failure_kind(f"{self._path} is closed to writes: {self._failed}")
        try:
            yield
        except (plyvel.Error, RuntimeError, OSError) as error:
            raise self._fail(error) from error

    def _let_merge_catch_up(self) -> None:
        """Block while a manual LevelDB compaction runs and levels 0 and 1 take too much of the disk.

        It stays at level 0 as long as new tables arrive, and takes priority over the automatic compactions
        that drain level 1. Each step rewrites all of level 1, which would grow until the disk is full.
        """
        bytes_max = max(self._top_bytes_max, (self.free_bytes() or 0) // TOP_FREE_DIVISOR)
        while self._is_merging and self._top_bytes() > bytes_max:
            time.sleep(MERGE_POLL_S)

    def _top_bytes(self) -> int:
        """Return the size of LevelDB's levels 0 and 1, rounded up."""
        levels = _TOP_LEVELS.findall(self._db.get_property(b"leveldb.stats"))
        return sum(int(mib) + 1 for mib in levels) * sizing.MIB

    def _fail(self, error: Exception) -> StorageFailed:
        """Disable writes. LevelDB also fails a write with the damage that an earlier merge has found."""
        if self._failed is None or self._failure_kind is DiskFull:  # only a full disk gives way to worse
            self._failure_kind = _kind_of(error)
        self._failed = f"a write failed: {_text_of(error)}"
        return self._failure_kind(f"{self._path}: {self._failed}")

    def _is_last_batch_of_log(self) -> bool:
        """Return whether the next batch may go into a new log file, which LevelDB starts when its write
        buffer is over capacity. The reported usage includes other memory, so there are occasional false
        positives but no false negatives."""
        used = self._db.get_property(_MEMORY_USAGE)
        return used is None or int(used) > self._buffer_bytes

    def _sync_logs(self) -> None:
        """Fsync all log files and their directory entries. Raises ``OSError``."""
        for path in self._path.glob("*.log"):
            try:
                log = os.open(path, os.O_RDONLY)
            except FileNotFoundError:
                continue  # its contents are already in a synced table
            try:
                os.fdatasync(log)
            finally:
                os.close(log)
        self._sync_directory()

    def _sync_directory(self) -> None:
        """Fsync the directory if its entries have changed. Raises ``OSError``."""
        now_ns = time.clock_gettime_ns(_FILE_CLOCK)
        changed_ns = os.fstat(self._folder).st_mtime_ns
        if changed_ns == self._synced_mtime_ns:
            return
        os.fsync(self._folder)
        if changed_ns < now_ns:  # otherwise a second change in the same clock tick would be missed
            self._synced_mtime_ns = changed_ns

    async def aside[T](self, job: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(job, limiter=self._read_limiter)

    def size_bytes(self) -> int:
        return self._files.bytes_of(lambda name: name != BALLAST)

    def manifest_bytes(self) -> int:
        """Return the size of LevelDB's manifest and info log, which grow until it is reopened. May block."""
        return self._files.bytes_of(lambda name: name.startswith("MANIFEST-") or name == "LOG")

    def _bytes_of(self, suffix: str) -> int:
        return self._files.bytes_of(lambda name: name.endswith(suffix))

    def free_bytes(self) -> int | None:
        try:
            stats = os.statvfs(self._path)
        except OSError:
            return None  # reads and writes will report the error
        return stats.f_bavail * stats.f_frsize

    # -- ``usage.Disk`` ---------------------------------------------------------------

    def capacity_bytes(self) -> int:
        return capacity_bytes(self._path)

    def is_behind(self) -> bool:
        if int(self._db.get_property(b"leveldb.num-files-at-level0")) >= BEHIND_TABLES:
            return True
        return self._is_merging and self._top_bytes() > self._top_bytes_max

    def bytes_in(self, start: bytes, stop: bytes) -> int:
        size: int = self._db.approximate_size(start, stop)
        return size

    def adjust_ballast(self, reserve_bytes: int) -> int | None:
        self._ballast.target_bytes = 0
        old_size, free = self._ballast.size, self.free_bytes()  # this order never counts a new piece twice
        if free is None:
            return None
        target = sizing.ballast_bytes(self.capacity_bytes(), self.size_bytes())
        if not self._is_merging:
            size = sizing.next_ballast_bytes(old_size, wanted=target, free=free, reserve=reserve_bytes)
            if size > old_size:
                self._grow_ballast(size)
            else:
                self._ballast.shrink(size)
        return max(0, free + old_size - target)

    def _grow_ballast(self, size: int) -> None:
        """Grow the file that reserves disk space, under the write lock: nothing may follow a failed fsync.

        A slow fsync must not delay free-space monitoring, and slow growth must not delay the writer. So the
        file grows here only while the storage is idle; after that, each write adds one more piece.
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
        self._is_merging = True  # a merge immediately starts a new log file: see ``_is_last_batch_of_log``
        try:
            with self._writing():
                self._sync_logs()
            with self._failing():
                yield
        finally:
            self._is_merging = False

    def delete_obsolete_tables(self) -> None:
        """Make LevelDB delete the input tables of compactions that ended while an iterator was open. It keeps
        them until the next flush of the write buffer, which compacting an empty range forces."""
        live_bytes = self.bytes_in(b"", _AFTER_ALL_KEYS)
        if live_bytes == self._live_bytes_without_obsolete:
            return
        if (obsolete := self._bytes_of(TABLE_SUFFIX) - live_bytes) < sizing.MIB:
            self._live_bytes_without_obsolete = live_bytes
            return
        with self._merging():
            self._merge(_AFTER_ALL_KEYS, _AFTER_ALL_KEYS, obsolete)

    def reclaim(self, start: bytes, stop: bytes, *, is_empty: bool) -> bool:
        with self._merging():
            if not self._merge(start, stop):
                return False
            if is_empty and self.bytes_in(start, stop) > self._table_bytes // 2:
                # An open view caused both records and their tombstones to reach the last level, where a
                # table is merged only if a newer key overlaps it. So write new tombstones across the range.
                pieces = list(split(self, start, stop, self._table_bytes // 8))
                with self._writing():
                    for key, _stop in pieces:
                        self._db.delete(key)
                    self._sync_logs()
                return self._merge(start, stop)
            return True

    def _merge(self, start: bytes, stop: bytes, obsolete_bytes: int = 0) -> bool:
        """Have LevelDB compact a range; return False if the disk lacks space for the largest step: flushing
        the write buffer to level 0, deleting obsolete tables, and merging all of level 0 into level 1."""
        buffered, top = self._bytes_of(".log"), max(self._top_bytes() - obsolete_bytes, 0)
        needed = min(buffered + top + 2 * self._table_bytes, self.size_bytes() + sizing.MIB)
        free, ballast_size = self.free_bytes(), self._ballast.size
        if free is not None:
            if free + ballast_size < needed:
                return False
            # At deeper levels a step rewrites live records, including those next to an empty range.
            desired = min(needed + sizing.step_bytes(self.capacity_bytes()), self.size_bytes() + sizing.MIB)
            if free < desired and ballast_size:
                if not self._ballast.release(desired - free):
                    return False
                if (self.free_bytes() or 0) < needed - sizing.MIB:
                    return False  # the space was used up while ``release`` was probing
        self._db.compact_range(start=start, stop=stop)
        return True

    def close(self) -> None:
        if self._failure_kind is DiskFull and not self._db.closed:
            self._ballast.release_half()  # otherwise the same write could fail again after reopening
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
    """Return the size of the file system that holds, or will hold, ``path``; 1 TiB if it is unknown."""
    for directory in (path, *path.absolute().parents):
        try:
            stats = os.statvfs(directory)
        except OSError:
            continue
        return stats.f_blocks * stats.f_frsize or 2**40
    return 2**40


def _lacks_space(error: Exception) -> bool:
    """Return whether the disk is full. Only the end of LevelDB's text counts, since paths come before it."""
    if isinstance(error, OSError) and error.errno is not None:
        return error.errno in _NO_SPACE
    return _text_of(error).endswith(tuple(map(os.strerror, _NO_SPACE)))


def _text_of(error: Exception) -> str:
    """Return LevelDB's message, which plyvel passes on as bytes."""
    text = error.args[0] if len(error.args) == 1 else error
    return text.decode(errors="replace") if isinstance(text, bytes) else str(text)


def _iterated(path: Path, iterator: plyvel.Iterator, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    try:
        with iterator:
            if not reverse:
                yield from iterator
            elif (last := next(iterator, None)) is not None:
                yield last
                yield from iterator
            else:  # plyvel 1.5.1 also ends at once if the range's only key is its start
                iterator.seek_to_start()
                with suppress(StopIteration):
                    yield iterator.prev()
    except (plyvel.Error, RuntimeError) as error:
        raise _failed(path, error) from error


def _drawn_write_buffer_bytes() -> int:
    return WRITE_BUFFER_BYTES_MIN + secrets.randbelow(WRITE_BUFFER_BYTES_MAX - WRITE_BUFFER_BYTES_MIN)


def _open_error(path: Path, error: plyvel.Error) -> DataFolderError | StorageFailed:
    text = _text_of(error)
    if text.startswith("IO error: lock ") and text.endswith(_HELD):
        return DataFolderError(f"{path} is locked: another process, most likely a live node, is using it")
    if text.endswith("does not exist (create_if_missing is false)"):
        return DataLost(f"{path} holds no data")
    kind = DataFolderError if text.endswith(f"/LOCK: {os.strerror(errno.EACCES)}") else _kind_of(error)
    return kind(f"{path} cannot be opened: {text}")


def _failed(path: Path, error: Exception) -> StorageFailed:
    return _kind_of(error)(f"{path}: read failed: {_text_of(error)}")


def _kind_of(error: Exception) -> type[StorageFailed]:
    if isinstance(error, plyvel.CorruptionError):
        return FolderDamaged
    return DiskFull if _lacks_space(error) else StorageFailed
