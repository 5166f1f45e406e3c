"""Writes a directory as a tar archive whose one top directory is ``data``, and creates one from that.

Everything blocks, and raises ``OSError``, ``ValueError`` or ``tarfile.TarError``. Only the standard library
is used, because ``agent.volumes.helper`` runs ``main`` in a container.
"""

import fcntl
import os
import re
import stat
import sys
import tarfile
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any, cast

from agent.host.tars import TarReader
from agent.volumes import attributes

Check = Callable[[str, tarfile.TarInfo | None], None]
"""Gets each entry, with its name, before it is packed; None for a socket. It may change it, or raise."""
TOP = "data"
TAR_BUFFER_BYTES = 32 * 1024
"""Small, because ``tarfile`` copies its whole buffer at every write."""
BLOCK_BYTES = 4096
DEPTH_MAX = 256
"""Directories within one another. Each takes an open file while it is packed."""
SET_ID = stat.S_ISUID | stat.S_ISGID
FLAGS = "SCHILY.fflags"
"""The PAX record of a file that is immutable or append-only."""
PACK, PACK_TOP, UNPACK = "pack", "pack-top", "unpack"
"""The arguments of ``main``."""
SPARSE = ("comment", "sparse")
"""The PAX record of a file with holes. They are sent as zeros, so any tar can read the archive."""
_FS_IOC_GETFLAGS, _FLAG_NAMES = 0x80086601, {0x10: "schg", 0x20: "sappnd"}
_NANOSECONDS = re.compile(r"([0-9]{1,11})\.([0-9]{9})")


def pack(directory: Path, file: IO[bytes], *, top_only: bool = False) -> None:
    """Write a volume's archive, with all metadata. Links are not followed; sockets are left out."""
    only = () if top_only else None
    write_tar(directory.resolve(), file, lambda _name, _member: None, only, is_volume=True)


def write_tar(
    directory: Path,
    file: IO[bytes],
    check: Check,
    only: Container[str] | None = None,
    *,
    is_volume: bool = False,
) -> int:
    """Write a directory's archive; return its size without the padding at its end.

    ``only``: the paths below it to take, if not all. ``is_volume``: with attributes, holes and exact times.
    """
    with (
        _opened(str(directory.parent), os.O_PATH) as parent,
        tarfile.open(fileobj=file, mode="w|", bufsize=TAR_BUFFER_BYTES) as tar,
    ):
        _Packer(tar, check, only, is_volume).add(parent, directory.name, TOP)
    return tar.offset


class _Packer:
    def __init__(
        self, tar: tarfile.TarFile, check: Check, only: Container[str] | None, is_volume: bool
    ) -> None:
        self._tar, self._check, self._only, self._is_volume = tar, check, only, is_volume
        self._linked: dict[tuple[int, int], str] = {}
        """The first name of each special file that has several. ``tarfile`` links only regular ones."""

    def add(self, parent: int, name: str, packed_as: str) -> None:
        """Add an entry of an open directory, and all below it.

        ``TarFile.add`` opens by path, so it would read whatever a task swaps in a link for, as root.
        """
        tar, path = self._tar, f"/proc/self/fd/{parent}/{name}"
        member = tar.gettarinfo(path, packed_as)
        self._check(packed_as, member)
        if member is None:  # a socket
            return
        cast(Any, tar).members.clear()  # it would remember every entry
        if self._is_volume and not member.islnk():
            self._describe(member, path)
        if member.isreg():
            with _opened(name, os.O_NONBLOCK, parent) as handle:
                if not stat.S_ISREG(os.fstat(handle).st_mode):
                    raise ValueError(f"{packed_as[:200]!r} was replaced while it was copied")
                self._describe_open(member, handle)
                with open(handle, "rb", closefd=False) as file:
                    tar.addfile(member, file)
        elif member.isdir():
            if packed_as.count("/") > DEPTH_MAX:
                raise ValueError(f"it has more than {DEPTH_MAX} levels of directories")
            with _opened(name, os.O_DIRECTORY, parent) as handle:
                self._describe_open(member, handle)
                tar.addfile(member)
                for each in sorted(os.listdir(handle)):  # noqa: PTH208  (an open directory)
                    below = f"{packed_as}/{each}"
                    if self._only is None or below.removeprefix(f"{TOP}/") in self._only:
                        self.add(handle, each, below)
        else:
            tar.addfile(member)

    def _describe(self, member: tarfile.TarInfo, path: str) -> None:
        facts, records = os.lstat(path), attributes.to_records(attributes.read(path))
        if facts.st_mtime_ns >= 0:
            records["mtime"] = "{}.{:09}".format(*divmod(facts.st_mtime_ns, 10**9))
        member.pax_headers = records
        if facts.st_nlink > 1 and not (member.isreg() or member.isdir()):
            first = self._linked.setdefault((facts.st_dev, facts.st_ino), member.name)
            if first != member.name:
                member.type, member.linkname, member.pax_headers = tarfile.LNKTYPE, first, {}

    def _describe_open(self, member: tarfile.TarInfo, handle: int) -> None:
        if not self._is_volume:
            return
        records = dict(member.pax_headers)
        with suppress(OSError):  # the file system has no flags
            flags = int.from_bytes(fcntl.ioctl(handle, _FS_IOC_GETFLAGS, bytes(8))[:4], sys.byteorder)
            if names := [name for flag, name in _FLAG_NAMES.items() if flags & flag]:
                records[FLAGS] = ",".join(names)
        if member.size:
            with suppress(OSError):  # it has been truncated, which reading will show
                if os.lseek(handle, 0, os.SEEK_HOLE) < member.size:
                    records.update([SPARSE])
            os.lseek(handle, 0, os.SEEK_SET)
        member.pax_headers = records


