"""A redo log: makes many small files durable with one sync.

Writing a file durably takes two syncs, and a task has five files. So they are written without any, and their
contents are appended to a log, which is synced once for all who wait. After a power loss ``recover`` writes
the files again. A checkpoint, off the path of any task, syncs the files themselves and deletes the log.

Each process has a directory of its own, ``redo/<owner>/``, which it keeps locked. Its segments are numbered.
A line is a CRC-32 and a JSON object: contents by path below the agent's directory, null for a deleted file.
"""

import fcntl
import json
import os
import threading
import zlib
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack, suppress

from agent.supervision.state import call_libc, put_text, read_bytes, sync_by, write_all

REDO = "redo"
CHECKPOINT_S = 30.0
AHEAD_BYTES_MIN, AHEAD_BYTES_MAX = 32 * 1024, 256 * 1024
"""A segment grows by zeros ahead of its lines: the sync of a file that has grown commits the file system's
journal, with everybody's changes."""
SYNCED_SINGLY_MAX = 64
"""More files than this are synced with their whole file system."""


class RedoLog:
    """The log of one process. Threads may share it. Every method may raise ``OSError``."""

    def __init__(self, root: str, owner: str) -> None:
        """``root``: the agent's directory."""
        self._root = root
        self._folder = f"{root}/{REDO}/{owner}"
        self._lock = -1
        """Its directory, from the first commit on: an agent must be able to start on a full disk."""
        self._appending = threading.Lock()
        self._syncing = threading.Lock()
        self._checkpointing = threading.Lock()
        self._file = -1
        self._end = self._size = 0
        """Of the open segment: where its lines end, and the zeros after them."""
        self._number = 0
        self._waiting: list[bytes] = []
        self._paths: dict[str, int] = {}
        """The newest segment that has a path, or will have it."""

    def __contains__(self, path: str) -> bool:
        """Say whether a recovery might write this file."""
        return path in self._paths

    def commit(self, files: Mapping[str, str | None]) -> None:
        """Log the contents of files durably. Callers that arrive during a sync share the next one."""
        start = len(self._root) + 1
        text = json.dumps({path[start:]: content for path, content in files.items()}).encode()
        with self._appending:
            group = self._waiting
            group.append(b"\n%08x %s" % (zlib.crc32(text), text))  # a line that was cut short ends here
        with self._syncing:
            if group:  # else another thread has made it durable
                with self._appending:
                    if group is self._waiting:
                        self._waiting = []
                self._append(b"".join(group))
                group.clear()
            self._paths.update(dict.fromkeys(files, self._number))

    def _append(self, data: bytes) -> None:
        if self._lock < 0:
            self._lock = _own(self._root, self._folder)
        if self._file < 0:
            self._number += 1
            self._file = os.open(f"{self._folder}/{self._number}", os.O_WRONLY | os.O_CREAT, 0o600)
            self._end = self._size = 0
        try:
            write_all(self._file, data)
            if (end := self._end + len(data)) > self._size:
                self._size = end
                with suppress(OSError):  # the disk is nearly full
                    self._size += os.pwrite(
                        self._file, bytes(min(max(4 * end, AHEAD_BYTES_MIN), AHEAD_BYTES_MAX)), end
                    )
            os.fdatasync(self._file)
            if not self._end:
                os.fsync(self._lock)
            self._end = end
        except OSError:
            if not self._end:  # a full disk must not get a segment for each attempt
                os.unlink(f"{self._folder}/{self._number}")
            self._end_segment()  # after a failed sync, the next one proves nothing
            raise

    def _end_segment(self) -> None:
        if self._file >= 0:
            file, self._file = self._file, -1
            os.close(file)

    def seal(self) -> int:
        """Begin a checkpoint; return what ``retire`` takes once all that was logged is in its files."""
        with self._syncing:
            self._end_segment()
            return self._number

    def retire(self, sealed: int) -> None:
        """Sync the files of the segments up to ``sealed``, and delete those."""
        with self._checkpointing:
            numbers = [number for number in _segments(self._folder) if number <= sealed] if sealed else []
            if not numbers:
                return
            with self._syncing:
                paths = list(self._paths)
            _flush(self._root, paths)
            _delete(self._folder, numbers, self._lock)
            with self._syncing:
                self._paths = {path: number for path, number in self._paths.items() if number > sealed}

    def close(self) -> None:
        """Checkpoint, if the disk allows; what is left is for ``recover``."""
        with suppress(OSError):
            self.retire(self.seal())
            os.rmdir(self._folder)
        self.abandon()

    def abandon(self) -> None:
        """Close the log, and leave it for ``recover``."""
        self._end_segment()
        if self._lock >= 0:
            os.close(self._lock)


