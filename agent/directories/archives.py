"""A job's directory as a tar file with a CRC-32 at its end. Packing and unpacking check the same rules.

All of this blocks. ``tick`` is called for each entry, and may raise to end the work.
"""

import os
import tarfile
import tempfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum
from functools import partial
from itertools import chain, count
from pathlib import Path
from typing import IO, NamedTuple

from agent.directories.model import WRITTEN
from agent.host.tars import TarReader
from agent.host.trees import remove
from agent.store.manifest import ENTRIES_MAX, PATH_BYTES_MAX, stays_inside
from agent.volumes.tree import TOP, extract, write_tar
from journal.util.files import is_dir, is_symlink, sync_path

MIB = 1 << 20
CHECKSUM_BYTES = 4


class Invalid(Exception):
    """A directory or an archive breaks a rule. The text goes on from its name."""


class Use(Enum):
    """What an archive is unpacked for, with the permissions that its files and its directories may keep."""

    INPUT = 0o555, 0o755
    CHECKPOINT = 0o777, 0o777
    DOWNLOAD = 0o775, 0o775


class TooLarge(Invalid):
    """Its files have more bytes than the limit."""


def over(bytes_max: int) -> str:
    return f"is over {bytes_max / MIB:g} MiB (synod agent --job-directory-mib)"


class _Rules:
    """Checks the entries of one archive, in their order."""

    def __init__(self, bytes_max: int, tick: Callable[[], None]) -> None:
        self._bytes_max, self._tick = bytes_max, tick
        self._size = 0
        self._kinds: dict[str, bytes] = {}

    def check(self, name: str, member: tarfile.TarInfo | None) -> None:
        self._tick()
        parent, _, last = name.rpartition("/")
        shown = repr(name.removeprefix(TOP + "/")[:200])
        if name == TOP:
            if member is None or not member.isdir():
                raise Invalid("is not a directory")
        elif last in ("", ".", "..") or self._kinds.get(parent) != tarfile.DIRTYPE:
            raise Invalid(f"has an entry outside of its directories: {shown}")
        if len(os.fsencode(name)) - len(f"{TOP}/") > PATH_BYTES_MAX:
            raise Invalid(f"has a path of more than {PATH_BYTES_MAX} bytes: {shown}")
        if member is None or member.sparse is not None or member.type not in _ALLOWED:
            raise Invalid(f"has a special file, {shown}: only files, directories and links are kept")
        if member.issym() and not stays_inside(member.linkname, depth=name.count("/") - 1):
            raise Invalid(f"has a link that may lead outside: {shown} -> {member.linkname[:200]!r}")
        if member.islnk() and self._kinds.get(member.linkname) != tarfile.REGTYPE:
            raise Invalid(f"has a hard link to something other than its files: {shown}")
        self._kinds[name] = member.type
        self._size += max(member.size, 0)
        if self._size > self._bytes_max:
            raise TooLarge(over(self._bytes_max))
        if len(self._kinds) > ENTRIES_MAX + 1:
            raise Invalid(f"has more than {ENTRIES_MAX} files, directories and links")


_ALLOWED = (tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE)


def link_within(directory: Path, aliases: Sequence[str], path: str, target: str) -> str | None:
    """Return a link's target in a form that holds wherever its directory is unpacked. None: it leads out.

    ``path``: of the link, below ``directory``. ``aliases``: other paths by which its task knew the directory.
    """
    if stays_inside(target, depth=path.count("/")):
        return target
    top = os.path.realpath(directory)
    known = (
        each for each in (top, str(directory.absolute()), *aliases) if f"{target}/".startswith(f"{each}/")
    )
    alias, parent = next(known, ""), os.path.dirname(f"{top}/{path}")  # noqa: PTH120
    target = os.path.join(parent, top + target.removeprefix(alias) if alias else target)  # noqa: PTH118
    if not alias or ".." in target.split("/"):  # otherwise a link to a link stays one
        target = os.path.realpath(target)
    return os.path.relpath(target, parent) if f"{target}/".startswith(f"{top}/") else None


class Tree(NamedTuple):
    """A directory to pack."""

    directory: Path
    aliases: Sequence[str] = ()
    """As for ``link_within``."""
    only: set[str] | None = None
    """As for ``write_tar``."""


def pack(
    directory: Path, file: IO[bytes], bytes_max: int, tick: Callable[[], None], aliases: Sequence[str] = ()
) -> int:
    """Write a directory's archive to an empty file; return its size. Raises ``Invalid`` and ``OSError``."""
    return pack_trees([Tree(directory, aliases)], file, bytes_max, tick)


