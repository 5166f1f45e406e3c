"""A volume as a tar stream whose one top directory is ``data``, as the Docker engine writes and reads it.

``tarfile`` blocks, so it runs in a thread and reaches the stream through trio.
"""

from __future__ import annotations

import hashlib
import io
import os
import posixpath
import stat
import tarfile
from collections.abc import Awaitable, Callable, Container, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO, Any, NamedTuple, cast

import trio

from agent.host.folder import VOLUME_DATA
from agent.host.tars import TarReader
from agent.volumes.store import Export, Receive, Send, VolumeError
from journal.program.process import leaves

Check = Callable[[str, tarfile.TarInfo | None], None]
"""Gets each entry, with its name, before it is packed; None for a socket. It may change it, or raise."""
TOP = VOLUME_DATA
PIECE_BYTES = 1024 * 1024
"""What passes between trio and the thread at a time: each passage waits for both to be scheduled."""
TAR_BUFFER_BYTES = 32 * 1024
"""Small, because ``tarfile`` copies its whole buffer at every write."""
BLOCK_BYTES = 4096
DEPTH_MAX = 256
"""Directories within one another. Each takes an open file while it is packed."""


class Damaged(VolumeError):
    """A stream is no tar archive, or not all of one."""


class Checksum(NamedTuple):
    """Of names, types, owners, modes, link targets, and the files' content and modification times."""

    sha256: str
    entries: int
    size: int


async def pack(directory: Path, send: Send) -> None:
    """Send a directory. Links are not followed; sockets are left out."""

    def run() -> None:
        writer = Writer(send)
        write_tar(directory.resolve(), cast(IO[bytes], writer), lambda _name, _member: None)
        writer.flush()

    await _in_thread(run)


def write_tar(directory: Path, file: IO[bytes], check: Check, only: Container[str] | None = None) -> int:
    """Write a directory's archive; return its size without the padding at its end. Blocks.

    ``only``: the paths below it to take, if not all.
    """
    with (
        _opened(str(directory.parent), os.O_PATH) as parent,
        tarfile.open(fileobj=file, mode="w|", bufsize=TAR_BUFFER_BYTES) as tar,
    ):
        _add(tar, parent, directory.name, TOP, check, only)
    return tar.offset


def _add(
    tar: tarfile.TarFile, parent: int, name: str, packed_as: str, check: Check, only: Container[str] | None
) -> None:
    """Add an entry of an open directory, and all below it.

    ``TarFile.add`` opens by path, so it would read whatever a task swaps in a link for, as root.
    """
    member = tar.gettarinfo(f"/proc/self/fd/{parent}/{name}", packed_as)
    check(packed_as, member)
    if member is None:  # a socket
        return
    cast(Any, tar).members.clear()  # it would remember every entry
    if member.isreg():
        with _opened(name, os.O_NONBLOCK, parent) as handle:
            if not stat.S_ISREG(os.fstat(handle).st_mode):
                raise VolumeError(f"{packed_as[:200]!r} was replaced while it was copied")
            with open(handle, "rb", closefd=False) as file:
                tar.addfile(member, file)
        return
    tar.addfile(member)
    if member.isdir():
        if packed_as.count("/") > DEPTH_MAX:
            raise VolumeError(f"it has more than {DEPTH_MAX} levels of directories")
        with _opened(name, os.O_DIRECTORY, parent) as handle:
            for each in sorted(os.listdir(handle)):  # noqa: PTH208  (an open directory)
                below = f"{packed_as}/{each}"
                if only is None or below.removeprefix(f"{TOP}/") in only:
                    _add(tar, handle, each, below, check, only)


@contextmanager
def _opened(name: str, flags: int, parent: int | None = None) -> Iterator[int]:
    handle = os.open(name, flags | os.O_NOFOLLOW, dir_fd=parent)
    try:
        yield handle
    finally:
        os.close(handle)


async def unpack(parent: Path, receive: Receive) -> None:
    """Unpack a stream into ``parent/data``, with owners and modes, and nothing outside of it."""
    await _in_thread(lambda: extract(parent, TarReader(Reader(receive)), lambda _member: None))


