"""A size-bounded log file, for processes whose output no service manager collects.

The process rotates the file itself: under ``synod up --detach`` nothing else is running that could.
"""

import os
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

PATH_VARIABLE = "SYNOD_LOG_FILE"
SIZE_VARIABLE = "SYNOD_LOG_FILE_KIB"
SIZE_KIB_DEFAULT = 8 * 1024
SIZE_KIB_MAX = 1024 * 1024 * 1024


class LogFile:
    """Appends lines to a file. At ``bytes_max`` it becomes ``NAME.1``, which replaces the previous one.

    ``descriptors`` are made to follow the current file, so that tracebacks and the output of libraries end
    up there too. Lines that cannot be written, as on a full disk, are dropped. Raises ``OSError`` only if
    the file cannot be opened at first.
    """

    def __init__(self, path: Path, bytes_max: int, descriptors: Sequence[int] = ()) -> None:
        self._path = path
        self._bytes_max = bytes_max
        self._descriptors = descriptors
        self._lock = threading.Lock()
        self._descriptor = self._open()

    def msg(self, line: str) -> None:
        data = f"{line}\n".encode(errors="backslashreplace")
        with self._lock, suppress(OSError):
            size = os.fstat(self._descriptor).st_size
            if size and size + len(data) > self._bytes_max:
                self._rotate()
            os.write(self._descriptor, data)

    debug = info = warning = error = critical = msg  # what structlog calls

    def close(self) -> None:
        os.close(self._descriptor)

    def _rotate(self) -> None:
        with suppress(FileNotFoundError):  # deleted externally
            self._path.replace(self._path.with_name(f"{self._path.name}.1"))
        previous, self._descriptor = self._descriptor, self._open()
        os.close(previous)

    def _open(self) -> int:
        descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
        for other in self._descriptors:
            os.dup2(descriptor, other)
        return descriptor


def size_limit(environment: Mapping[str, str]) -> int:
    """Return the size at which a log file is rotated, in bytes. Raises ``ValueError``."""
    text = environment.get(SIZE_VARIABLE) or str(SIZE_KIB_DEFAULT)
    if not (text.isdecimal() and len(text) < 20 and 1 <= int(text) <= SIZE_KIB_MAX):
        raise ValueError(f"{SIZE_VARIABLE}: expected a number from 1 to {SIZE_KIB_MAX}, got {text[:40]!r}")
    return int(text) * 1024


def from_environment(environment: Mapping[str, str]) -> LogFile | None:
    """Return the configured file, which takes over standard output and error. Raises ``ValueError``."""
    path = environment.get(PATH_VARIABLE)
    if not path:
        return None
    try:
        return LogFile(Path(path).absolute(), size_limit(environment), descriptors=(1, 2))
    except OSError as error:
        raise ValueError(f"{PATH_VARIABLE}: cannot open {path}: {error.strerror}") from None
