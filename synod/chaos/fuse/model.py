"""An in-memory file system that models which data survives a power loss. PURE.

It keeps two copies of everything: the visible state that programs read, and the durable state.
Data that is only visible is lost on power loss:

* a file's contents become durable through an fsync of that file, and in no other way;
* a directory entry (create, rename, unlink) becomes durable through an fsync of its directory. Unsynced
  entries may also survive, but only in the order of their changes, as in a journaling file system;
* a failed fsync still marks the pages clean, as Linux does, so a second fsync would succeed and
  prove nothing (Rebello et al., "Can Applications Recover from fsync Failures?", 2020).

This is stricter than ext4, where the fsync of a new file also makes its directory entry durable. POSIX
guarantees less, and so did some real file systems (Pillai et al., "All File Systems Are Not Created
Equal", 2014).
"""

from __future__ import annotations

import errno
import random
from collections.abc import Iterator
from dataclasses import dataclass, field

SECTOR = 512
"""A disk writes whole sectors."""
ROOT = 1
KEEPS = ("nothing", "torn", "some")
"""The modes for unsynced data on power loss. "nothing": all is lost. "torn": each file's last write keeps
only its first sectors, and earlier writes survive. "some": random sectors survive; holes read as zeros."""


class DiskError(Exception):
    """A failed system call; ``number`` is its errno."""

    def __init__(self, number: int) -> None:
        super().__init__(errno.errorcode.get(number, str(number)))
        self.number = number


@dataclass(slots=True)
class File:
    """An inode: a regular file, or a directory if ``names`` is not None."""

    number: int
    mode: int
    names: dict[bytes, int] | None = None
    durable_names: dict[bytes, int] = field(default_factory=dict)
    """The directory entries that would survive a power loss."""
    data: bytearray = field(default_factory=bytearray)
    durable_data: bytearray = field(default_factory=bytearray)
    """The contents that would survive a power loss."""
    unsynced: list[tuple[int, int]] = field(default_factory=list)
    """The (begin, end) offsets of every write since the last fsync, in order."""
    truncated_to: int | None = None
    """The smallest size to which the file was truncated since the last fsync."""
    changed_ns: int = 0
    opened: int = 0
    """The number of open handles."""


@dataclass(frozen=True, slots=True)
class Change:
    """A change of a directory entry: it points to inode ``number``, or is removed if that is None."""

    folder: int
    name: bytes
    number: int | None


