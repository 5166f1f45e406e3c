"""Keeps a job's results on a second machine: once the job has succeeded, nothing would compute them again.

A task's end is reported when the other machine has synced its output, or none could take it. Copies are in a
store of their own, and give way to all else on their disk, so that they never cost a task its room.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import IO

import trio
from structlog.typing import FilteringBoundLogger

from agent.client.bulk import Remote
from agent.directories.collector import Collector
from agent.directories.model import Archive, ArchiveRequest, Source, is_output_of
from agent.directories.store import Full, LocalStore
from agent.host.room import NEARLY_FULL
from agent.sessions.frames import Kind, numbered
from agent.store import transfer
from agent.store.blobs import Owner, hashed
from agent.store.client import Away, put
from agent.store.keeper import RETRY_S, BundleKeeper
from agent.store.manifest import Entry, Manifest, StoreError
from agent.volumes.channel import Channel, Forbidden, Misdirected, upgrade
from agent.volumes.store import VolumeError
from cluster import keys
from cluster.records.jobs import Attempt
from journal.errors import JournalError, Unavailable
from journal.http import Reply, Request
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.policy import Caller
from journal.util.lazy import dataclass

PATH = "/job-copies"
SENDING_S_MIN, BYTES_PER_S_MIN = 15.0, 1 << 20
"""A slower machine is given up: the task's end waits for it."""


def owner_of_copies(team: str) -> Owner:
    """They are apart from the team's own content here, or they would take the quota that its tasks need."""
    return Owner(f"{team}/copies")


@dataclass(kw_only=True)
class CopySender:
    """Of one agent."""

    keeper: BundleKeeper
    store: LocalStore
    log: FilteringBoundLogger

    async def send(self, archive: Archive, size: int, task: str) -> str:
        """Return the instance that now has a copy of a saved output; "" if none has."""
        put_at = partial(self._put, archive, size, task)
        while True:
            try:
                return await self.keeper.to_another(self.keeper.instance, put_at, pools_too=False)
            except Unavailable:  # the task's end could not be reported either
                await trio.sleep(RETRY_S)
            except (StoreError, JournalError, OSError) as error:
                self.log.warning("output.not_copied", job=archive.job, task=task, reason=str(error))
                return ""

    async def _put(self, archive: Archive, size: int, task: str, instance: str, address: str) -> None:
        remote = Remote.at(self.keeper.access, instance, address, PATH)
        request = ArchiveRequest.of(self.keeper.cluster, [Source(archive, instance, size)], task)
        if (path := self.store.find(archive, size)) is None:
            raise StoreError("it is gone")
        with path.open("rb") as file:
            manifest = Manifest.of([await trio.to_thread.run_sync(hashed, file, path.name.encode())])
            file.seek(0)

            def copy(entry: Entry, target: IO[bytes]) -> None:
                transfer.copy_checked(file, target, entry)

            with trio.move_on_after(SENDING_S_MIN + size / BYTES_PER_S_MIN):
                return await put(remote, request, manifest, copy)
        raise Away(f"{remote.peer} took too long")


@dataclass(kw_only=True)
class CopyServer:
    """Takes the copies of other agents. The request is an HTTP upgrade, and then ``agent.store.transfer``."""

    keeper: BundleKeeper
    store: LocalStore
    collector: Collector
    audit: Audit
    log: FilteringBoundLogger
    _arriving: int = 0

    async def respond(self, request: Request) -> Reply:
        return await upgrade(request, ArchiveRequest, self._admit, self._serve, self.audit)

    async def give_way(self, wanted: int = 0) -> None:
        """Delete copies until the disk can spare ``wanted`` bytes, those of the largest jobs first."""
        size = await self.store.call(partial(self.store.shortage, wanted))
        for job, held in sorted(self.store.sizes().items(), key=lambda item: -item[1]):
            if size <= 0:
                return
            self.log.warning("job.copies_deleted", job=job, why=NEARLY_FULL)
            await self.store.call(partial(self.store.shrink, job, size))
            size -= held

    async def _admit(self, asked: ArchiveRequest, caller: Caller) -> None:
        keeper, who = self.keeper, caller.identity
        if keeper.access is not None and (who is None or who.role is not Role.AGENT):
            raise Forbidden("copies of jobs' outputs are sent by the role agent, over TLS")
        if asked.cluster != keeper.cluster:
            raise Misdirected(f"this agent is of cluster {keeper.cluster}")
        record = await keeper.journal.get(keys.open_attempt(keeper.cluster, asked.job, asked.reader or "-"))
        attempt = Attempt.unpack(record.value) if record else None
        if attempt is None or not is_output_of(asked, attempt) or (who and who.name != attempt.instance):
            raise Forbidden("it is not the output of an open attempt on the sender's machine")

    async def _serve(self, asked: ArchiveRequest, _caller: Caller, channel: Channel) -> None:
        [(archive, size)] = asked.archives()

        @asynccontextmanager
        async def arriving(manifest: Manifest) -> AsyncIterator[list[Entry]]:
            if [entry.size for entry in manifest.blobs] != [size]:
                raise StoreError(f"expected one archive of {size} bytes")
            async with self.room_for(size, evicting_for=archive.job):
                yield [*manifest.blobs]

        def add(owner: Owner, entries: Sequence[Entry], source: IO[bytes]) -> None:
            def write(file: IO[bytes]) -> int:
                transfer.copy_checked(source, file, entries[0])
                return size

            self.store.save(archive, write, owner)

        try:
            owner = owner_of_copies(await self.collector.team_of(archive.job))
            await transfer.receive(transfer.End(channel, Kind.OUTPUT), arriving, partial(add, owner))
            await channel.send_frames(numbered(Kind.EXIT, 0))
        except (StoreError, Full, VolumeError, JournalError, OSError) as error:
            await channel.fail(error)

    @asynccontextmanager
    async def room_for(self, size: int, *, evicting_for: str = "") -> AsyncIterator[None]:
        """``evicting_for``: a job for which others' copies may be deleted.

        Raises ``StoreError``, ``Full`` and ``JournalError``.
        """
        if self.store.shortage(self._arriving + size) > 0:  # it would have to give way at once
            raise StoreError(NEARLY_FULL)
        self._arriving += size
        try:
            if self.store.used + size > self.store.bytes_max:
                team = await self.collector.team_of(evicting_for) if evicting_for else None
                if team is None or not await self.collector.make_room(size, team):
                    raise Full(size, self.store.bytes_max)
            yield
        finally:
            self._arriving -= size
