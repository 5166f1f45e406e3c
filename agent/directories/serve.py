"""Sends archives to other agents, and to ``synod job fetch``.

The request is an HTTP upgrade, as for volumes. For each archive in turn, the response has ``OUTPUT`` frames
and then ``EXIT``: with 0, or with ``MISSING``. It ends early if the shared file system fails, so that the
caller tries again: the archive may still be there.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from agent.directories.archives import Checksum
from agent.directories.model import Archive, ArchiveRequest, is_kept_by, is_needed
from agent.directories.sources import Sources
from agent.directories.store import Store
from agent.sessions.frames import Kind, numbered
from agent.volumes.channel import Channel, Forbidden, Misdirected, upgrade
from agent.volumes.store import VolumeError
from cluster import keys
from cluster.records.bundles import Bundle
from cluster.records.jobs import Attempt, recent_job
from journal.client import Journal
from journal.http import Reply, Request
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.policy import Caller
from journal.util.lazy import dataclass

PATH = "/job-archives"
MISSING = 1


@dataclass
class ArchiveServer:
    """Of one agent. ``secure``: it has an identity, and checks that of its callers."""

    journal: Journal
    cluster: str
    stores: Sequence[Store]
    """On this machine."""
    shared: Store | None
    audit: Audit
    secure: bool
    sources: Sources
    on_damage: Callable[[Store, Archive], None]
    """Hears of each archive that was deleted because it was damaged."""

    async def respond(self, request: Request) -> Reply:
        return await upgrade(request, ArchiveRequest, self._admit, self._serve, self.audit)

    async def _admit(self, asked: ArchiveRequest, caller: Caller) -> None:
        if self.secure and (why := await self._why_not(caller, asked)):
            raise Forbidden(why)
        if asked.cluster != self.cluster:
            raise Misdirected(f"this agent is of cluster {self.cluster}")

    async def _why_not(self, caller: Caller, asked: ArchiveRequest) -> str:
        who = caller.identity
        if who is not None and who.role in (Role.OPERATOR, Role.API):
            return ""
        if who is None or who.role is not Role.AGENT:
            return "jobs' data is read by the roles operator, api and agent, over TLS"
        why = f"no task on instance {who.name} needs this {asked.content} of step {asked.step}"
        if not asked.reader:
            return why
        wanted = [keys.job(self.cluster, asked.job), keys.open_attempt(self.cluster, asked.job, asked.reader)]
        job, attempt = (await self.journal.get_many(wanted)).records
        if job is None:
            return why
        if attempt is None:
            return "" if await self._is_kept_by(who.name, asked) else why
        reader = Attempt.unpack(attempt.value)
        step = recent_job(job.value).step(reader.step)
        return "" if reader.instance == who.name and step and is_needed(asked, reader, step) else why

    async def _is_kept_by(self, instance: str, asked: ArchiveRequest) -> bool:
        record = await self.journal.get(keys.Kind.RESULTS.key(self.cluster, asked.job, asked.reader))
        if record is None:
            return False
        results = Bundle.unpack(record.value)
        return is_kept_by(instance, asked, results, await self.sources.outputs(asked.job, results.step))

    async def _serve(self, asked: ArchiveRequest, _caller: Caller, channel: Channel) -> None:
        with suppress(VolumeError, OSError):  # the caller has gone, or the shared file system has failed
            for archive, size in asked.archives():
                sent, checksum = 0, Checksum(size)
                while sent < size and (piece := await self._piece(archive, size, sent)):
                    await channel.send(Kind.OUTPUT, piece)
                    sent += len(piece)
                    checksum.update(piece)
                for store in () if sent == size and checksum.is_right else self.stores:
                    if await store.call(partial(store.delete_if_damaged, archive)):
                        self.on_damage(store, archive)
                # An agent checks for itself. The API does not, and would not ask for another copy.
                is_whole = sent == size and (bool(asked.reader) or checksum.is_right)
                await channel.send_frames(numbered(Kind.EXIT, 0 if is_whole else MISSING))

    async def _piece(self, archive: Archive, size: int, offset: int) -> bytes:
        """Return the next bytes of an archive; none if it is gone, or this machine's disk fails."""
        for store in self.stores:
            with suppress(OSError):
                if piece := await store.piece(archive, size, offset):
                    return piece
        return await self.shared.piece(archive, size, offset) if self.shared else b""