def extract(parent: Path, tar: TarReader, check: Callable[[tarfile.TarInfo], None]) -> None:
    """Do what ``unpack`` does, from a file. ``check`` may change an entry, or raise. Blocks."""
    tar.extract(str(parent), _confined(tar, parent.resolve(), check))


async def checksum(receive: Receive) -> Checksum:
    """Return the checksum of a stream. It does not depend on the order of entries."""

    def run() -> Checksum:
        total = entries = size = 0
        for member in (tar := TarReader(Reader(receive))):
            what = (member.name, member.type, member.uid, member.gid, member.mode & 0o7777, member.linkname)
            modified = int(member.mtime) if member.isreg() else 0
            digest = hashlib.sha256(ascii((what, modified, member.devmajor, member.devminor)).encode())
            content = tar.content(member) if member.isreg() else None
            while content is not None and (piece := content.read(TAR_BUFFER_BYTES)):
                digest.update(piece)
            total += int.from_bytes(digest.digest(), "big")
            entries, size = entries + 1, size + member.size
        return Checksum(f"{total % (1 << 256):064x}", entries, size)

    return await _in_thread(run)


async def require_whole(receive: Receive) -> int:
    """Return about how much disk a stream takes unpacked. Raises ``Damaged`` unless it is one archive."""

    def run() -> int:
        tar = TarReader(Reader(receive))
        blocks = sum(-(-member.size // BLOCK_BYTES) + member.isdir() for member in tar)
        tar.require_end()
        return blocks * BLOCK_BYTES

    return await _in_thread(run)


async def verified(export: Export, send: Send) -> None:
    """Pass a stream on; raise ``Damaged`` unless it was all of one archive."""

    async def send_twice(check: Send, piece: bytes) -> None:
        await send(piece)
        await check(piece)

    await piped(lambda check: export(partial(send_twice, check)), require_whole)


def has_files(whole: bytes) -> bool:
    """Say whether a small archive has more than directories, such as a new disk's ``lost+found``."""
    try:
        return any(not member.isdir() for member in TarReader(io.BytesIO(whole)))
    except tarfile.TarError as error:
        raise Damaged(f"the archive is damaged: {error}") from None


def top_at(directory: Path) -> tarfile.TarInfo:
    """Return the entry of a volume's own directory. Raises ``OSError``."""
    top, about = tarfile.TarInfo(TOP), directory.stat()
    top.type, top.mode, top.uid, top.gid = tarfile.DIRTYPE, about.st_mode, about.st_uid, about.st_gid
    return top


async def top_of(export: Export) -> tarfile.TarInfo:
    """The same from the beginning of a stream. The rest is not read."""
    beginning = bytearray()

    async def keep(piece: bytes) -> None:
        beginning.extend(piece)
        if len(beginning) >= tarfile.RECORDSIZE:
            scope.cancel()
        await trio.lowlevel.checkpoint()

    with trio.CancelScope() as scope:
        await export(keep)
    with suppress(tarfile.TarError, StopIteration):
        return next(iter(TarReader(io.BytesIO(beginning))))
    raise VolumeError("its directory cannot be read")


async def put_below(top: tarfile.TarInfo, send: Send, receive: Receive) -> set[str]:
    """Turn somebody's archive of a volume's files into one of ours. What ``unpack`` would refuse raises.

    A task wrote it and root will unpack it, so it brings no devices and no set-id programs.
    Returns the names at its top.
    """

    def run() -> set[str]:
        source, writer = TarReader(Reader(receive)), Writer(send)
        is_directory = {TOP: True}
        with tarfile.open(fileobj=cast(IO[bytes], writer), mode="w|", bufsize=TAR_BUFFER_BYTES) as tar:
            tar.addfile(top)
            for member in source:
                member.name = name = _below_top(member.name)
                if member.isdir() and is_directory.get(name):
                    continue
                above = name
                while (above := posixpath.dirname(above)) and above not in is_directory:
                    is_directory[above] = True
                if name in is_directory or not is_directory[above]:
                    raise tarfile.ReadError(f"it names {name[:200]!r} twice, or below a file or a link")
                if member.ischr() or member.isblk():
                    raise tarfile.ReadError(f"{name[:200]!r} is a device")
                if not member.isdir():
                    member.mode &= ~(stat.S_ISUID | stat.S_ISGID)
                if member.islnk():
                    member.linkname = _below_top(member.linkname)
                    if is_directory.get(member.linkname, True):
                        raise tarfile.ReadError(f"{name[:200]!r} links to a file that it does not have")
                is_directory[name] = member.isdir()
                content = source.content(member) if member.isreg() else None
                member.type = tarfile.REGTYPE if content else member.type  # a sparse file's holes are filled
                tar.addfile(member, content)
                cast(Any, tar).members.clear()
            source.require_end()
        writer.flush()
        return {name.split("/")[1] for name in is_directory if name != TOP}

    return await _in_thread(run)


def _below_top(name: str) -> str:
    if name.startswith("/") or ".." in name.split("/"):
        raise tarfile.ReadError(f"it names {name[:200]!r}, which is outside of the volume")
    return posixpath.normpath(f"{TOP}/{name}")


async def piped[T](export: Export, consume: Callable[[Receive], Awaitable[T]]) -> T:
    """Feed what ``export`` sends to ``consume``, and return its result. Raises the first error of either."""
    into, out_of = trio.open_memory_channel[bytes](2)

    async def send(piece: bytes) -> None:
        if piece:
            await into.send(piece)

    async def produce() -> None:
        await export(send)
        into.close()

    async def receive() -> bytes:
        return await anext(out_of, b"")

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(produce)
            result = await consume(receive)
            while await receive():  # a tar ends with padding that no reader needs
                pass
    except ExceptionGroup as group:
        raise leaves(group)[0] from None
    return result


def _confined(
    tar: TarReader, parent: Path, check: Callable[[tarfile.TarInfo], None]
) -> Iterator[tarfile.TarInfo]:
    """Yield the entries of a stream; raise ``VolumeError`` at one that would touch anything outside.

    Links are made here. Where ``tarfile`` cannot make one, as on a full disk, it goes on without.
    """

    def place(name: str) -> Path:
        parts = name.split("/")
        path = parent.joinpath(*parts)
        if parts[0] != TOP or ".." in parts or path.parent.resolve() != path.parent:
            raise VolumeError(f"the archive names {name[:200]!r}, which is outside of the volume")
        return path

    for member in tar:
        check(member)
        path = place(member.name)
        if os.path.lexists(path) and not (member.name == TOP and member.isdir()):
            raise VolumeError(f"the archive names {member.name[:200]!r} twice")
        if member.islnk():
            if not os.path.lexists(source := place(member.linkname)):
                raise VolumeError(f"the archive links to {member.linkname[:200]!r}, which it does not have")
            os.link(source, path, follow_symlinks=False)
        elif member.issym():
            path.symlink_to(member.linkname)
            if os.geteuid() == 0:
                with suppress(OSError):  # as for files: a user namespace may lack the owner
                    os.lchown(path, member.uid, member.gid)
        else:
            yield member


async def _in_thread[T](run: Callable[[], T]) -> T:
    try:
        return await trio.to_thread.run_sync(run)
    except tarfile.TarError as error:
        raise Damaged(f"the archive is damaged: {error}") from None
    except (OSError, ValueError, OverflowError) as error:
        raise VolumeError(str(error)) from None


class Writer:
    """A file for a thread, over a stream."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._buffer = bytearray()

    def write(self, data: bytes) -> int:
        self._buffer += data
        if len(self._buffer) >= PIECE_BYTES:
            self.flush()
        return len(data)

    def flush(self) -> None:
        piece, self._buffer = bytes(self._buffer), bytearray()
        trio.from_thread.run(self._send, piece)


class Reader:
    """The same the other way."""

    def __init__(self, receive: Receive) -> None:
        self._receive = receive
        self._buffer = bytearray()
        self._ended = False

    def read(self, size: int) -> bytes:
        if len(self._buffer) < size and not self._ended:
            trio.from_thread.run(self._fill, max(size, PIECE_BYTES))
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    async def _fill(self, size: int) -> None:
        while len(self._buffer) < size and not self._ended:
            piece = await self._receive()
            self._buffer += piece
            self._ended = not piece
