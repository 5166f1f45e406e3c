"""Tells which files are younger than a task, and deletes those in temporary directories. Blocks.

Linux does not record who created a file. One counts as a task's if it was born after the task's start, and
the task was seen to fill it. In any doubt, as on a file system without birth times, it stays.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from agent.disk.writers import OpenFile, open_files

TEMPORARY = ("/tmp", "/var/tmp")

FileId = tuple[int, int]
"""Device and inode."""

_AT_FDCWD, _AT_SYMLINK_NOFOLLOW, _STATX_BTIME = -100, 0x100, 0x800
_STATX = struct.Struct("=I76xqI164x")
"""Of ``struct statx``: the mask, and the birth time."""
_statx = getattr(ctypes.CDLL(None), "statx", None)


def file_id(facts: os.stat_result) -> FileId:
    return facts.st_dev, facts.st_ino


def is_born_after(moment: float, path: str, directory: int = _AT_FDCWD) -> bool:
    """``moment`` is by the machine's wall clock."""
    buffer = ctypes.create_string_buffer(_STATX.size)
    if _statx is None or _statx(directory, os.fsencode(path), _AT_SYMLINK_NOFOLLOW, _STATX_BTIME, buffer):
        return False
    mask, seconds, nanoseconds = _STATX.unpack(buffer.raw)
    return bool(mask & _STATX_BTIME and seconds + nanoseconds / 1e9 > moment)


def delete_temporary(files: Mapping[str, OpenFile], started_at: float, spared: Collection[str]) -> list[str]:
    """Delete the temporary ones of the ``files`` that an ended task has filled, and return their paths.

    ``spared``: directories whose files stay even inside a temporary directory. So do those of a
    subdirectory in which the task has worked: that may be a project.
    """
    temporary = _prefixes(TEMPORARY)
    worked_in = (f"{file.cwd}/" for file in files.values())
    projects = (cwd for cwd in worked_in if cwd.startswith(temporary) and cwd not in temporary)
    kept = (*_prefixes(spared), *projects)
    ids = {
        path: file_id(file.facts)
        for path, file in files.items()
        if path.startswith(temporary) and not path.startswith(kept)
    }
    in_use = being_written({device for device, _ in ids.values()}) if ids else set()
    deleted = []
    for path, expected in ids.items():
        with suppress(OSError):
            if expected not in in_use and _delete(Path(path), expected, started_at):
                deleted.append(path)
    return deleted


def _prefixes(directories: Collection[str]) -> tuple[str, ...]:
    return tuple(f"{os.path.realpath(directory)}/" for directory in directories)


def being_written(devices: Collection[int]) -> set[FileId]:
    pids = (int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdecimal())
    # One at a time, since their mounts differ.
    return {file_id(file.facts) for pid in pids for file in open_files([pid], devices) if file}


def _delete(path: Path, expected: FileId, started_at: float) -> bool:
    """The directory is held open: anybody may put a symbolic link in its place."""
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        is_the_tasks = (
            Path(f"/proc/self/fd/{directory}").readlink() == path.parent
            and file_id(os.lstat(path.name, dir_fd=directory)) == expected
            and is_born_after(started_at, path.name, directory)
        )
        if is_the_tasks:
            os.unlink(path.name, dir_fd=directory)
        return is_the_tasks
    finally:
        os.close(directory)