class Disk:
    """An in-memory file system that tracks what was fsynced. Callers pass the time, in epoch nanoseconds."""

    def __init__(self, capacity_bytes: int) -> None:
        self.capacity_bytes = capacity_bytes
        self.files: dict[int, File] = {ROOT: File(ROOT, 0o755, {})}
        self.pending: list[tuple[Change, ...]] = []
        """The directory changes that are not durable yet, in order."""
        self._last = ROOT

    # -- reads --------------------------------------------------------------------------

    def file(self, number: int) -> File:
        """Return an inode. Raise ``DiskError`` (ESTALE) if it is gone, as after a power loss."""
        file = self.files.get(number)
        if file is None:
            raise DiskError(errno.ESTALE)
        return file

    def find(self, folder: int, name: bytes) -> File:
        number = self._names(folder).get(name)
        if number is None:
            raise DiskError(errno.ENOENT)
        return self.files[number]

    def _names(self, folder: int) -> dict[bytes, int]:
        names = self.file(folder).names
        if names is None:
            raise DiskError(errno.ENOTDIR)
        return names

    @property
    def used_bytes(self) -> int:
        return sum(len(file.data) for file in self.files.values())

    @property
    def free_bytes(self) -> int:
        return max(0, self.capacity_bytes - self.used_bytes)

    @property
    def unsynced_bytes(self) -> int:
        """The number of written bytes that a power loss could discard."""
        return sum(end - begin for file in self.files.values() for begin, end in file.unsynced)

    def read(self, number: int, offset: int, size: int) -> bytes:
        return bytes(self.file(number).data[offset : offset + size])

    # -- writes -------------------------------------------------------------------------

    def make(self, folder: int, name: bytes, mode: int, now_ns: int, *, is_folder: bool = False) -> File:
        if name in self._names(folder):
            raise DiskError(errno.EEXIST)
        if self.free_bytes == 0:
            raise DiskError(errno.ENOSPC)
        made = self._new_inode(mode, {} if is_folder else None)
        made.changed_ns = now_ns
        self.files[made.number] = made
        self._change(now_ns, Change(folder, name, made.number))
        return made

    def remove(self, folder: int, name: bytes, now_ns: int) -> None:
        gone = self.find(folder, name)
        if gone.names:
            raise DiskError(errno.ENOTEMPTY)
        self._change(now_ns, Change(folder, name, None))
        self.sweep()

    def move(self, folder: int, name: bytes, to: int, new_name: bytes, now_ns: int) -> None:
        moved = self.find(folder, name)
        self._change(now_ns, Change(to, new_name, moved.number), Change(folder, name, None))
        self.sweep()

    def write(self, number: int, offset: int, data: bytes, now_ns: int) -> None:
        file, end = self.file(number), offset + len(data)
        if end - len(file.data) > self.free_bytes:
            raise DiskError(errno.ENOSPC)
        _resize(file.data, max(end, len(file.data)))
        file.data[offset:end] = data
        file.unsynced.append((offset, end))
        file.changed_ns = now_ns

    def resize(self, number: int, size: int, now_ns: int) -> None:
        file, before = self.file(number), len(self.file(number).data)
        if size - before > self.free_bytes:
            raise DiskError(errno.ENOSPC)
        _resize(file.data, size)
        file.changed_ns = now_ns
        if size > before:
            file.unsynced.append((before, size))
        elif size < before:
            file.truncated_to = min(size, before if file.truncated_to is None else file.truncated_to)
            file.unsynced = [(begin, min(end, size)) for begin, end in file.unsynced if begin < size]

    def _change(self, now_ns: int, *changes: Change) -> None:
        self.pending.append(changes)
        for change in changes:
            _set(self._names(change.folder), change)
            self.files[change.folder].changed_ns = now_ns

    def _new_inode(self, mode: int, names: dict[bytes, int] | None) -> File:
        self._last += 1
        return File(self._last, mode, names)

    # -- fsync --------------------------------------------------------------------------

    def sync(self, number: int) -> None:
        """Make a file's contents durable, or, for a directory, the pending changes of its entries."""
        file = self.file(number)
        if file.names is not None:
            self._sync_names(number)
            return
        if file.truncated_to is not None:
            del file.durable_data[file.truncated_to :]
        _resize(file.durable_data, len(file.data))
        for begin, end in file.unsynced:
            file.durable_data[begin:end] = file.data[begin:end]
        self._clean(file)

    def fail_sync(self, number: int) -> None:
        """Simulate a failed fsync: the dirty data is marked clean without ever becoming durable."""
        self._clean(self.file(number))

    def _clean(self, file: File) -> None:
        file.unsynced = []
        file.truncated_to = None

    def _sync_names(self, folder: int) -> None:
        remaining = []
        for changes in self.pending:
            if any(change.folder == folder for change in changes):
                self._persist(changes)
            else:
                remaining.append(changes)
        self.pending = remaining
        self.sweep()

    def _persist(self, changes: tuple[Change, ...]) -> None:
        for change in changes:
            if change.folder in self.files:
                _set(self.files[change.folder].durable_names, change)

    def sweep(self) -> None:
        """Free the inodes that are not open and have no visible, durable or pending directory entry."""
        named = {ROOT}
        for file in self.files.values():
            named.update((file.names or {}).values(), file.durable_names.values())
        named.update(change.number for changes in self.pending for change in changes if change.number)
        for number in [number for number, file in self.files.items() if number not in named]:
            if not self.files[number].opened:
                del self.files[number]

    # -- power loss ---------------------------------------------------------------------------

    def lose_power(self, keep: str, rng: random.Random) -> dict[str, int]:
        """Revert to the durable state, plus the unsynced data that ``keep`` (one of ``KEEPS``) selects.
        Inodes get new numbers, so old handles become stale. Return the number of unsynced bytes and of
        lost directory changes."""
        assert keep in KEEPS
        names = 0 if keep == "nothing" else rng.randint(0, len(self.pending))
        for changes in self.pending[:names]:
            self._persist(changes)
        lost = {"unsynced_bytes": self.unsynced_bytes, "names": len(self.pending) - names}
        old, self.files, self.pending = self.files, {}, []
        root = File(ROOT, old[ROOT].mode, {}, changed_ns=old[ROOT].changed_ns)
        self.files[ROOT] = root
        self._recover_tree(old, old[ROOT], root, keep, rng)
        return lost

    def _recover_tree(
        self, old: dict[int, File], before: File, now: File, keep: str, rng: random.Random
    ) -> None:
        for name, number in before.durable_names.items():
            old_file = old[number]
            new_file = self._new_inode(old_file.mode, None if old_file.names is None else {})
            new_file.changed_ns = old_file.changed_ns
            self.files[new_file.number] = new_file
            assert now.names is not None
            now.names[name] = now.durable_names[name] = new_file.number
            if old_file.names is not None:
                self._recover_tree(old, old_file, new_file, keep, rng)
            else:
                new_file.data = _surviving_data(old_file, keep, rng)
                new_file.durable_data = bytearray(new_file.data)


def _surviving_data(file: File, keep: str, rng: random.Random) -> bytearray:
    """Return a file's contents after a power loss."""
    contents = bytearray(file.durable_data)
    if keep == "nothing" or not file.unsynced:
        return contents
    if keep == "torn":
        *whole, (begin, end) = file.unsynced
        sectors = range(_sector_start(begin) + SECTOR, end, SECTOR)
        pieces = [*whole, (begin, rng.choice([begin, *sectors]))]
    else:
        pieces = [piece for write in file.unsynced for piece in _sectors(*write) if rng.random() < 0.5]
    for begin, end in pieces:
        if end > begin:
            _resize(contents, max(len(contents), end))
            contents[begin:end] = file.data[begin:end]
    return contents


def _sectors(begin: int, end: int) -> Iterator[tuple[int, int]]:
    """Split a byte range at sector boundaries."""
    while begin < end:
        border = min(end, _sector_start(begin) + SECTOR)
        yield begin, border
        begin = border


def _sector_start(offset: int) -> int:
    return offset - offset % SECTOR


def _resize(data: bytearray, size: int) -> None:
    if size < len(data):
        del data[size:]
    else:
        data.extend(bytes(size - len(data)))


def _set(names: dict[bytes, int], change: Change) -> None:
    if change.number is None:
        names.pop(change.name, None)
    else:
        names[change.name] = change.number
