"""Writing files so that they survive a power loss, and asking whether they exist.

``Path.exists``, ``is_dir``, ``is_file`` and ``is_symlink`` return False on any error. A failing disk or a
missing permission would then pass for lost data, which a program replaces. The functions here raise
``OSError`` instead.
"""

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from io import BufferedWriter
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


@contextmanager
def replacing(path: Path, mode: int = 0o666, temporary: Path | None = None) -> Iterator[BufferedWriter]:
    """Yield a new file, which replaces ``path`` atomically if the block succeeds. Nothing is fsynced.

    It has the permissions ``mode`` from its creation on. Meanwhile it is ``temporary``, or ``PATH.new``:
    with a fixed name, the next write reuses what a crash left.
    """
    temporary = temporary or path.with_name(f"{path.name}.new")
    try:
        with open(temporary, "wb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            yield file
        temporary.replace(path)
    except BaseException:
        with suppress(OSError):
            temporary.unlink()
        raise


def write_synced(path: Path, data: bytes, temporary: str = "") -> None:
    """Write and fsync a file, atomically if given a ``temporary`` name. The directory is not fsynced."""
    with replacing(path, temporary=path.with_name(temporary)) if temporary else path.open("wb") as file:
        _write_and_sync(file, data)


def write_atomically(path: Path, data: bytes, mode: int) -> None:
    """Replace a file atomically and durably, also while other processes do the same.

    Root gives it to the directory's owner, who must still own it after a command with sudo.
    """
    with replacing(path, mode, path.with_name(f".{path.name}.{os.getpid()}")) as file:
        if os.geteuid() == 0:
            owner = path.parent.stat()
            with suppress(OSError):
                os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
        _write_and_sync(file, data)
    sync_path(path.parent)


def _write_and_sync(file: BufferedWriter, data: bytes) -> None:
    file.write(data)
    file.flush()
    os.fsync(file.fileno())
