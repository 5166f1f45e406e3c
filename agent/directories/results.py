"""Makes up for a lost copy of results, when the API asks for that (``api.bundles.upkeep``).

A record of ``Kind.RESULTS`` stands for a step's outputs that one machine saved and passed to one other.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import IO

import trio
from structlog.typing import FilteringBoundLogger

from agent.client.reach import AgentAway
from agent.directories.archives import is_intact
from agent.directories.copies import CopyServer, owner_of_copies
from agent.directories.fetcher import Fetcher
from agent.directories.model import Source, batches
from agent.directories.sources import Sources
from agent.directories.store import Full
from agent.sessions.frames import Kind, numbered
from agent.store.manifest import StoreError
from agent.store.request import BundleRequest, Operation
from agent.volumes.channel import Channel, Forbidden, Misdirected, upgrade
from agent.volumes.store import VolumeError
from cluster import keys
from cluster.codec import RecordInvalid
from cluster.records.bundles import Bundle
from journal.errors import JournalError
from journal.http import Reply, Request
from journal.lazy import dataclass
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.policy import Caller


@dataclass(kw_only=True)
class ResultServer:
    """Of one agent."""

    fetcher: Fetcher
    sources: Sources
    copies: CopyServer
    audit: Audit
    log: FilteringBoundLogger

    async def respond(self, request: Request) -> Reply:
        return await upgrade(request, BundleRequest, self._admit, self._serve, self.audit)

    async def _admit(self, asked: BundleRequest, caller: Caller) -> None:
        await trio.lowlevel.checkpoint()
        fetcher, who = self.fetcher, caller.identity
        if fetcher.access is not None and (who is None or who.role not in (Role.OPERATOR, Role.API)):
            raise Forbidden("results are copied for the roles operator and api, over TLS")
        is_results = asked.key.encode().startswith(keys.Kind.RESULTS.key(fetcher.cluster))
        if (asked.instance, asked.operation, is_results) != (fetcher.instance, Operation.COPY, True):
            raise Misdirected(
                f"this copies results of cluster {fetcher.cluster} to instance {fetcher.instance}"
            )

    async def _serve(self, asked: BundleRequest, _caller: Caller, channel: Channel) -> None:
        try:
            if record := await self.fetcher.journal.get(asked.key.encode()):
                await self._copy(asked.key.rpartition("/")[2], Bundle.unpack(record.value))
            await channel.send_frames(numbered(Kind.EXIT, 0))
        except (StoreError, Full, VolumeError, JournalError, RecordInvalid, OSError) as error:
            await channel.fail(error)

    async def _copy(self, name: str, results: Bundle) -> None:
        """Succeed once all are here that any machine may still have."""
        fetcher, keeper, stores = self.fetcher, self.copies.keeper, (self.fetcher.store, self.copies.store)
        outputs = await self.sources.outputs(results.job, results.step)
        sources = [it for it in outputs if (it.instance, it.copy) == results.saved_on]
        pending = await fetcher.in_thread(
            lambda: dict.fromkeys(
                it for it in sources if not any(store.find(it.archive, it.size) for store in stores)
            )
        )
        owner, away = owner_of_copies(results.team), ""

        def take(source: Source, file: Path) -> None:
            def write(target: IO[bytes]) -> int:
                with file.open("rb") as received:
                    shutil.copyfileobj(received, target)
                return source.size

            if is_intact(file):  # or the other machine may have a better one
                self.copies.store.save(source.archive, write, owner)
                del pending[source]

        for holder in keeper.likeliest({*results.homes, *results.saved_on} - {"", fetcher.instance}):
            try:
                for batch in batches(pending):
                    # Nothing is evicted: it might be the last copy of something else.
                    async with self.copies.room_for(sum(it.size for it in batch)):
                        await fetcher.download(holder, list(batch), name, take)
            except AgentAway as error:
                away = str(error)
                keeper.note_failure(holder)
        if pending and away:
            raise StoreError(away)
        if pending:
            self.log.warning("results.lost", job=results.job, step=results.step, outputs=len(pending))
