"""Snapshot files, created atomically: written under a temporary name, fsynced, and then renamed.

They contain the whole journal, so they are readable only by their owner from the moment of creation.
"""

import contextlib
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import TracebackType

from journal.errors import SnapshotDamaged
from journal.snapshots.format import (
    KIND_END,
    KIND_HEADER,
    KIND_RECORDS,
    MAGIC,
    SINCE_1_1,
    Header,
    Reader,
    pack_block,
)
from journal.util.files import exists, sync_path


class SnapshotWriter:
    """Writes a snapshot file, and renames it into place on exit if ``end`` was called and nothing raised."""

    def __init__(self, path: Path) -> None:
        """``path`` must not exist. Raises ``OSError``."""
        self._path = path
        self.partial = path.with_name(f".{path.name}.partial-{os.getpid()}")
        """The temporary path, used until the file is complete."""
        self._is_complete = False
        self.bytes = 0
        if exists(path):
            raise FileExistsError(f"{path} exists already: choose another name, or remove it")
        self._file = open(self.partial, "xb", opener=partial(os.open, mode=0o600))  # noqa: SIM115

    def header(self, header: Header) -> None:
        """Write the magic number and the header."""
        self._write(MAGIC + pack_block(KIND_HEADER, header.pack()) + SINCE_1_1)

    def records(self, packed: bytes) -> None:
        if packed:
            self._write(pack_block(KIND_RECORDS, packed))

    def end(self, packed: bytes) -> None:
        """Write the trailer and fsync the file."""
        self._write(pack_block(KIND_END, packed))
        self._file.flush()
        os.fsync(self._file.fileno())
        self._is_complete = True

    def _write(self, data: bytes) -> None:
        self._file.write(data)
        self.bytes += len(data)

    def __enter__(self) -> SnapshotWriter:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        self._file.close()
        if error is not None or not self._is_complete:
            self.partial.unlink(missing_ok=True)
            return
        self.partial.rename(self._path)
        sync_path(self._path.parent)


@contextlib.contextmanager
def reading(path: Path) -> Iterator[Reader]:
    """Open a snapshot file. Raises ``SnapshotDamaged`` or ``OSError``."""
    with path.open("rb") as file:
        try:
            yield Reader(file.read)
        except SnapshotDamaged as error:
            raise SnapshotDamaged(error.position, error.why, str(path)) from None
