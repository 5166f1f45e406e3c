"""Finds what a task has written into its copy of the job's files. Blocks.

A script that writes its results beside itself expects them to stay. On a machine without its directory it
runs in a copy, so what is new there becomes its output.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from pathlib import Path

from agent.directories.archives import link_within
from agent.host.job_directories import FILES
from agent.host.trees import is_local
from agent.store.manifest import ENTRIES_MAX, Entry, Manifest, Type
from cluster.records.bundles import INLINE_SCRIPT

SENT = "files.list"
"""In the home of a task whose writes are kept: the name of its job's file, and the manifest of its copy."""


def record_sent(home: Path, manifest: Manifest, job_file: str) -> None:
    (home / SENT).write_bytes(os.fsencode(job_file) + b"\0" + manifest.packed)


def written_paths(home: Path, tick: Callable[[], None]) -> set[str]:
    """Return what is new and worth saving, with its parents. Raises ``OSError``, ``StoreError``."""
    job_file, _, packed = (home / SENT).read_bytes().partition(b"\0")
    sent = {os.fsdecode(entry.path): entry for entry in Manifest.unpack(packed).entries}
    scripts = (os.fsdecode(job_file), INLINE_SCRIPT)  # a task's command line saves its script in the copy
    top, written, due = home / FILES, set[str](), [""]
    while due and len(written) <= ENTRIES_MAX:
        with os.scandir(top / (parent := due.pop())) as listing:
            for file in listing:
                tick()
                path = parent + file.name
                if file.is_dir(follow_symlinks=False):
                    if is_local(file.path):
                        continue
                    due.append(f"{path}/")
                elif file.is_symlink() and link_within(top, (), path, os.readlink(file)) is None:  # noqa: PTH115
                    continue
                if path not in scripts and _is_new(file, sent.get(path)):
                    while path and path not in written:
                        written.add(path)
                        path = path.rpartition("/")[0]
    return written


def _is_new(file: os.DirEntry[str], sent: Entry | None) -> bool:
    facts = file.stat(follow_symlinks=False)
    if stat.S_ISDIR(facts.st_mode):
        return sent is None or sent.type is not Type.DIRECTORY
    if stat.S_ISLNK(facts.st_mode):
        return sent is None or sent.content != os.fsencode(os.readlink(file))  # noqa: PTH115
    is_same = sent is not None and (sent.size, sent.modified_at) == (facts.st_size, facts.st_mtime)
    return stat.S_ISREG(facts.st_mode) and not is_same
