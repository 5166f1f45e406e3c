"""Writing files so that they survive a power loss, and asking whether they exist.

``Path.exists``, ``is_dir``, ``is_file`` and ``is_symlink`` return False on any error. A failing disk or a
missing permission would then pass for lost data, which a program replaces. The functions here raise
``OSError`` instead.
"""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def _mode(path: Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # a NUL, which no name has
        return None
    except OSError as error:
        if error.errno in _ABSENT:
            return None
        raise


def exists(path: Path) -> bool:
    return _mode(path) is not None


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path) or 0)


def is_symlink(path: Path) -> bool:
    return stat.S_ISLNK(_mode(path, follow_symlinks=False) or 0)


def sync_path(path: Path) -> None:
    """Fsync a file's content, or a directory's entries."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def write_synced(path: Path, data: bytes, temporary: str = "") -> None:
    """Write and fsync a file, atomically if given a ``temporary`` name. The directory is not fsynced."""
    written = path.with_name(temporary) if temporary else path
    with written.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    if temporary:
        written.replace(path)
