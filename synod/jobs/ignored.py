"""Decides which files are not sent: hidden ones, and what Git or ``.synodignore`` ignores. Blocks."""

import os
import re
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import cached_property
from typing import Any, NamedTuple

lazy from pathspec import GitIgnoreSpec

from agent.host.trees import is_local
from synod.files.json_text import InputInvalid
from synod.files.read import FILE_BYTES_MAX, text_of

GIT_IGNORE, OWN_IGNORE = ".gitignore", ".synodignore"
"""In a directory the second has the last word."""
GIT_S_MAX = 30
_OWN = (("cluster.json", "cluster.lock"), ("agent.json", "tasks"), ("machine.json", "identity"))
_KEYS = ("identity.pem", "sealing.keys")
"""What Synod's own directories have, and the files of its keys wherever they are."""
_NEVER_MISSED = (".git", GIT_IGNORE, OWN_IGNORE, ".gitattributes", ".github", ".DS_Store")
_CLASSES = {
    "digit": "0-9",
    "lower": "a-z",
    "upper": "A-Z",
    "alpha": "A-Za-z",
    "alnum": "A-Za-z0-9",
    "xdigit": "0-9A-Fa-f",
    "blank": " \t",
    "space": " \t-\r",
}
"""POSIX's, which Git knows and the library does not."""


class Verdict(Enum):
    SEND = auto()
    SEND_TRACKED = auto()
    """A directory that Git ignores, but for some files that it tracks."""
    MENTION = auto()
    """It stays behind, and the job may miss it."""
    OMIT = auto()


class _Rules(NamedTuple):
    """The patterns of one ignore file."""

    directory: str
    """With a slash at its end."""
    patterns: Sequence[tuple[re.Pattern[str], bool]]
    """Each with whether it leaves out, the last of the file first."""
    is_own: bool

    def leaves_out(self, path: str) -> bool | None:
        path = path.removeprefix(self.directory)
        return next((is_left for pattern, is_left in self.patterns if pattern.search(path)), None)

    def sparing(self, directory: str) -> _Rules:
        """Return them without the patterns that fit any name in a directory."""
        any_name = f"{directory}\x01"
        return self._replace(
            patterns=[
                rule for rule in self.patterns if not self._replace(patterns=[rule]).leaves_out(any_name)
            ]
        )


class _Repository:
    """A Git work tree. ``walked``: the directory in it whose files matter. Both end with a slash."""

    def __init__(self, top: str, walked: str) -> None:
        self._top, self._walked = top, walked

    def excludes(self) -> Iterator[_Rules]:
        """Yield the user's rules for all repositories, then those of this clone."""
        config = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")  # noqa: PTH111
        of_user = self._git(self._top, "config", "--path", "core.excludesFile") or f"{config}/git/ignore"
        of_clone = ".git/info/exclude"
        if not os.path.isdir(f"{self._top}.git"):  # noqa: PTH112  (a submodule, or a second work tree)
            of_clone = self._git(self._top, "rev-parse", "--git-path", "info/exclude") or of_clone
        for path in (of_user, of_clone):
            yield from _read(os.path.join(self._top, path.removesuffix("\n")), self._top)  # noqa: PTH118

    def tracks(self, path: str) -> bool:
        """Say whether Git tracks a file, or any below a directory."""
        return path.removeprefix(self._walked) in self._tracked

    @cached_property
    def _tracked(self) -> set[str]:
        paths: set[str] = set()
        for path in self._git(self._walked, "ls-files", "-z").split("\0"):
            while path and path not in paths:
                paths.add(path)
                path = path.rpartition("/")[0]
        return paths

    @staticmethod
    def _git(directory: str, *words: str) -> str:
        """Return Git's output; "" if it fails or is not installed."""
        # A file system monitor is a program that the clone names.
        command = ["git", "-C", directory, "-c", "core.fsmonitor=", *words]
        with suppress(OSError, subprocess.SubprocessError):
            return os.fsdecode(
                subprocess.check_output(
                    command, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=GIT_S_MAX
                )
            )
        return ""


