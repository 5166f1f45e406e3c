"""Finds the results that a task wrote to its private working directory.

A script that writes its results beside itself expects them to stay. If it runs in a copy of the job's files,
or else in an empty directory, what is new there becomes its output. If that cannot be, the task fails.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from agent.decide.model import LocalTask
from agent.directories.archives import Tree, link_within
from agent.host.job_directories import FILES, OUTPUT
from agent.host.trees import entries, is_local
from agent.process.checkpoints import aliases_of
from agent.store.manifest import ENTRIES_MAX, Entry, Manifest, Type, shown

NAMES_SHOWN = 3
SENT = "files.list"
"""In a task's home: the manifest of its copy."""


def written_in(local: LocalTask, home: Path) -> list[Path]:
    """Return the directories that may have a stopped task's results. It is quick."""
    task = local.task.job
    if task is None or task.script is None:
        return []
    directories = [home / FILES] if os.access(f"{home}/{SENT}", os.F_OK) else []
    with suppress(OSError), os.scandir(work := home.parent / local.containers[0].name / "work") as listing:
        directories += [work] * any(not _is_own(file.name, task.script, has_copy=False) for file in listing)
    return directories


def written_trees(local: LocalTask, home: Path, tick: Callable[[], None]) -> list[Tree]:
    """Return what a task wrote, but for files that it has also put in its output.

    Blocks; raises ``OSError`` and ``StoreError``.
    """
    assert local.task.job is not None
    directories, script = written_in(local, home), local.task.job.script or ""
    trees = [Tree(top, aliases_of(local, FILES) if top.name == FILES else ()) for top in directories]
    new = [_new_paths(tree, script, tick) for tree in trees]
    written = [f"{tree.directory}/{path}" for tree, paths in zip(trees, new, strict=True) for path in paths]
    copied = _copied(written, f"{home}/{OUTPUT}", tick) if written else set()
    trees = [
        tree._replace(only=_with_parents(it for it in paths if f"{tree.directory}/{it}" not in copied))
        for tree, paths in zip(trees, new, strict=True)
    ]
    return [tree for tree in trees if tree.only]


def _is_own(path: str, script: str, *, has_copy: bool) -> bool:
    """A task's own directory may be its ``HOME`` too, in which programs hide caches and credentials."""
    return path == script or (path.startswith(".") and not has_copy)


def _new_paths(tree: Tree, script: str, tick: Callable[[], None]) -> list[str]:
    """Return what is new and worth saving. It ends early only with too much to save, even without copies."""
    top, has_copy = tree.directory, tree.directory.name == FILES
    manifest = Manifest.unpack(top.with_name(SENT).read_bytes()).entries if has_copy else ()
    sent = {os.fsdecode(entry.path): entry for entry in manifest}
    written, due = list[str](), [""]
    while due and len(written) <= 2 * ENTRIES_MAX:
        with os.scandir(top / (parent := due.pop())) as listing:
            for file in listing:
                tick()
                path = parent + file.name
                if _is_own(path, script, has_copy=has_copy):
                    continue
                if file.is_dir(follow_symlinks=False):
                    if is_local(file.path):
                        continue
                    due.append(f"{path}/")
                elif file.is_symlink() and link_within(top, tree.aliases, path, os.readlink(file)) is None:  # noqa: PTH115
                    continue
                if _is_new(file, sent.get(path)):
                    written.append(path)
    return written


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
    names = sorted(paths - {path.rpartition("/")[0] for path in paths})
    first = ", ".join(shown(os.fsencode(name[-60:])) for name in names[:NAMES_SHOWN])
    more = f" and {len(names) - NAMES_SHOWN:,} more" if len(names) > NAMES_SHOWN else ""
    return first + more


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


def _is_new(file: os.DirEntry[str], sent: Entry | None) -> bool:
    facts = file.stat(follow_symlinks=False)
    if stat.S_ISDIR(facts.st_mode):
        return sent is None or sent.type is not Type.DIRECTORY
    if stat.S_ISLNK(facts.st_mode):
        return sent is None or sent.content != os.fsencode(os.readlink(file))  # noqa: PTH115
    is_same = sent is not None and (sent.size, sent.modified_at) == (facts.st_size, facts.st_mtime)
    return stat.S_ISREG(facts.st_mode) and not is_same
