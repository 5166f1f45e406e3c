"""Archives in a directory: ``<job>/<step>/<index>.<attempt>.<content>.tar``. Only coroutines do not block.

Hard links take the place of an index: deleting needs no free byte, and a damaged file loses nothing else.
"""

import errno
import os
import re
import shutil
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

import trio

from agent.directories.archives import MIB, is_intact
from agent.directories.model import Archive, Content
from agent.host.room import NEARLY_FULL, growth_max, spare_bytes
from agent.host.trees import remove
from agent.store.blobs import Blobs, Owner
from agent.volumes.archive import PIECE_BYTES
from cluster.kinds import NAME
from journal.util.files import sync_path

_FILE = re.compile(r"([0-9]{1,6})\.([0-9]{1,4})\.(checkpoint|output)\.tar")
_PARTIAL = ".partial-"
OPERATOR = Owner()


class Full(Exception):
    """The store has no room for an archive of ``size`` bytes."""

    def __init__(self, size: int, bytes_max: int, limited_by: str = "synod agent --keep-job-mib") -> None:
        super().__init__(f"jobs' data on this machine is at {bytes_max / MIB:g} MiB ({limited_by})")
        self.size = size


class Store:
    """Threads and machines may share one. Every method may raise ``OSError``."""

    def __init__(self, root: Callable[[], Path]) -> None:
        self._root = root

    async def call[T](self, work: Callable[[], T]) -> T:
        """Run blocking methods of this store."""
        return await trio.to_thread.run_sync(work)

    async def piece(self, archive: Archive, size: int, offset: int) -> bytes:
        """Return the next bytes of an archive; none if it is missing or has another size."""

        def read() -> bytes:
            with suppress(FileNotFoundError, NotADirectoryError), self._path(archive).open("rb") as file:
                if os.fstat(file.fileno()).st_size == size:
                    file.seek(offset)
                    return file.read(min(PIECE_BYTES, size - offset))
            return b""

        return await self.call(read)

    def find(self, archive: Archive, size: int) -> Path | None:
        """Return the file of an archive, unless it is missing or has another size."""
        path = self._path(archive)
        with suppress(OSError):
            return path if path.stat().st_size == size else None
        return None

    def save(self, archive: Archive, write: Callable[[IO[bytes]], int], owner: Owner = OPERATOR) -> int:
        """Store durably what ``write`` writes; return the size that it returns."""
        path = self._path(archive)
        for directory in (self._root(), path.parent.parent, path.parent):
            directory.mkdir(0o700, parents=True, exist_ok=True)
        handle, name = tempfile.mkstemp(prefix=_PARTIAL, dir=path.parent)
        try:
            with os.fdopen(handle, "w+b") as file:
                size = write(file)
                file.flush()
                os.fsync(handle)
            self._install(Path(name), archive, size, owner)
        finally:
            Path(name).unlink(missing_ok=True)
        for directory in path.parents[:4]:  # whoever created one may not have synced it yet
            sync_path(directory)
        return size

    def _install(self, written: Path, archive: Archive, size: int, owner: Owner) -> None:
        written.replace(self._path(archive))

    def jobs(self) -> list[str]:
        return _names(self._root())

    def archives(self, job: str) -> Iterator[Archive]:
        for step in _names(self._root() / job):
            for name in _listed(self._root() / job / step):
                if found := _FILE.fullmatch(name):
                    yield Archive(job, step, int(found[1]), int(found[2]), Content(found[3]))

    def delete(self, archive: Archive) -> None:
        self._path(archive).unlink(missing_ok=True)

    def delete_if_damaged(self, archive: Archive) -> bool:
        """Delete an archive that fails its checksum, or that the disk cannot read; say whether it did."""
        try:
            if is_intact(self._path(archive)):
                return False
        except OSError as error:
            if error.errno != errno.EIO:
                return False
        self.delete(archive)
        return True

    def delete_job(self, job: str) -> None:
        remove(self._root() / job)

    def collected(self) -> None:
        """Called when all that is obsolete has been deleted. Does not block."""

    def _path(self, archive: Archive) -> Path:
        job, step, index, number, content = archive
        return self._root() / f"{job}/{step}/{index}.{number}.{content}.tar"


