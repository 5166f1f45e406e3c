"""Reads in a sandbox, which its task may change at any moment. All of this blocks, and raises ``OSError``.

Each name is opened below the one before, without following a link, and only what then proves to be a regular
file or a directory is opened for reading. So neither a link, a named pipe nor a device has any effect.
"""

import errno
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path

ENTRIES_MAX = 10_000
"""Of a directory that is listed."""


def listing(sandbox: Path, names: Sequence[str]) -> list[tuple[str, os.stat_result]]:
    """Return the entries of a directory, by name."""
    with _opened(sandbox, names, is_directory=True) as directory, os.scandir(directory) as found:
        entries = list(islice(found, ENTRIES_MAX + 1))
        if len(entries) > ENTRIES_MAX:
            raise OSError(errno.EINVAL, f"it has over {ENTRIES_MAX} entries")
        listed = []
        for entry in sorted(entries, key=lambda entry: entry.name):
            with suppress(FileNotFoundError):
                listed.append((entry.name, entry.stat(follow_symlinks=False)))
        return listed


def piece(sandbox: Path, names: Sequence[str], offset: int, length: int) -> tuple[bytes, int]:
    """Return some bytes of a file, and its size."""
    with _opened(sandbox, names, is_directory=False) as file:
        return os.pread(file, length, offset), os.fstat(file).st_size


@contextmanager
def _opened(sandbox: Path, names: Sequence[str], *, is_directory: bool) -> Iterator[int]:
    handle = os.open(sandbox, os.O_PATH | os.O_DIRECTORY)
    try:
        for name in names:
            above, handle = handle, os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=handle)
            os.close(above)
            if stat.S_ISLNK(os.fstat(handle).st_mode):
                raise OSError(errno.EINVAL, "links are not followed")
        if not (stat.S_ISDIR if is_directory else stat.S_ISREG)(os.fstat(handle).st_mode):
            raise OSError(errno.EINVAL, f"it is not a {'directory' if is_directory else 'regular file'}")
        # A file that the task holds a lease on would block too.
        above, handle = handle, os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_NONBLOCK)
        os.close(above)
        yield handle
    finally:
        os.close(handle)
