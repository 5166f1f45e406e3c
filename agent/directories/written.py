"""Finds the results that a task wrote to its private working directory.

A script that writes its results beside itself expects them to stay. If it runs in a copy of the job's files,
in an empty directory or in a container, what is new there becomes its output. If that cannot be, it fails.
"""

import hashlib
import os
import stat
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from agent.decide.container_files import ENVIRONMENT_MARKS, given_files
from agent.decide.model import LocalTask
from agent.directories.archives import Tree, link_within
from agent.host.job_directories import FILES, IN_CONTAINER, OUTPUT
from agent.host.trees import entries, is_local
from agent.process.checkpoints import aliases_of
from agent.store.manifest import ENTRIES_MAX, Entry, Manifest, Type, on_disk, shown
from journal.util.files import exists

NAMES_SHOWN = 3
LEFT_OUT_SHOWN = 8
SENT = "files.list"
"""In a task's home: the manifest of its copy, last touched when that was complete."""
OF_CONTAINER = "container"
"""In a task's home: what its container wrote."""


class Written(NamedTuple):
    trees: list[Tree]
    left_out: list[str]
    has_caches: bool
    """Whether the trees have a part of a tagged directory."""


def written_in(local: LocalTask, home: Path) -> list[Path]:
    """Return the directories that may have a stopped task's results. It is quick."""
    if (task := local.task.job) is None:
        return []
    directories = [home / name for name in (FILES, OF_CONTAINER) if os.access(f"{home}/{name}", os.F_OK)]
    with suppress(OSError), os.scandir(work := home.parent / local.main.name / "work") as listing:
        directories += [work] * any(file.name != task.script for file in listing)
    return directories


def find_written(local: LocalTask, home: Path, tick: Callable[[], None], spare_bytes: int = 0) -> Written:
    """Return what a task wrote, but for files that it has also put in its output.

    ``spare_bytes``: for what is in tagged directories. Blocks; raises ``OSError`` and ``StoreError``.
    """
    trees = [
        Tree(top, aliases_of(local, FILES) if top.name == FILES else ()) for top in written_in(local, home)
    ]
    searches = [_Search(tree, local, tick, spare_bytes) for tree in trees]
    new = [search.new_paths() for search in searches]
    written = [f"{tree.directory}/{path}" for tree, paths in zip(trees, new, strict=True) for path in paths]
    copied = _copied(written, f"{home}/{OUTPUT}", tick) if written else set()
    trees = [
        tree._replace(only=_with_parents(it for it in paths if f"{tree.directory}/{it}" not in copied))
        for tree, paths in zip(trees, new, strict=True)
    ]
    left_out = [path for search in searches for path in search.left_out]
    return Written([tree for tree in trees if tree.only], left_out, any(it.has_caches for it in searches))


class _Search:
    """Of one directory. All of a copy without a manifest is new: a sandbox's, or data of 1.1.0."""

    def __init__(self, tree: Tree, local: LocalTask, tick: Callable[[], None], spare_bytes: int) -> None:
        assert local.task.job is not None
        self._tree, self._tick, self._spare_bytes = tree, tick, spare_bytes
        self._given = {local.task.job.script or ""}
        self._hidden: tuple[str, ...] = (".",)
        """How the paths begin that may be hidden in the task's ``HOME``: caches and credentials."""
        self._sent, self._sent_at = dict[str, Entry](), 0
        self.left_out, self.has_caches = list[str](), False
        if tree.directory.name != FILES:
            return
        copy = f"{IN_CONTAINER}/{FILES}/"
        self._given |= {it.removeprefix(copy) for it in given_files(local.containers, local.main)}
        homes = (it.value.rstrip("/") for it in local.main.environment if it.name == "HOME")
        self._hidden = tuple(f"{it}/.".removeprefix(copy) for it in homes)
        if exists(sent := tree.directory.with_name(SENT)):
            self._sent = {os.fsdecode(it.path): it for it in Manifest.unpack(sent.read_bytes()).entries}
            self._sent_at = sent.stat().st_mtime_ns

    def new_paths(self) -> list[str]:
        """Return what is worth saving. It ends early only with too much to save, even without copies."""
        caches: list[str] = []
        written = [path for path, _ in islice(self._walk([""], caches), 2 * ENTRIES_MAX + 1)]
        if not caches:
            return written
        size, cached = 0, list[str]()
        for path, facts in self._walk([f"{cache}/" for cache in caches], None):
            if (size := size + on_disk(facts.st_size)) > self._spare_bytes or 2 * len(cached) >= ENTRIES_MAX:
                self.left_out[:0] = [f"a part of {cache}" if cached else cache for cache in caches]
                break
            cached.append(path)
        self.has_caches = bool(cached)
        return written + cached

    def _walk(self, tops: list[str], caches: list[str] | None) -> Iterator[tuple[str, os.stat_result]]:
        """Yield what is new, level by level. ``caches``: takes the tagged directories, instead."""
        top, due = self._tree.directory, deque(tops)
        while due:
            with os.scandir(top / (parent := due.popleft())) as listing:
                for file in listing:
                    self._tick()
                    if (path := parent + file.name) in self._given:
                        continue
                    if self._is_left_out(path, file):
                        self.left_out.append(path)
                        continue
                    if file.is_dir(follow_symlinks=False):
                        if caches is not None and is_local(file.path):
                            caches.append(path)
                            continue
                        due.append(f"{path}/")
                    if _is_new(file, self._sent.get(path), self._sent_at):
                        yield path, file.stat(follow_symlinks=False)

    def _is_left_out(self, path: str, file: os.DirEntry[str]) -> bool:
        if path.startswith(self._hidden):
            return True
        if file.is_dir(follow_symlinks=False):
            return (
                is_local(file.path) if file.name.startswith(".") else is_local(file.path, ENVIRONMENT_MARKS)
            )
        if file.is_symlink():
            return link_within(self._tree.directory, self._tree.aliases, path, os.readlink(file)) is None  # noqa: PTH115
        return not file.is_file()


