"""Provides, reports and serves pinned volumes (``agent.volumes``)."""

from __future__ import annotations

from collections.abc import Mapping, Set

from agent.decide.model import LocalTask
from agent.features import Context, Feature
from agent.serve.listener import Route
from agent.volumes.both import BothStores
from agent.volumes.keeper import VolumeKeeper
from agent.volumes.serve import PATH, VolumeServer
from cluster.records.pins import shared_volumes


class Volumes(Feature):
    def __init__(self, context: Context) -> None:
        super().__init__(context)
        agent = context.agent
        self._keeper = VolumeKeeper(
            context.journal,
            context.volume_store,
            context.folder.path,
            agent.cluster,
            agent.instance,
            tasks=agent.local,
            has_stopped=agent.has_stopped,
            release=agent.release,
            strays=agent.strays,
            log=context.log,
        )

    async def run(self) -> None:
        await self._keeper.run(self.context.agent.presence.has_connected)

    def routes(self) -> Mapping[str, Route]:
        context = self.context
        server = VolumeServer(self._keeper, context.audit, context.log, secure=context.access is not None)
        return {PATH: Route(server.respond, roles=None)}

    def needs_preparing(self, local: LocalTask) -> bool:
        return bool(shared_volumes(local.definition))

    async def prepare(self, local: LocalTask) -> str:
        return await self._keeper.provide(local)

    async def before_removal(self, local: LocalTask) -> None:
        await self._keeper.leave(local)

    async def provide_for_image(self, local: LocalTask, names: Set[str]) -> LocalTask | str:
        if problem := await self._keeper.provide_for_image(local, names):
            return problem
        store = self._keeper.store
        return await store.mounting(local) if isinstance(store, BothStores) else local