class LocalStore(Store):
    """An agent's own, which has a limit. Its files are links to ``blobs``. A save may raise ``OverQuota``."""

    def __init__(self, root: Path, bytes_max: int, blobs: Blobs) -> None:
        super().__init__(lambda: root)
        root.mkdir(0o700, exist_ok=True)
        self.bytes_max, self._blobs = bytes_max, blobs
        self.used = 0
        self._by_job: Counter[str] = Counter()
        self._counting = threading.Lock()
        for path in root.glob("*/*/*"):
            if path.name.startswith(_PARTIAL):  # its agent was killed
                with blobs.releasing(path):
                    path.unlink()
            else:
                self._count(path.parent.parent.name, _size(path))
        self._used_while_roomy = self.used
        self._awaited = 0

    def limit(self, leaving: int) -> int:
        """Return what it may hold now. ``leaving``: bytes on its disk that are about to be free."""
        growth = growth_max(*self._disk(leaving), self.used - self._used_while_roomy)
        return min(self.bytes_max, self.used + growth)

    def shortage(self, size: int) -> int:
        """Return by how much its disk is short of room for ``size`` more bytes."""
        return size - spare_bytes(*self._disk(0))

    def collected(self) -> None:
        """What has expired is no credit for a later shortage: others may take its room."""
        self._used_while_roomy = min(self._used_while_roomy, self.used + self._awaited)

    @contextmanager
    def awaiting(self, size: int) -> Iterator[None]:
        """Keep the room that was made for an archive while that is packed, or it would be made again."""
        self._awaited += size
        try:
            yield
        finally:
            self._awaited -= size

    def _disk(self, leaving: int) -> tuple[int, int]:
        usage = shutil.disk_usage(self._root())
        return usage.free + leaving, usage.total

    def sizes(self) -> dict[str, int]:
        """Return the bytes of each job."""
        with self._counting:
            return dict(self._by_job)

    def charged(self, job: str) -> int:
        """Return what a job's archives take of its team's quota. Those of 735d3f7d take nothing."""
        return round(sum(self._blobs.share_of(self._path(archive)) for archive in self.archives(job)))

    def _count(self, job: str, more: int) -> None:
        self.used += more
        self._by_job[job] += more
        if not self._by_job[job]:
            del self._by_job[job]

    def _install(self, written: Path, archive: Archive, size: int, owner: Owner) -> None:
        self._blobs.link(owner, written)
        try:
            self._name(written, archive, size)
        finally:
            with self._blobs.releasing(written):
                written.unlink(missing_ok=True)

    def _name(self, written: Path, archive: Archive, size: int) -> None:
        path = self._path(archive)
        with self._counting:
            more = size - _size(path)
            if self.used + more > self.bytes_max:
                raise Full(size, self.bytes_max)
            # Both the archive and the files that it was made from are on the disk at this moment.
            if self.used + more > self.limit(2 * size):
                raise Full(size, self.used, NEARLY_FULL)
            with self._blobs.releasing(path):
                written.replace(path)
            self._count(archive.job, more)
            if spare_bytes(*self._disk(size)) >= 0:
                self._used_while_roomy = self.used

    def delete(self, archive: Archive) -> None:
        with self._counting:
            size = _size(self._path(archive))
            with self._blobs.releasing(self._path(archive)):
                super().delete(archive)
            self._count(archive.job, -size)

    def shrink(self, job: str, size: int) -> None:
        """Delete a job's largest archives, until ``size`` bytes are freed."""
        for freed, archive in sorted(
            ((_size(self._path(it)), it) for it in self.archives(job)), reverse=True
        ):
            self.delete(archive)
            if (size := size - freed) <= 0:
                return

    def delete_job(self, job: str) -> None:
        for archive in list(self.archives(job)):
            self.delete(archive)
        super().delete_job(job)


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _listed(directory: Path) -> list[str]:
    try:
        return sorted(os.listdir(directory))  # noqa: PTH208
    except FileNotFoundError, NotADirectoryError:
        return []


def _names(directory: Path) -> list[str]:
    return [name for name in _listed(directory) if NAME.fullmatch(name)]
