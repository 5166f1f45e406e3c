"""Walks, recognizes and deletes directories that tasks have written to."""

import os
import shutil
import subprocess
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

from agent.decide.container_files import CACHE_TAG, ENVIRONMENT_MARKS
from journal.util.files import is_dir, is_symlink

BLOCK_BYTES = 512
"""The unit of ``st_blocks``."""
FEW_ENTRIES, FEW_BYTES = 200, 64 << 20


def is_local(directory: str, marks: Collection[str] = (*ENVIRONMENT_MARKS, CACHE_TAG)) -> bool:
    """Say whether a directory is a cache or a virtual environment, and so of no use on another machine."""
    is_marked = (os.path.lexists(f"{directory}/{mark}") for mark in marks)
    return directory.endswith("/__pycache__") or any(is_marked)


def remove_if_small(directory: Path) -> bool:
    """Delete a directory if that is quick; return whether it is gone. If not, a part of it may be."""
    entries_left, bytes_left = FEW_ENTRIES, FEW_BYTES

    def clear(name: str, parent: int | None) -> None:
        nonlocal entries_left, bytes_left
        handle = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
        try:
            with os.scandir(handle) as listing:
                entries = list(islice(listing, entries_left + 1))
            if (entries_left := entries_left - len(entries)) < 0:
                raise OSError("too many entries")
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    clear(entry.name, handle)
                elif (bytes_left := bytes_left - entry.stat(follow_symlinks=False).st_size) < 0:
                    raise OSError("too many bytes")
                else:
                    os.unlink(entry.name, dir_fd=handle)
        finally:
            os.close(handle)
        os.rmdir(name, dir_fd=parent)

    try:
        clear(str(directory), None)
    except OSError:
        return not os.path.lexists(directory)
    return True


def remove(directory: Path) -> None:
    """Delete a directory, whatever a task has made of it, as far as that is allowed. Blocks."""
    with suppress(RecursionError):
        shutil.rmtree(directory, ignore_errors=True)
    with suppress(OSError):
        if is_dir(directory) and not is_symlink(directory):  # it is too deep, or has closed directories
            if os.geteuid() != 0:
                subprocess.run(["chmod", "-R", "u+rwX", "--", directory], capture_output=True, check=False)
            subprocess.run(["rm", "-rf", "--", directory], capture_output=True, check=False)


def entries(top: str, skipped: Collection[str] = ()) -> Iterator[tuple[str, os.stat_result]]:
    """Yield what is below a directory, on its file system. What cannot be read, or has gone, is left out."""
    directories, device = [], 0
    with suppress(OSError):
        if not os.path.islink(top):  # noqa: PTH114
            directories, device = [top], os.lstat(top).st_dev
    while directories:
        with suppress(OSError), os.scandir(directories.pop()) as listing:
            for entry in listing:
                try:
                    facts = entry.stat(follow_symlinks=False)
                except OSError:
                    continue
                if (
                    entry.is_dir(follow_symlinks=False)
                    and facts.st_dev == device
                    and entry.path not in skipped
                ):
                    directories.append(entry.path)
                yield entry.path, facts
