"""A volume as a stream: the tar archive of ``agent.volumes.tree``, its checksum, and dumps.

``tarfile`` blocks, so it runs in a thread and reaches the stream through trio.
"""

import hashlib
import io
import posixpath
import tarfile
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import IO, Any, NamedTuple, cast

import trio

from agent.host.tars import TarReader
from agent.volumes import attributes, tree
from agent.volumes.store import Export, Receive, Send, VolumeError
from agent.volumes.tree import BLOCK_BYTES, TAR_BUFFER_BYTES, TOP
from journal.program.process import leaves

PIECE_BYTES = 1024 * 1024
"""What passes between trio and the thread at a time: each passage waits for both to be scheduled."""


class Damaged(VolumeError):
    """A stream is no tar archive, or not all of one."""


class Checksum(NamedTuple):
    """Of names, types, owners, modes, link targets, modification times, extended attributes and content."""

    sha256: str
    entries: int
    size: int


async def pack(directory: Path, send: Send, *, top_only: bool = False) -> None:
    """Send a directory; with ``top_only``, nothing that is in it."""

    def run() -> None:
        writer = Writer(send)
        tree.pack(directory, cast(IO[bytes], writer), top_only=top_only)
        writer.flush()

    await _in_thread(run)


async def unpack(directory: Path, receive: Receive) -> None:
    """Unpack a stream into an empty directory, with all metadata, and nothing outside of it."""
    await _in_thread(lambda: tree.unpack(directory, TarReader(Reader(receive), keeps_records=True)))


async def checksum(receive: Receive) -> Checksum:
    """Return the checksum of a stream. It does not depend on the order of entries.

    Raises ``VolumeError`` for a file that no copy can equal.
    """

    def run() -> Checksum:
        total = entries = size = 0
        for member in (tar := TarReader(Reader(receive), keeps_records=True)):
            if tree.FLAGS in member.pax_headers:
                raise VolumeError(
                    f"{member.name[:200]!r} is immutable or append-only, and its copy would not be:"
                    " clear that with `chattr -ia`"
                )
            what = (member.name, member.type, member.uid, member.gid, member.mode & 0o7777, member.linkname)
            extended = sorted(attributes.from_records(member.pax_headers).items())
            metadata = (what, int(member.mtime), member.devmajor, member.devminor, extended)
            digest = hashlib.sha256(ascii(metadata).encode())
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


async def visit(look: Callable[[tarfile.TarInfo], None], receive: Receive) -> None:
    """Call ``look`` with each entry of a stream and its PAX records, in a thread."""

    def run() -> None:
        for member in TarReader(Reader(receive), keeps_records=True):
            look(member)

    await _in_thread(run)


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


async def top_of(export: Export) -> tarfile.TarInfo:
    """Return the entry of a volume's own directory, from an export of nothing else."""

    def first_entry(receive: Receive) -> tarfile.TarInfo:
        for entry in TarReader(Reader(receive), keeps_records=True):
            return entry
        raise VolumeError("its directory cannot be read")

    return await piped(export, lambda receive: _in_thread(partial(first_entry, receive)))


async def put_below(top: tarfile.TarInfo, send: Send, receive: Receive) -> set[str]:
    """Turn somebody's archive of a volume's files into one of ours. What ``unpack`` would refuse raises.

    A task wrote it and root will unpack it, so it may bring no devices and no privileged programs.
    Returns the names at its top.
    """

    def run() -> set[str]:
        source, writer = TarReader(Reader(receive), keeps_records=True), Writer(send)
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
                member.pax_headers = _records_of_dumped(member)
                if member.islnk():
                    member.linkname = _below_top(member.linkname)
                    if is_directory.get(member.linkname, True):
                        raise tarfile.ReadError(f"{name[:200]!r} links to a file that it does not have")
                is_directory[name] = member.isdir()
                content = source.content(member) if member.isreg() else None
                member.type = tarfile.REGTYPE if content else member.type  # holes are sent as zeros
                tar.addfile(member, content)
                cast(Any, tar).members.clear()
            source.require_end()
        writer.flush()
        return {name.split("/")[1] for name in is_directory if name != TOP}

    return await _in_thread(run)


def _records_of_dumped(member: tarfile.TarInfo) -> dict[str, str]:
    """Return the PAX records that a dump's entry keeps. Raises ``VolumeError`` for what it cannot keep."""
    extended, shown = attributes.from_records(member.pax_headers), repr(member.name[:200])
    if any(map(attributes.is_privileged, extended)) or (member.mode & tree.SET_ID and not member.isdir()):
        raise VolumeError(
            f"{shown} has a set-id bit, a capability or another attribute that only root may set, which is"
            " not taken from a task: leave it out of the dump, or back up without --dump"
        )
    access, default = (member.pax_headers.get(f"SCHILY.acl.{kind}", "") for kind in ("access", "default"))
    if ("mask:" in access or default.strip()) and not extended.keys() & attributes.ACLS:
        raise VolumeError(f"{shown} has an ACL in text form: give tar --xattrs in place of --acls")
    return attributes.to_records(extended) | dict([tree.SPARSE] if member.sparse is not None else [])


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
