"""Replaces a lost copy of results when ``synod.api.bundles.upkeep`` asks, and a damaged one at once.

A record of ``Kind.RESULTS`` stands for a step's outputs that one machine saved and passed to one other.
"""

import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import field
from functools import partial
from itertools import product
from pathlib import Path
from typing import IO
from weakref import WeakValueDictionary

import trio
from structlog.typing import FilteringBoundLogger

from agent.client.reach import AgentAway
from agent.directories.archives import is_intact
from agent.directories.collector import COLLECT_S
from agent.directories.copies import CopyServer, owner_of_copies
from agent.directories.fetcher import Fetcher
from agent.directories.model import Archive, Content, Source, batches
from agent.directories.sources import Sources
from agent.directories.store import Full, Store
from agent.sessions.frames import Kind, numbered
from agent.store.blobs import OverQuota, Owner
from agent.store.manifest import StoreError
from agent.store.request import BundleRequest, Operation
from agent.volumes.channel import Channel, Forbidden, Misdirected, upgrade
from agent.volumes.store import VolumeError
from cluster import keys
from cluster.codec import RecordInvalid
from cluster.records.bundles import Bundle
from journal.errors import JournalError
from journal.http import Reply, Request
from journal.offers import prefix_range
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.policy import Caller
from journal.util.lazy import dataclass

VERIFY_S = 86_400.0
"""How often results are read to find damage that no download has met."""
FAILURES = (StoreError, Full, VolumeError, JournalError, RecordInvalid, OSError)


@dataclass(kw_only=True)
class ResultServer:
    """Of one agent."""

    fetcher: Fetcher
    sources: Sources
    copies: CopyServer
    audit: Audit
    log: FilteringBoundLogger
    _damaged: dict[Archive, Store] = field(default_factory=dict)
    """Outputs that were deleted and are yet to be fetched again, each with the store that had it."""
    _has_news: trio.Event = field(default_factory=trio.Event)
    _verified_at: dict[str, float] = field(default_factory=dict)
    _turns: WeakValueDictionary[str, trio.Lock] = field(default_factory=WeakValueDictionary)
    """Both by the key of a record."""

    def note_damage(self, store: Store, archive: Archive) -> None:
        self.log.warning("job.data_damaged", job=archive.job, step=archive.step, index=archive.task_index)
        if archive.content is Content.OUTPUT:
            self._damaged[archive] = store
            self._has_news.set()

    async def keep_repaired(self) -> None:
        """Fetch damaged results again, until cancelled. A failure is retried, and holds up no other step."""
        while True:
            with trio.move_on_after(COLLECT_S if self._damaged else float("inf")):
                await self._has_news.wait()
            self._has_news = trio.Event()
            for job, step in {(archive.job, archive.step) for archive in self._damaged}:
                try:
                    await self._repair(job, step)
                except FAILURES as error:
                    self.log.warning("results.not_repaired", job=job, step=step, reason=str(error))

    async def _repair(self, job: str, step: str) -> None:
        fetcher = self.fetcher
        due = {archive for archive in self._damaged if (archive.job, archive.step) == (job, step)}
        records = await fetcher.journal.scan(*prefix_range(keys.Kind.RESULTS.key(fetcher.cluster, job)))
        for key, record in records.items:
            results = Bundle.unpack(record.value)
            if results.step == step and fetcher.instance in results.homes:
                sources = [source for source in await self._sources(results) if source.archive in due]
                await self._copy(key.decode(), results, sources)
        if not self._has_news.is_set():  # else one of them may have been damaged again meanwhile
            for archive in due:  # those that are still missing have no other copy
                del self._damaged[archive]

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
                sources = await self._sources(results := Bundle.unpack(record.value))
                await self._verify(asked.key, sources)
                await self._copy(asked.key, results, sources)
            await channel.send_frames(numbered(Kind.EXIT, 0))
        except FAILURES as error:
            await channel.fail(error)

    async def _sources(self, results: Bundle) -> list[Source]:
        outputs = await self.sources.outputs(results.job, results.step)
        return [source for source in outputs if (source.instance, source.copy) == results.saved_on]

    async def _verify(self, key: str, sources: Sequence[Source]) -> None:
        now = trio.current_time()
        if now < self._verified_at.get(key, float("-inf")) + VERIFY_S:
            return
        for source, store in product(sources, (self.fetcher.store, self.copies.store)):
            if await store.call(partial(store.delete_if_damaged, source.archive)):
                self.note_damage(store, source.archive)
        self._verified_at = {known: at for known, at in self._verified_at.items() if now < at + VERIFY_S}
        self._verified_at[key] = now

    async def _copy(self, key: str, results: Bundle, sources: Sequence[Source]) -> None:
        """Succeed once all are here that any machine may still have."""
        async with self._turns.setdefault(key, trio.Lock()):
            await self._fetch_missing(key.rpartition("/")[2], results, sources)

    async def _fetch_missing(self, name: str, results: Bundle, sources: Sequence[Source]) -> None:
        fetcher, keeper, stores = self.fetcher, self.copies.keeper, (self.fetcher.store, self.copies.store)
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

            if not is_intact(file):  # another machine may have a better one
                return
            # Among the copies, an original would be the first to go on a full disk. One that is only
            # missing does go there: it may have been evicted, to free its team's quota.
            if self._damaged.get(source.archive) is fetcher.store:
                with suppress(Full, OverQuota):
                    fetcher.store.save(source.archive, write, Owner(results.team))
                    del pending[source]
            if source in pending:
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
