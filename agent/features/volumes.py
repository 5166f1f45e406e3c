"""Provides, reports and serves pinned volumes (``agent.volumes``), and backs them up (``agent.backups``)."""

from collections.abc import Mapping, Set
from contextlib import suppress
from math import inf

import trio

from agent.backups.orders import Orders
from agent.backups.work import Site
from agent.decide.model import LocalTask, Phase
from agent.docker import outsiders
from agent.docker.api import DockerApi, DockerError
from agent.docker.outsiders import OF_PROJECTS, compose_containers
from agent.features import Context, Feature
from agent.features.preparations import Preparations
from agent.serve.listener import Route
from agent.volumes.both import BothStores
from agent.volumes.keeper import RETRY_S, VolumeKeeper
from agent.volumes.serve import PATH, VolumeServer
from agent.volumes.store import VolumeError
from cluster.records import DesiredStatus, LastStatus
from cluster.records.backups import BACKUPS_2
from cluster.records.pins import shared_volumes
from journal.errors import JournalError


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
        if self.context.engine is not None:
            self.context.nursery.start_soon(self._watch_compose, self.context.engine)
        agent = self.context.agent
        await agent.presence.has_connected.wait()
        prepare = self.context.feature(Preparations).prepare_successor
        site = Site(
            self._keeper,
            agent.start_command,
            agent.is_over,
            self._is_running,
            self._stays,
            prepare,
            self._outside_holders,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keeper.run, agent.presence.has_connected)
            nursery.start_soon(Orders(site).run)

    async def _outside_holders(self, name: str) -> list[str]:
        try:
            return await outsiders.holders_of(self.context.engine, name) if self.context.engine else []
        except DockerError as error:
            raise VolumeError(str(error)) from None

    def _is_running(self, task: str) -> bool:
        report = self.context.agent.reported.get(task)
        return report is not None and report.record.last_status is LastStatus.RUNNING

    async def _stays(self, task: str, container: str) -> bool:
        agent = self.context.agent
        local = agent.local.get(task)
        if local is None or local.task.desired_status is DesiredStatus.STOPPED:
            return False
        try:  # the agent may not have heard of its end yet
            state = await agent.machine.runtime_of(task).inspect(task, container)
        except OSError:
            return False
        return state.phase is Phase.RUNNING

    async def _watch_compose(self, engine: DockerApi) -> None:
        """Report Compose's containers at once: `synod apply` may follow `docker compose` within a second."""
        await self.context.agent.presence.has_connected.wait()
        changed = trio.Event()

        async def report() -> None:
            nonlocal changed
            again_s = inf
            while True:
                with trio.move_on_after(again_s):
                    await changed.wait()
                # The engine announces an end before its list shows it: look again, ever more rarely.
                again_s, changed = RETRY_S if changed.is_set() else 2 * again_s, trio.Event()
                try:
                    if (containers := await compose_containers(engine)) != self._keeper.of_compose:
                        self._keeper.of_compose = containers
                        with suppress(VolumeError, JournalError):  # the keeper tries again
                            await self._keeper.report()
                except DockerError:
                    await trio.sleep(RETRY_S)
                    changed.set()

        filters = {
            "type": ["container"],
            "label": [OF_PROJECTS],
            "event": ["create", "start", "die", "destroy"],
        }
        self.context.nursery.start_soon(report)
        while True:
            with suppress(DockerError):  # the runtime reports an engine that is away
                await engine.events(filters, lambda _event: changed.set())
            await trio.sleep(RETRY_S)

    def attributes(self) -> Mapping[str, str]:
        return {BACKUPS_2: ""}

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
