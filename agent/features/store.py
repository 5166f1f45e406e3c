"""Keeps and serves bundles of files (``agent.store``)."""

from collections.abc import Mapping
from functools import partial
from typing import Self

import trio

from agent.features import Context, Feature
from agent.host.folder import FolderError
from agent.repeat import repeat
from agent.serve.listener import Route
from agent.store.bundles import STORE
from agent.store.keeper import BundleKeeper
from agent.store.manifest import StoreError
from agent.store.request import PATH
from agent.store.serve import BundleServer
from cluster.codec import RecordInvalid
from cluster.storage.bundles import KEEPS_FILES
from journal.errors import JournalError

COLLECT_S = 60.0


class Store(Feature):
    def __init__(self, context: Context, keeper: BundleKeeper) -> None:
        super().__init__(context)
        self.keeper = keeper

    @classmethod
    async def open(cls, context: Context) -> Self:
        agent, folder = context.agent, context.folder.path
        create = partial(
            BundleKeeper, folder / STORE, context.journal, agent.cluster, agent.instance, context.access
        )
        try:
            return cls(context, await trio.to_thread.run_sync(create))
        except OSError as error:
            raise FolderError(f"agent directory {folder} cannot be used: {error.strerror}") from error

    async def run(self) -> None:
        await self.context.agent.presence.has_connected.wait()  # until then another journal may answer
        failed = partial(self.context.log.warning, "files.not_collected")
        await repeat(self._tend, COLLECT_S, (JournalError, OSError, StoreError, RecordInvalid), failed)

    async def _tend(self) -> None:
        await self.keeper.collect()
        await self.keeper.repair()

    def attributes(self) -> Mapping[str, str]:
        return {KEEPS_FILES: ""}

    def routes(self) -> Mapping[str, Route]:
        return {PATH: Route(BundleServer(self.keeper, self.context.audit).respond, roles=None)}
