"""Writes files and unpacks archives below the working directory, and nowhere else. For the fetcher.

Links are made whatever they point to, as virtual environments need, but no path through one is written to.
Python's own filters resolve absolute paths, which a task's user may not search.
"""

import bz2
import gzip
import lzma
import os
import stat
import zipfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any

from agent.host.tars import Readable, TarReader

TARS = (".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tbz2", ".tar.xz", ".txz")
PIECE_BYTES = 1 << 16
UNSYNCED_BYTES_MAX = 4 << 20
"""Pages that are not on disk yet count against the task's memory, and the kernel cannot always drop them."""
LINK_BYTES_MAX = 4096
_OPENERS: dict[bytes, Any] = {b"\x1f\x8b": gzip.open, b"BZh": bz2.open, b"\xfd7zXZ": lzma.open, b"": open}
"""By how a file begins: a tar's suffix is often wrong."""


class Unfetchable(Exception):
    """The text says why, and never quotes a URI."""


@dataclass(slots=True)
class Writer:
    """Counts all that it writes against two limits."""

    bytes_max: int
    files_max: int
    size: int = 0
    files: int = 0

    def file(self, name: str, source: Readable, mode: int = 0o644, modified_at: float | None = None) -> Path:
        path, unsynced = self._cleared(name), 0
        with path.open("xb") as file:
            while piece := source.read(PIECE_BYTES):
                self.size += len(piece)
                if self.size > self.bytes_max:
                    raise Unfetchable(f"over the limit of {self.bytes_max} bytes for a task's files")
                if (unsynced := unsynced + file.write(piece)) > UNSYNCED_BYTES_MAX:
                    os.fdatasync(file.fileno())
                    unsynced = 0
        path.chmod(mode & 0o777)
        if modified_at is not None:
            with suppress(OverflowError, ValueError):
                os.utime(path, (modified_at, modified_at))
        return path

    def unpack(self, archive: Path) -> None:
        """Unpack a file if its suffix is an archive's."""
        name = archive.name.lower()
        if name.endswith(TARS):
            self._tar(archive)
        elif name.endswith(".zip"):
            self._zip(archive)
        elif name.endswith(".gz"):
            with gzip.open(archive) as source:
                self.file(str(archive)[: -len(".gz")], source)

    def _tar(self, archive: Path) -> None:
        with archive.open("rb") as file:
            start = file.read(8)
        with next(it for magic, it in _OPENERS.items() if start.startswith(magic))(archive, "rb") as file:
            for entry in (tar := TarReader(file)):
                if entry.isdir():
                    self._directory(entry.name)
                elif entry.issym():
                    self._cleared(entry.name).symlink_to(entry.linkname)
                elif entry.islnk():
                    os.link(self._inside(entry.linkname), self._cleared(entry.name), follow_symlinks=False)
                elif entry.isreg():
                    self.file(entry.name, tar.content(entry), entry.mode, entry.mtime)
                else:
                    raise Unfetchable(f"{entry.name[:100]!r} is not a file, a directory or a link")

    def _zip(self, archive: Path) -> None:
        with zipfile.ZipFile(archive) as zipped:
            for entry in zipped.infolist():
                mode = entry.external_attr >> 16
                if entry.is_dir():
                    self._directory(entry.filename)
                    continue
                with zipped.open(entry) as source:
                    if stat.S_ISLNK(mode):
                        self._cleared(entry.filename).symlink_to(os.fsdecode(source.read(LINK_BYTES_MAX)))
                    else:
                        self.file(entry.filename, source, mode & 0o777 or 0o644)

    def _directory(self, name: str) -> None:
        self._inside(f"{name}/any")

    def _cleared(self, name: str) -> Path:
        """Return where a new file goes, without what was there."""
        path = self._inside(name)
        if not path.name:
            raise Unfetchable("a file has no name")
        self._count()
        path.unlink(missing_ok=True)
        return path

    def _inside(self, name: str) -> Path:
        """Return a path whose parents are real directories of the sandbox. Missing ones are made."""
        if name.startswith("/") or ".." in PurePosixPath(name).parts:
            raise Unfetchable(f"{name[:100]!r} leads out of the sandbox")
        path = Path(name)
        for parent in reversed(path.parents[:-1]):
            if parent.is_symlink():
                raise Unfetchable(f"{name[:100]!r} leads through a link")
            if not parent.is_dir():
                self._count()
                parent.mkdir()
        return path

    def _count(self) -> None:
        self.files += 1
        if self.files > self.files_max:
            raise Unfetchable(f"over the limit of {self.files_max} files for a task")
