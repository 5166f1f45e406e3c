"""Finds the results that a task wrote to its private working directory.

A script that writes its results beside itself expects them to stay. If it runs in a copy of the job's files,
or else in an empty directory, what is new there becomes its output. If that cannot be, the task fails.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Callable, Mapping, Sequence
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
    in_output: dict[tuple[str, int], str] = {}
    for path, facts in islice(entries(f"{home}/{OUTPUT}"), ENTRIES_MAX if directories else 0):
        if stat.S_ISREG(facts.st_mode):
            in_output[path.rpartition("/")[2], facts.st_size] = path
    trees = [Tree(top, aliases_of(local, FILES) if top.name == FILES else ()) for top in directories]
    trees = [tree._replace(only=_written_paths(tree, script, in_output, tick)) for tree in trees]
    return [tree for tree in trees if tree.only]


def _is_own(path: str, script: str, *, has_copy: bool) -> bool:
    """A task's own directory may be its ``HOME`` too, in which programs hide caches and credentials."""
    return path == script or (path.startswith(".") and not has_copy)


def _written_paths(
    tree: Tree, script: str, in_output: Mapping[tuple[str, int], str], tick: Callable[[], None]
) -> set[str]:
    """Return what is new and worth saving, with its parents. ``in_output``: paths by name and size."""
    top, has_copy = tree.directory, tree.directory.name == FILES
    manifest = Manifest.unpack(top.with_name(SENT).read_bytes()).entries if has_copy else ()
    sent = {os.fsdecode(entry.path): entry for entry in manifest}
    written, due = set[str](), [""]
    while due and len(written) <= ENTRIES_MAX:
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
                if _is_new(file, sent.get(path)) and not _is_in_output(file, in_output):
                    while path and path not in written:
                        written.add(path)
                        path = path.rpartition("/")[0]
    return written


def listed(trees: Sequence[Tree]) -> str:
    """Return the first names of what a task wrote."""
    paths = {path for tree in trees for path in tree.only or ()}
    names = sorted(paths - {path.rpartition("/")[0] for path in paths})
    first = ", ".join(shown(os.fsencode(name[-60:])) for name in names[:NAMES_SHOWN])
    more = f" and {len(names) - NAMES_SHOWN:,} more" if len(names) > NAMES_SHOWN else ""
    return first + more


def _is_in_output(file: os.DirEntry[str], in_output: Mapping[tuple[str, int], str]) -> bool:
    facts = file.stat(follow_symlinks=False)
    copy = in_output.get((file.name, facts.st_size)) if stat.S_ISREG(facts.st_mode) else None
    return copy is not None and _digest(copy) == _digest(file.path)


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