class Ignored(NamedTuple):
    """The rules that hold in one directory. Methods raise ``InputInvalid``. Directories end with a slash."""

    rules: Sequence[_Rules] = ()
    """The nearest is last."""
    repository: _Repository | None = None
    only_tracked: bool = False

    @classmethod
    def above(cls, top: str) -> Ignored:
        """Return the rules of the directories above, up to the top of a Git repository, if it is in one."""
        parents, directory = [], top
        while not os.path.lexists(f"{directory}.git"):
            if directory == "/":
                return cls()
            parents.append(directory := directory[: directory.rindex("/", 0, -1) + 1])
        if not parents:
            return cls()
        repository = _Repository(directory, top)
        rules = [
            *repository.excludes(),
            *(each for parent in reversed(parents) for each in _rules_in(parent)),
        ]
        # Such patterns as `*` would leave out all of it. But it is where the job is.
        return cls([each.sparing(top) for each in rules], repository)

    def entering(self, directory: str) -> Ignored:
        if not os.path.lexists(f"{directory}.git"):
            return self._replace(rules=[*self.rules, *_rules_in(directory)])
        repository = _Repository(directory, directory)
        own = (each for each in self.rules if each.is_own)
        return Ignored([*repository.excludes(), *own, *_rules_in(directory)], repository)

    def verdict(self, entry: os.DirEntry[str], *, is_directory: bool) -> Verdict:
        """The nearest rule that fits decides. Only ``.synodignore`` can ask for a hidden file."""
        by_git: bool | None = None
        is_tracked = False
        for each in reversed(self.rules):
            is_left = each.leaves_out(entry.path + "/" * is_directory)
            if is_left is not None and each.is_own:
                return Verdict.OMIT if is_left else Verdict.SEND
            if is_left is not None and by_git is None:
                by_git = is_left
                # Git does not ignore what it tracks, so a .synodignore further up still has its say.
                if not (is_tracked := is_left and self._tracks(entry)):
                    break
        if entry.name in _NEVER_MISSED or (is_directory and _stays_here(entry.path)):
            return Verdict.OMIT
        is_ignored = by_git or self.only_tracked
        if entry.name.startswith(".") or entry.name in _KEYS:
            return Verdict.MENTION
        if is_ignored and not (is_tracked or self._tracks(entry)):
            return Verdict.MENTION
        return Verdict.SEND_TRACKED if is_ignored and is_directory else Verdict.SEND

    def _tracks(self, entry: os.DirEntry[str]) -> bool:
        return self.repository is not None and self.repository.tracks(entry.path)


def _stays_here(directory: str) -> bool:
    """Say whether a directory is of use only on this machine, as are Synod's own."""

    def has(name: str) -> bool:
        return os.path.lexists(f"{directory}/{name}")

    return is_local(directory) or any(all(map(has, names)) for names in _OWN)


def _rules_in(directory: str) -> Iterator[_Rules]:
    yield from _read(directory + GIT_IGNORE, directory)
    yield from _read(directory + OWN_IGNORE, directory, is_own=True)


def _read(path: str, directory: str, *, is_own: bool = False) -> Iterator[_Rules]:
    """Git passes over a line that is no pattern. In Synod's own file it is an error."""
    if not os.path.isfile(path):  # noqa: PTH113
        return

    try:
        with open(path, "rb") as file:  # noqa: PTH123
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise InputInvalid(f"{path}: {error.strerror}") from None
    text = text_of(data, path, "strict" if is_own else "surrogateescape")  # to Git, patterns are bytes
    patterns: list[Any] = []
    for number, line in enumerate(text.encode(errors="surrogateescape").splitlines(), 1):
        try:
            # To the library `a/**` is the directory too; to Git, only what is in it.
            pattern = re.sub(r"(^!?|/)\*\*(/?) *$", r"\1**/*\2", os.fsdecode(line))
            pattern = re.sub(r"\[:([a-z]+):]", lambda name: _CLASSES.get(name[1], name[0]), pattern)
            patterns += GitIgnoreSpec.from_lines([pattern]).patterns
        except (ValueError, re.error) as error:
            if is_own:
                raise InputInvalid(f"{path}:{number}: {error}") from None
    # As in Git, a pattern that fits only a directory above says nothing: the walk has entered that.
    known = [
        (re.compile(rf"{each.regex.pattern}\Z"), each.include) for each in reversed(patterns) if each.regex
    ]
    yield _Rules(directory, known, is_own)