def pack_trees(trees: Sequence[Tree], file: IO[bytes], bytes_max: int, tick: Callable[[], None]) -> int:
    """Do what ``pack`` does for the first tree, and put the others in it, as ``.written``, ``.written-2``…"""
    rules, size = _Rules(bytes_max, tick), 0

    def check(tree: Tree, top: str, name: str, member: tarfile.TarInfo | None) -> None:
        packed_as = top + name.removeprefix(TOP)
        if member is not None:
            if member.issym() and name != TOP:
                inside = link_within(
                    tree.directory, tree.aliases, name.removeprefix(f"{TOP}/"), member.linkname
                )
                member.linkname = inside or member.linkname
            elif member.islnk():
                member.linkname = top + member.linkname.removeprefix(TOP)
            member.name, member.mtime = packed_as, int(member.mtime)  # a fraction takes two more blocks
        rules.check(packed_as, member)

    names = chain([WRITTEN], (f"{WRITTEN}-{number}" for number in count(2)))
    free = (f"{TOP}/{name}" for name in names if not os.path.lexists(trees[0].directory / name))
    with _as_invalid("cannot be packed"):
        for tree, top in zip(trees, chain([TOP], free), strict=False):
            start = file.seek(max(size - 2 * tarfile.BLOCKSIZE, 0))  # over the blocks that end an archive
            size = start + write_tar(tree.directory, file, partial(check, tree, top), tree.only)
    file.truncate(size)  # tar's padding to 10 KiB would be most of a small output
    checksum = _checksum(file, size + CHECKSUM_BYTES, tick)
    return size + file.write(checksum.computed)


class Checksum:
    """Of an archive of ``size`` bytes that is read in pieces. Tar's own checksums do not cover contents."""

    def __init__(self, size: int) -> None:
        self._left, self._crc, self._stated = max(0, size - CHECKSUM_BYTES), 0, b""

    def update(self, piece: bytes) -> None:
        covered = piece[: self._left]
        self._crc, self._left = zlib.crc32(covered, self._crc), self._left - len(covered)
        self._stated += piece[len(covered) :]

    @property
    def computed(self) -> bytes:
        return self._crc.to_bytes(CHECKSUM_BYTES)

    @property
    def is_right(self) -> bool:
        return self._stated == self.computed


def _checksum(file: IO[bytes], size: int, tick: Callable[[], None]) -> Checksum:
    checksum = Checksum(size)
    file.seek(0)
    while piece := file.read(MIB):
        tick()
        checksum.update(piece)
    return checksum


def is_intact(archive: Path, tick: Callable[[], None] = lambda: None) -> bool:
    with archive.open("rb") as file:
        return _checksum(file, archive.stat().st_size, tick).is_right


def unpack(archive: Path, target: Path, use: Use, tick: Callable[[], None] = lambda: None) -> None:
    """Create ``target`` from an archive, whole or not at all. Raises ``Invalid`` and ``OSError``."""
    size = archive.stat().st_size
    rules, written = _Rules(size, tick), []
    file_mode, directory_mode = use.value
    owner = os.geteuid(), os.getegid()

    def check(member: tarfile.TarInfo) -> None:
        rules.check(member.name, member)
        member.mode = (
            member.mode & directory_mode | 0o700 if member.isdir() else member.mode & file_mode | 0o400
        )
        if member.name == TOP and use is Use.DOWNLOAD:
            member.mode = 0o755  # its task got it open to all
        if use is not Use.CHECKPOINT:
            member.uid, member.gid = owner
        elif not member.issym():
            written.append(member.name)

    staging = Path(tempfile.mkdtemp(prefix=".unpack-", dir=target.parent))
    try:
        with archive.open("rb") as file, _as_invalid("is damaged"):
            if not is_intact(archive, tick):
                raise Invalid("is damaged: its checksum is wrong")
            extract(staging, TarReader(file, length=size - CHECKSUM_BYTES), check)
        # The task's agent saves a checkpoint again after a power loss, in place of the intact one.
        for name in written:
            tick()
            sync_path(staging / name)
        if not is_dir(staging / TOP):
            raise Invalid("is damaged: it is empty")
        (staging / TOP).rename(target)
    finally:
        remove(staging)


def as_array(output: Path) -> None:
    """Make an array's only output, which is in ``STEP``, appear in ``STEP/0`` too.

    One link does that. With a link for each entry ``cp -r`` would copy links, and with hard links ``find``
    would see every file twice.
    """
    if not os.path.lexists(only := output / "0"):
        only.symlink_to(".")
    elif not (is_symlink(only) and only.readlink() == Path()):  # else a step has passed its input on
        (array := Path(tempfile.mkdtemp(dir=output.parent))).chmod(0o755)
        for name in {entry.name for entry in output.iterdir()} - {"0"}:
            (array / name).symlink_to(f"0/{name}")
        output.rename(array / "0")
        array.rename(output)


@contextmanager
def _as_invalid(what: str) -> Iterator[None]:
    try:
        yield
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as error:
        raise Invalid(f"{what}: {error}") from None
