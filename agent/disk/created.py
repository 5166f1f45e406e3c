"""Identifies files created after a task started, and deletes those in temporary directories. Blocks.

Linux does not record who created a file. One counts as a task's if it was born after the task's start, and
the task was seen to fill it. In any doubt, as on a file system without birth times, it stays.
"""

import ctypes
import os
import struct
from collections.abc import Collection, Iterable, Mapping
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


def born_at(path: str, directory: int = _AT_FDCWD) -> float:
    """Return a time by the machine's wall clock; 0: it is not known."""
    buffer = ctypes.create_string_buffer(_STATX.size)
    if _statx is None or _statx(directory, os.fsencode(path), _AT_SYMLINK_NOFOLLOW, _STATX_BTIME, buffer):
        return 0.0
    mask, seconds, nanoseconds = _STATX.unpack(buffer.raw)
    return float(seconds + nanoseconds / 1e9) if mask & _STATX_BTIME else 0.0


def real_paths(paths: Iterable[str]) -> set[str]:
    """Resolve links. Tasks give these paths, so some are not paths at all."""
    resolved = set()
    for path in paths:
        with suppress(OSError, ValueError, RecursionError):
            resolved.add(os.path.realpath(path))
    return resolved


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
    return tuple(f"{directory}/" for directory in real_paths(directories))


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
            and born_at(path.name, directory) > started_at
        )
        if is_the_tasks:
            os.unlink(path.name, dir_fd=directory)
        return is_the_tasks
    finally:
        os.close(directory)