def _with_parents(paths: Iterable[str]) -> set[str]:
    found = set[str]()
    for path in paths:
        while path and path not in found:
            found.add(path)
            path = path.rpartition("/")[0]
    return found


def listed(trees: Sequence[Tree]) -> str:
    """Return the first names of what a task wrote."""
    paths = {path for tree in trees for path in tree.only or ()}
    return _first(sorted(paths - {path.rpartition("/")[0] for path in paths}), NAMES_SHOWN)


def listed_left_out(paths: Iterable[str]) -> str:
    """Return the first names, with those last that are least likely to be missed."""
    ranked = sorted(
        {*paths}, key=lambda path: (path.endswith("__pycache__"), path.startswith((".", "/")), path)
    )
    return _first(ranked, LEFT_OUT_SHOWN)


def _first(names: Sequence[str], most: int) -> str:
    first = ", ".join(shown(os.fsencode(name[-60:])) for name in names[:most])
    return first + (f" and {len(names) - most:,} more" if len(names) > most else "")


def _copied(written: Sequence[str], output: str, tick: Callable[[], None]) -> set[str]:
    """Return the written files that have a copy of their own in the output, with their name and content."""
    copies = _by_name_and_size(islice(entries(output), ENTRIES_MAX))
    alike = defaultdict[tuple[str, bytes], tuple[list[str], list[str]]](lambda: ([], []))
    for key, originals in _by_name_and_size((path, os.lstat(path)) for path in written).items():
        for side, paths in enumerate((originals, copies[key]) if key in copies else ()):
            for path in paths:
                tick()
                alike[key[0], _digest(path)][side].append(path)
    return {path for sides in alike.values() for path in _paired(*sides)}


def _by_name_and_size(files: Iterable[tuple[str, os.stat_result]]) -> dict[tuple[str, int], list[str]]:
    found: dict[tuple[str, int], list[str]] = {}
    for path, facts in files:
        if stat.S_ISREG(facts.st_mode):
            found.setdefault((path.rpartition("/")[2], facts.st_size), []).append(path)
    return found


def _paired(originals: Sequence[str], copies: Sequence[str]) -> Iterator[str]:
    """Yield those of some equal files that a copy stands for: one each, first by the longest end of their
    paths. Where it is not clear which were copied, none is."""
    for depth in range(max((path.count("/") for path in copies), default=0), 0, -1):
        ends = defaultdict[tuple[str, ...], tuple[list[str], list[str]]](lambda: ([], []))
        for side, paths in enumerate((originals, copies)):
            for path in paths:
                ends[tuple(path.split("/")[-depth:])][side].append(path)
        originals, copies = list[str](), list[str]()
        for own, others in ends.values():
            if len(own) <= len(others):
                yield from own
                copies += others[len(own) :]
            else:
                originals += own
                copies += others


def _digest(path: str) -> bytes:
    """Another task of the same user may swap in a link or a pipe."""
    with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:  # noqa: PTH123
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            raise OSError(f"{path} was replaced while it was read")
        return hashlib.file_digest(file, "sha256").digest()


def _is_new(file: os.DirEntry[str], sent: Entry | None, sent_at: int) -> bool:
    facts = file.stat(follow_symlinks=False)
    if stat.S_ISDIR(facts.st_mode):
        return sent is None or sent.type is not Type.DIRECTORY
    if stat.S_ISLNK(facts.st_mode):
        return sent is None or sent.content != os.fsencode(os.readlink(file))  # noqa: PTH115
    if sent is None or (sent.size, sent.modified_at) != (facts.st_size, facts.st_mtime):
        return True
    return facts.st_ctime_ns >= sent_at and _digest(file.path) != sent.content