@contextmanager
def _opened(name: str, flags: int, parent: int | None = None) -> Iterator[int]:
    handle = os.open(name, flags | os.O_NOFOLLOW, dir_fd=parent)
    try:
        yield handle
    finally:
        os.close(handle)


def unpack(directory: Path, tar: TarReader) -> None:
    """Fill an empty directory, and touch nothing outside of it. Raises if metadata cannot be kept."""
    top, directories = directory.resolve(), list[tarfile.TarInfo]()
    attributes.remove_acls(str(top))

    def entries() -> Iterator[tarfile.TarInfo]:
        for member in tar:
            path = _new_path(top, member)
            if member.isreg() and (member.sparse is not None or SPARSE in member.pax_headers.items()):
                _write_sparse(path, member, tar.content(member))
            elif not _make_link(top, path, member):
                yield member.replace(name=str(path.relative_to(top)), deep=False)
            if member.isdir():  # last, or its default ACL would be inherited
                directories.append(member)
            elif not member.islnk():
                _restore_metadata(str(path), member)

    tar.extract(str(top), entries())
    for member in reversed(directories):
        _restore_metadata(str(_path_of(top, member.name)), member)


def extract(parent: Path, tar: TarReader, check: Callable[[tarfile.TarInfo], None]) -> None:
    """Create ``parent/data``, without attributes. ``check`` may change an entry, or raise."""
    top = parent.resolve() / TOP

    def entries() -> Iterator[tarfile.TarInfo]:
        for member in tar:
            check(member)
            if not _make_link(top, _new_path(top, member), member):
                yield member

    tar.extract(str(parent), entries())


def _path_of(top: Path, name: str) -> Path:
    first, *rest = name.split("/")
    path = top.joinpath(*rest)
    if first != TOP or ".." in rest or path.parent.resolve() != path.parent:
        raise ValueError(f"the archive names {name[:200]!r}, which is outside of the volume")
    return path


def _new_path(top: Path, member: tarfile.TarInfo) -> Path:
    path = _path_of(top, member.name)
    if os.path.lexists(path) and not (member.name == TOP and member.isdir()):
        raise ValueError(f"the archive names {member.name[:200]!r} twice")
    return path


def _make_link(top: Path, path: Path, member: tarfile.TarInfo) -> bool:
    """Return False if the entry is no link. If ``tarfile`` cannot make one, it goes on without."""
    if member.islnk():
        if not os.path.lexists(source := _path_of(top, member.linkname)):
            raise ValueError(f"the archive links to {member.linkname[:200]!r}, which it does not have")
        path.parent.mkdir(parents=True, exist_ok=True)
        os.link(source, path, follow_symlinks=False)
    elif member.issym():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.symlink_to(member.linkname)
        if os.geteuid() == 0:
            with suppress(OSError):  # as for files: a user namespace may lack the owner
                os.lchown(path, member.uid, member.gid)
    return member.islnk() or member.issym()


def _write_sparse(path: Path, member: tarfile.TarInfo, content: IO[bytes]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("xb") as file:
        while block := content.read(BLOCK_BYTES):
            if block.count(0) == len(block):
                file.seek(len(block), os.SEEK_CUR)
            else:
                file.write(block)
        file.truncate(member.size)


def _restore_metadata(path: str, member: tarfile.TarInfo) -> None:
    """Set what ``tarfile`` does not, and raise where it would go on silently."""
    is_root, facts = os.geteuid() == 0, os.lstat(path)
    if (facts.st_uid, facts.st_gid) != (member.uid, member.gid):
        try:
            os.lchown(path, member.uid, member.gid)
        except OSError as error:
            # Without root, tasks run as the agent's user, whose id differs between machines.
            if is_root or (member.isreg() and member.mode & SET_ID):
                owner = f"{member.uid}:{member.gid} ({error.strerror})"
                needs = "a file system that stores owners" if is_root else "an agent that runs as root"
                raise OSError(
                    f"cannot give {member.name[:200]!r} its owner {owner}: it needs {needs}"
                ) from None
    if wanted := attributes.from_records(member.pax_headers):
        if not member.issym():
            Path(path).chmod(0o700)  # setting an attribute takes the right to write
        attributes.write(path, wanted, member.name)
    if not member.issym() and (wanted or stat.S_IMODE(os.lstat(path).st_mode) != stat.S_IMODE(member.mode)):
        Path(path).chmod(stat.S_IMODE(member.mode))
    exact = _NANOSECONDS.fullmatch(member.pax_headers.get("mtime", ""))
    modified_ns = int(exact[1] + exact[2]) if exact else int(member.mtime * 10**9)
    os.utime(path, ns=(modified_ns, modified_ns), follow_symlinks=False)


def main(action: str) -> int:
    """Pack ``/data`` to standard output, or unpack standard input into it."""
    try:
        if action == UNPACK:
            unpack(Path("/", TOP), TarReader(sys.stdin.buffer, keeps_records=True))
            while sys.stdin.buffer.read(TAR_BUFFER_BYTES):  # the padding
                pass
        else:
            pack(Path("/", TOP), sys.stdout.buffer, top_only=action == PACK_TOP)
    except (OSError, ValueError, OverflowError, tarfile.TarError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    return 0