def owners(root: str) -> list[str]:
    """Return the names of those who have a log, alive or not."""
    try:
        return sorted(os.listdir(f"{root}/{REDO}"))
    except FileNotFoundError:
        return []


def recover(root: str, owner: str, is_wanted: Callable[[str], bool]) -> None:
    """Write the wanted files of a log whose owner has died, durably, and delete the log."""
    folder = f"{root}/{REDO}/{owner}"
    try:
        lock = os.open(folder, os.O_RDONLY)
    except FileNotFoundError:
        return
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        numbers = _segments(folder)
    except BlockingIOError, FileNotFoundError:
        pass  # it lives, or has just left
    else:
        files: dict[str, str | None] = {}
        for number in numbers:
            lines = read_bytes(f"{folder}/{number}").rstrip(b"\0")
            os.truncate(f"{folder}/{number}", len(lines))  # on a full disk, this makes room for the files
            for line in lines.split(b"\n"):
                checksum, _, text = line.rstrip(b"\0").partition(b" ")
                if checksum == b"%08x" % zlib.crc32(text) and text:  # else its commit never returned
                    files.update(json.loads(text))
        wanted = {f"{root}/{path}": content for path, content in files.items() if is_wanted(path)}
        for path, content in wanted.items():
            _restore(path, content)
        _flush(root, wanted)
        _delete(folder, numbers, lock)
        os.rmdir(folder)
    finally:
        os.close(lock)


def _restore(path: str, content: str | None) -> None:
    if content is None:
        with suppress(FileNotFoundError):
            os.unlink(path)
        return
    with suppress(FileNotFoundError):
        if read_bytes(path) == content.encode():
            return
    os.makedirs(os.path.dirname(path), exist_ok=True)
    put_text(path, content)


def _own(root: str, folder: str) -> int:
    """Create a log's directory; return it open and locked."""
    while True:
        for each in (os.path.dirname(folder), folder):
            with suppress(FileExistsError):
                os.mkdir(each, 0o700)
        try:
            lock = os.open(folder, os.O_RDONLY)
        except FileNotFoundError:
            continue
        with ExitStack() as stack:
            stack.callback(os.close, lock)
            fcntl.flock(lock, fcntl.LOCK_EX)
            if os.path.isdir(folder):  # else a recovery took it for a dead owner's
                _flush(root, [folder])
                stack.pop_all()
                return lock


def _segments(folder: str) -> list[int]:
    return sorted(int(name) for name in os.listdir(folder) if name.isdecimal())


def _delete(folder: str, numbers: list[int], opened: int) -> None:
    for number in numbers:
        os.unlink(f"{folder}/{number}")
        os.fsync(opened)  # an older segment must not outlast a newer one


def _flush(root: str, paths: Collection[str]) -> None:
    """Make files durable as they are now, and the directories that lead to them."""
    if len(paths) > SYNCED_SINGLY_MAX:
        sync_by(lambda file: call_libc("syncfs", file), root)
        return
    names = set()
    for path in paths:
        while len(path) >= len(root):
            names.add(path)
            path = os.path.dirname(path)
    for name in sorted(names, reverse=True):
        with suppress(FileNotFoundError):
            sync_by(os.fsync, name)
