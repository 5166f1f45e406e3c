"""Downloads archives from an agent (``agent.directories.serve``)."""

from collections.abc import Awaitable, Callable, Sequence

from agent.client.bulk import Remote
from agent.client.reach import AgentAway
from agent.directories.model import ArchiveRequest, Source
from agent.directories.serve import PATH
from agent.sessions.command import CannotRun
from agent.sessions.frames import Kind
from agent.volumes.archive import PIECE_BYTES
from agent.volumes.channel import Channel
from agent.volumes.store import VolumeError
from journal.security.access import Access

SILENT_S_MAX = 30.0

Take = Callable[[Source, int, bytes], Awaitable[None]]
"""Gets the bytes of an archive at an offset. It is complete once they reach its size."""


async def download(
    access: Access | None,
    instance: str,
    address: str,
    cluster: str,
    sources: Sequence[Source],
    take: Take,
    reader: str = "",
) -> list[Source]:
    """Pass on one of ``model.batches``; return those that the agent does not have. Raises ``AgentAway``."""
    remote = Remote.at(access, instance, address, PATH)
    try:
        async with remote.channel(ArchiveRequest.of(cluster, sources, reader)) as channel:
            return [source for source in sources if not await _receive(channel, source, take)]
    except (VolumeError, CannotRun) as error:
        raise AgentAway(f"{remote.peer}: {error}") from None


async def _receive(channel: Channel, source: Source, take: Take) -> bool:
    offset, piece = 0, bytearray()
    while (frame := await channel.receive_within(SILENT_S_MAX)).kind is Kind.OUTPUT:
        piece += frame.data
        if offset + len(piece) > source.size:
            raise VolumeError(f"it sent more than the {source.size} bytes of an archive")
        if len(piece) >= PIECE_BYTES and offset + len(piece) < source.size:
            await take(source, offset, bytes(piece))
            offset, piece = offset + len(piece), bytearray()
    if frame.kind is not Kind.EXIT:
        raise VolumeError(f"protocol error: unexpected frame of kind {frame.kind}")
    is_whole = frame.number == 0 and offset + len(piece) == source.size
    if is_whole:
        await take(source, offset, bytes(piece))
    return is_whole
