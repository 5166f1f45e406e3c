"""Chooses the files that go with a job, and reads them. Blocks."""

import glob
import hashlib
import os
import stat
from collections.abc import Callable, Sequence
from typing import IO

from agent.store.manifest import ENTRIES_MAX, Entry, Manifest, StoreError, Type, shown
from synod.jobs.ignored import Ignored, Verdict

DEFAULT_BYTES_MAX, DEFAULT_ENTRIES_MAX = 100 << 20, 10_000


class TooMany(StoreError):
    """The files are over a limit."""


class Choice:
    """The files of a directory. Methods raise ``StoreError`` and ``InputInvalid``.

    ``warn`` hears of what stays behind though no rule says so.
    """

    def __init__(
        self,
        directory: str,
        warn: Callable[[str], object],
        bytes_max: int = 1 << 62,
        entries_max: int = ENTRIES_MAX,
    ) -> None:
        self._top, self._warn = directory.rstrip("/") + "/", warn
        self._found: dict[str, os.stat_result] = {}
        """By path below the directory. Each comes after its parent."""
        self._bytes, self._bytes_max, self._entries_max = 0, bytes_max, entries_max
        self._is_exact = False
        self.left_out: list[str] = []
        """Hidden or ignored paths that the job may miss."""

    @property
    def paths(self) -> Sequence[str]:
        return [*self._found]

    def add_default(self) -> None:
        """Add all that is neither hidden nor ignored."""
        self._bytes_max, self._entries_max = DEFAULT_BYTES_MAX, DEFAULT_ENTRIES_MAX
        self._add_below("", Ignored.above(self._top))

    def add_named(self, pattern: str) -> None:
        """Add what a pattern matches, and all of a directory."""
        self._is_exact = True
        exact = [pattern] if os.path.lexists(self._top + pattern) else []
        matches = exact or glob.iglob(pattern, root_dir=self._top, recursive=True)  # noqa: PTH207
        is_matched = False
        for path in map(os.path.normpath, matches):
            is_matched = True
            self._add_path(path)
        if not is_matched:
            raise StoreError(f"nothing in {self._top[:-1] or '/'} matches {shown(os.fsencode(pattern))}")

    def _add_path(self, path: str) -> None:
        parts = path.split("/") if path != "." else []
        for depth in range(1, len(parts) + 1):
            facts = self._add("/".join(parts[:depth]))
            if facts is not None and stat.S_ISLNK(facts.st_mode):
                real = os.path.realpath(self._top + path)
                if not f"{real}/".startswith(self._top) or os.path.islink(real):  # noqa: PTH114
                    raise StoreError(f"{shown(os.fsencode(path))} is a link out of the directory, or a loop")
                return self._add_path(os.path.relpath(real, self._top))
            if facts is None or not stat.S_ISDIR(facts.st_mode):
                return None
        return self._add_below(path + "/" if parts else "", None)

    def _add_below(self, start: str, ignored: Ignored | None) -> None:
        due = [(start, ignored)]
        while due:
            parent, ignored = due.pop()
            ignored = ignored and ignored.entering(self._top + parent)
            try:
                with os.scandir(self._top + parent) as listing:
                    for entry in listing:
                        path, is_directory = parent + entry.name, entry.is_dir(follow_symlinks=False)
                        verdict = (
                            ignored.verdict(entry, is_directory=is_directory) if ignored else Verdict.SEND
                        )
                        if verdict is Verdict.MENTION:
                            self.left_out.append(path + "/" * is_directory)
                        elif verdict is not Verdict.OMIT and self._add(path) and is_directory:
                            only_tracked = verdict is Verdict.SEND_TRACKED
                            due.append((f"{path}/", ignored and ignored._replace(only_tracked=only_tracked)))
            except OSError as error:
                self._cannot_read(parent or ".", error)

    def _add(self, path: str) -> os.stat_result | None:
        if path not in self._found:
            try:
                facts = os.lstat(self._top + path)
            except OSError as error:
                self._cannot_read(path, error)
                return None
            if not (
                stat.S_ISDIR(facts.st_mode) or stat.S_ISREG(facts.st_mode) or stat.S_ISLNK(facts.st_mode)
            ):
                return None
            self._found[path] = facts
            self._bytes += facts.st_size if stat.S_ISREG(facts.st_mode) else 0
            if len(self._found) > self._entries_max:
                raise TooMany(f"there are more than {self._entries_max:,}")
            if self._bytes > self._bytes_max:
                raise TooMany(f"they have more than {self._bytes_max >> 20} MiB")
        return self._found[path]

    def _cannot_read(self, path: str, error: OSError) -> None:
        why = f"{shown(os.fsencode(path))} cannot be read: {error.strerror}"
        if self._is_exact:
            raise StoreError(why)
        if not isinstance(error, FileNotFoundError):
            self._warn(f"{why}; it stays behind")

    def manifest(self) -> Manifest:
        """Read all files. The order does not depend on the file system, so neither does the digest."""
        paths = sorted(self._found, key=lambda path: os.fsencode(path).split(b"/"))
        return Manifest.of([entry for path in paths if (entry := self._entry(path))])

    def modes(self, manifest: Manifest) -> list[int]:
        return [self._found[os.fsdecode(entry.path)].st_mode & 0o777 for entry in manifest.entries]

    def _entry(self, path: str) -> Entry | None:
        facts, name = self._found[path], os.fsencode(path)
        if stat.S_ISDIR(facts.st_mode):
            return Entry(name, Type.DIRECTORY)
        try:
            if stat.S_ISLNK(facts.st_mode):
                return self._link(path)
            with self.open(name) as file:
                content, size = hashlib.sha256(), 0
                while piece := file.read(min(1 << 20, facts.st_size - size)):  # it may still be growing
                    content.update(piece)
                    size += len(piece)
        except OSError as error:
            self._cannot_read(path, error)
            return None
        kind = Type.EXECUTABLE if facts.st_mode & stat.S_IXUSR else Type.FILE
        return Entry(name, kind, content.digest(), size, max(int(facts.st_mtime), 0))

    def _link(self, path: str) -> Entry | None:
        target = os.path.realpath(self._top + path)
        if not f"{target}/".startswith(self._top):
            self._warn(f"{shown(os.fsencode(path))} is a link out of the directory; it stays behind")
            return None
        relative = os.path.relpath(target, os.path.dirname(self._top + path))  # noqa: PTH120
        return Entry(os.fsencode(path), Type.LINK, os.fsencode(relative))

    def open(self, path: bytes) -> IO[bytes]:
        handle = os.open(os.fsencode(self._top) + path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        return os.fdopen(handle, "rb")
