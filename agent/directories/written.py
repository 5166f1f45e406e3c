"""Finds the results that a task wrote to its stand-in for the job's directory.

A script that writes its results beside itself expects them to stay. On a machine without its directory it
runs in a copy of the job's files, or else in an empty directory, so what is new there becomes its output.
If that cannot be, the job says what was lost.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from agent.decide.model import LocalTask
from agent.directories.archives import link_within
from agent.host.job_directories import FILES
from agent.host.trees import is_local
from agent.store.manifest import ENTRIES_MAX, Entry, Manifest, Type, shown

NAMES_SHOWN = 3
SENT = "files.list"
"""In a task's home: the manifest of its copy, if it expected to run in the original."""


def written_in(local: LocalTask, home: Path) -> Path | None:
    """Return the directory that may have a stopped task's results. It is quick."""
    task = local.task.job
    if task is None or task.script is None:
        return None
    if os.access(f"{home}/{SENT}", os.F_OK):
        return home / FILES
    with suppress(OSError), os.scandir(work := home.parent / local.containers[0].name / "work") as listing:
        return work if any(not _is_own(file.name, task.script, has_copy=False) for file in listing) else None
    return None


def _is_own(path: str, script: str, *, has_copy: bool) -> bool:
    """A task's own directory may be its ``HOME`` too, in which programs hide caches and credentials."""
    return path == script or (path.startswith(".") and not has_copy)


def written_paths(top: Path, script: str, tick: Callable[[], None]) -> set[str]:
    """Return what is new and worth saving, with its parents. Blocks; raises ``OSError``, ``StoreError``."""
    has_copy = top.name == FILES
    entries = Manifest.unpack(top.with_name(SENT).read_bytes()).entries if has_copy else ()
    sent = {os.fsdecode(entry.path): entry for entry in entries}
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
                elif file.is_symlink() and link_within(top, (), path, os.readlink(file)) is None:  # noqa: PTH115
                    continue
                if _is_new(file, sent.get(path)):
                    while path and path not in written:
                        written.add(path)
                        path = path.rpartition("/")[0]
    return written


def not_kept(paths: set[str], why: str) -> str:
    """Return the end of a sentence about a step that wrote these."""
    names = sorted(paths - {path.rpartition("/")[0] for path in paths})
    listed = ", ".join(shown(os.fsencode(name[-60:])) for name in names[:NAMES_SHOWN])
    more = f" and {len(names) - NAMES_SHOWN:,} more" if len(names) > NAMES_SHOWN else ""
    return f"what it wrote there is lost ({listed}{more}): {why}"


def _is_new(file: os.DirEntry[str], sent: Entry | None) -> bool:
    facts = file.stat(follow_symlinks=False)
    if stat.S_ISDIR(facts.st_mode):
        return sent is None or sent.type is not Type.DIRECTORY
    if stat.S_ISLNK(facts.st_mode):
        return sent is None or sent.content != os.fsencode(os.readlink(file))  # noqa: PTH115
    is_same = sent is not None and (sent.size, sent.modified_at) == (facts.st_size, facts.st_mtime)
    return stat.S_ISREG(facts.st_mode) and not is_same
