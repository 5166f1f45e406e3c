"""Chooses the files that go with a job, and reads them. Blocks."""

from __future__ import annotations

import glob
import hashlib
import os
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from typing import IO, Any, NamedTuple

from agent.store.manifest import ENTRIES_MAX, Entry, Manifest, StoreError, Type, shown
from api.files.json_text import InputInvalid
from api.files.read import FILE_BYTES_MAX, text_of

DEFAULT_BYTES_MAX, DEFAULT_ENTRIES_MAX = 100 << 20, 10_000
IGNORE_FILES = (".gitignore", ".synodignore")
"""In a directory the second has the last word."""
_MARKS = ("pyvenv.cfg", "conda-meta", "CACHEDIR.TAG")
"""Of directories that are of use only on their machine."""
_OWN = (("cluster.json", "cluster.lock"), ("agent.json", "tasks"), ("machine.json", "identity"))
_KEYS = ("identity.pem", "sealing.keys")
"""What Synod's own directories have, and the files of its keys wherever they are."""


class TooMany(StoreError):
    """The files are over a limit."""


class _Rules(NamedTuple):
    """Those of one ignore file."""

    directory: str
    """With a slash at its end."""
    patterns: Sequence[tuple[re.Pattern[str], bool]]
    """Each with whether it leaves out, the last of the file first."""
    is_own: bool

    def leaves_out(self, path: str) -> bool | None:
        """As in Git, a pattern that fits only a directory above says nothing: the walk has entered that."""
        path = path.removeprefix(self.directory)
        for pattern, is_left in self.patterns:
            if (fit := pattern.search(path)) and not (fit.lastgroup and fit.end(fit.lastgroup) < len(path)):
                return is_left
        return None

    def sparing(self, directory: str) -> _Rules:
        """Return them without the patterns that fit any name in a directory."""
        alone = ((it, self._replace(patterns=[it])) for it in self.patterns)
        return self._replace(patterns=[it for it, one in alone if not one.leaves_out(f"{directory}\x01")])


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

    @property
    def paths(self) -> Sequence[str]:
        return [*self._found]

    def add_default(self) -> None:
        """Add all that is neither hidden nor ignored."""
        self._bytes_max, self._entries_max = DEFAULT_BYTES_MAX, DEFAULT_ENTRIES_MAX
        self._add_below("", _inherited(self._top))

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

    def _add_below(self, start: str, rules: Sequence[_Rules] | None) -> None:
        due = [(start, rules)]
        while due:
            parent, rules = due.pop()
            if rules is not None:
                rules = [*rules, *_rules_in(self._top + parent)]
            try:
                with os.scandir(self._top + parent) as listing:
                    for entry in listing:
                        is_directory = entry.is_dir(follow_symlinks=False)
                        is_wanted = rules is None or not _is_left(entry, is_directory, rules)
                        if is_wanted and self._add(parent + entry.name) and is_directory:
                            due.append((f"{parent}{entry.name}/", rules))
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


def _is_left(entry: os.DirEntry[str], is_directory: bool, rules: Sequence[_Rules]) -> bool:
    """The nearest rule that fits decides. Only ``.synodignore`` can ask for a hidden file."""
    for each in reversed(rules):
        fit = each.leaves_out(entry.path + "/" * is_directory)
        if fit or (fit is False and each.is_own):
            return fit
        if fit is False:
            break
    if entry.name.startswith(".") or entry.name in _KEYS:
        return True

    def has(name: str) -> bool:
        return os.path.lexists(f"{entry.path}/{name}")

    return is_directory and (
        entry.name == "__pycache__" or any(map(has, _MARKS)) or any(all(map(has, names)) for names in _OWN)
    )


def _inherited(top: str) -> list[_Rules]:
    """Return the rules of the directories above, up to the top of a Git repository; none outside of one."""
    above, directory = [], top
    while not os.path.lexists(f"{directory}.git"):
        if directory == "/":
            return []
        above.append(directory := directory[: directory.rindex("/", 0, -1) + 1])
    rules = [each for parent in reversed(above) for each in _rules_in(parent)]
    # Such patterns as `*` would leave out all of it. But it is where the job is.
    return [each.sparing(top) for each in rules]


def _rules_in(directory: str) -> Iterator[_Rules]:
    for name in IGNORE_FILES:
        if os.path.isfile(path := directory + name):  # noqa: PTH113
            from pathspec import GitIgnoreSpec

            try:
                with open(path, "rb") as file:  # noqa: PTH123
                    text = text_of(file.read(FILE_BYTES_MAX + 1), path)
                lines = os.fsdecode(text.encode()).splitlines()  # as names are read, whatever the locale
                patterns: Any = GitIgnoreSpec.from_lines(lines).patterns
                known = [
                    (each.regex, each.include) for each in reversed(patterns) if each.include is not None
                ]
                yield _Rules(directory, known, name == IGNORE_FILES[-1])
            except OSError as error:
                raise InputInvalid(f"{path}: {error.strerror}") from None
            except InputInvalid:
                raise
            except ValueError as error:
                raise InputInvalid(f"{path}: {error}") from None
