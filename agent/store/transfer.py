"""Protocol for sending a bundle from its holder to a receiver. Either side may open the connection.

1. The holder sends the manifest.
2. The receiver answers with the SHA-256 of each blob that it lacks.
3. The holder sends those, one after the other.

An empty frame ends each of the three. Functions raise ``StoreError``, ``VolumeError`` and ``OSError``.
"""

import hashlib
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import IO, NamedTuple, cast

import trio

from agent.sessions.frames import Frame, Kind
from agent.store.manifest import MANIFEST_BYTES_MAX, Entry, Manifest, StoreError, shown
from agent.volumes.archive import PIECE_BYTES, Reader, Writer
from agent.volumes.channel import STALL_S_MAX, Channel

HASH_BYTES = 32
_SENDING, _RECEIVING = trio.CapacityLimiter(64), trio.CapacityLimiter(64)
"""A transfer has a thread for as long as its peer takes. The agent's other work must not wait for it."""


class Changed(StoreError):
    """A file does not have the content that its manifest says."""


class End(NamedTuple):
    """One side of a connection, with the kind of frame that it sends."""

    channel: Channel
    kind: Kind
    silent_s_max: float = STALL_S_MAX

    async def finish(self, data: bytes = b"") -> None:
        await self.channel.send(self.kind, data)
        await self.channel.send_frames(Frame(self.kind))

    async def piece(self) -> bytes:
        frame = await self.channel.receive_within(self.silent_s_max)
        if frame.kind is Kind.FAILED:
            raise StoreError(frame.data.decode(errors="replace"))
        return b"" if frame.kind is Kind.EXIT else frame.data

    async def message(self) -> bytes:
        data = bytearray()
        while piece := await self.piece():
            data += piece
            if len(data) > MANIFEST_BYTES_MAX:
                raise StoreError(f"a message has more than {MANIFEST_BYTES_MAX >> 20} MiB")
        return bytes(data)


async def send(
    end: End,
    manifest: Manifest,
    copy: Callable[[Entry, IO[bytes]], None],
    on_start: Callable[[Sequence[Entry]], None] = lambda _missing: None,
) -> None:
    """``copy`` writes a blob, in a thread."""
    await end.finish(manifest.packed)
    answer = await end.message()
    lacking = {answer[start : start + HASH_BYTES] for start in range(0, len(answer), HASH_BYTES)}
    on_start(missing := [entry for entry in manifest.blobs if entry.content in lacking])

    def write() -> None:
        writer = Writer(partial(end.channel.send, end.kind))
        for entry in missing:
            copy(entry, cast(IO[bytes], writer))
        writer.flush()

    await trio.to_thread.run_sync(write, limiter=_SENDING)
    await end.finish()


async def receive(
    end: End,
    arriving: Callable[[Manifest], AbstractAsyncContextManager[list[Entry]]],
    add: Callable[[Sequence[Entry], IO[bytes]], None],
) -> Manifest:
    """See ``Bundles`` for both functions."""
    manifest = await trio.to_thread.run_sync(Manifest.unpack, await end.message())
    async with arriving(manifest) as missing:
        await end.finish(b"".join(entry.content for entry in missing))
        reader = Reader(end.piece)
        await trio.to_thread.run_sync(add, missing, cast(IO[bytes], reader), limiter=_RECEIVING)
        if await trio.to_thread.run_sync(reader.read, 1, limiter=_RECEIVING):
            raise StoreError("more was sent than was asked for")
    return manifest


def copy_checked(
    source: IO[bytes], target: IO[bytes], entry: Entry, advance: Callable[[int], object] = int
) -> None:
    """Copy as many bytes as an entry has: a log may have grown since. Raises ``Changed``. Blocks."""
    content, left = hashlib.sha256(), entry.size
    while left and (piece := source.read(min(left, PIECE_BYTES))):
        content.update(piece)
        target.write(piece)
        left -= len(piece)
        advance(len(piece))
    if left or content.digest() != entry.content:
        raise Changed(f"{shown(entry.path)} changed while it was sent")
