"""Gets what a service's next task needs before the old one stops (``schedulers.service.preparing``)."""

from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial

import trio

from agent.decide.model import PREPARATION, LocalTask
from agent.decide.outsiders import written_by
from agent.decide.volumes import Unfit
from agent.docker import outsiders
from agent.docker.api import DockerAway, DockerError
from agent.docker.failures import Failed
from agent.features import Context, Feature
from agent.features.mounted_files import MountedFiles
from agent.repeat import repeat
from agent.volumes.both import BothStores
from agent.volumes.store import VolumeError
from cluster import keys
from cluster.codec import RecordInvalid
from cluster.containers.runtimes import runtime_for
from cluster.kinds import Kind
from cluster.records import Service, TaskDefinition
from cluster.records.preparations import PREPARES, Preparation, Prepared
from journal.client import OfferRejected, SnapshotPage
from journal.errors import JournalError
from journal.offers import Offer, Put
from journal.types import Revision

RETRY_S, FOLLOW_AGAIN_S = 1.0, 5.0
FAILURE_CHARACTERS_MAX = 800


class Preparations(Feature):
    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._names = context.agent.cluster, context.agent.instance
        self._under_way: dict[str, tuple[int, trio.CancelScope]] = {}
        """By service: the revision of its request."""

    def attributes(self) -> Mapping[str, str]:
        return {PREPARES: ""}

    async def run(self) -> None:
        await self.context.agent.presence.has_connected.wait()
        failed = partial(self.context.log.warning, "preparations.not_followed")
        await repeat(self._follow, FOLLOW_AGAIN_S, JournalError, failed)

    async def _follow(self) -> None:
        """Follow the requests by a tail of its own, so that tasks do not depend on it."""
        prefix, listed = Kind.PREPARATION.key(*self._names), set[bytes]()
        async with self.context.journal.tail(None, [prefix], snapshot=True) as tail:
            async for message in tail:
                heard: list[tuple[bytes, bytes | None, int]]
                if isinstance(message, SnapshotPage):
                    listed = {*(() if message.first else listed), *(key for key, _ in message.items)}
                    heard = [(key, record.value, record.mod) for key, record in message.items]
                    known = {prefix + service.encode() for service in self._under_way}
                    heard += [(key, None, message.revision) for key in known - listed if message.last]
                else:
                    commits = message.commits
                    heard = [
                        (it.key, it.value, commit.revision) for commit in commits for it in commit.changes
                    ]
                for key, value, revision in heard:
                    if parsed := keys.parse(key):
                        self._hear(parsed.service, value, revision)

    def _hear(self, service: str, value: bytes | None, revision: int) -> None:
        if service in self._under_way:
            if value is not None and self._under_way[service][0] == revision:
                return
            self._under_way.pop(service)[1].cancel()
        if value is not None:
            self._under_way[service] = revision, (scope := trio.CancelScope())
            self.context.nursery.start_soon(self._answer, service, value, revision, scope)

    async def _answer(self, service: str, value: bytes, revision: int, scope: trio.CancelScope) -> None:
        """Prepare, and keep what was fetched until the request is withdrawn."""
        answer, changed = Prepared(asked=revision), trio.Event()

        def tell(new: Prepared) -> None:
            nonlocal answer
            if new != answer:
                answer = new
                changed.set()

        def show(progress: str) -> None:
            tell(Prepared(asked=revision, progress=progress))

        async def report() -> None:
            nonlocal changed
            while True:
                await changed.wait()
                changed = trio.Event()
                if not await self._report(service, answer):
                    await trio.sleep(RETRY_S)
                    changed.set()

        with scope:
            async with trio.open_nursery() as nursery, AsyncExitStack() as held:
                nursery.start_soon(report)
                while not (answer.is_ready or answer.failure):
                    try:
                        digests = await self._prepare(service, Preparation.unpack(value), held, show)
                        tell(Prepared(asked=revision, is_ready=True, image_digests=digests))
                    except (JournalError, DockerAway) as error:
                        show(str(error))
                        await trio.sleep(RETRY_S)
                    except (Failed, Unfit, DockerError, RecordInvalid, keys.NameInvalid, OSError) as error:
                        tell(Prepared(asked=revision, failure=str(error)[:FAILURE_CHARACTERS_MAX]))
                await trio.sleep_forever()

    async def _report(self, service: str, answer: Prepared) -> bool:
        """Say whether the journal has answered. It rejects the answer to a request that is withdrawn."""
        put = Put(Kind.PREPARED.key(*self._names, service), answer.pack())
        asked = Kind.PREPARATION.key(*self._names, service), answer.asked
        try:
            with suppress(OfferRejected):
                await self.context.journal.offer(Offer((put,), expect=(asked,), label=f"prepare {service}"))
        except JournalError:
            return False
        return True

    async def _prepare(
        self, service: str, request: Preparation, held: AsyncExitStack, show: Callable[[str], None]
    ) -> dict[str, str]:
        """Return the digests of its images."""
        agent, task = self.context.agent, request.task
        if (definition := request.definition) is None:
            record = await self.context.journal.get(keys.task_definition(task.task_definition))
            if record is None:
                raise Unfit(f"task definition {task.task_definition} does not exist")
            definition = TaskDefinition.unpack(record.value)
        runtime = runtime_for(definition, agent.runtimes)
        local = LocalTask(
            id=PREPARATION + service, task=task, revision=Revision(0), definition=definition, runtime=runtime
        )
        while why := await self._why_unwritable():  # no fault of the release
            show(why)
            await trio.sleep(RETRY_S)
        return await self._fetch(local, request, held, show)

    async def prepare_successor(self, local: LocalTask, held: AsyncExitStack) -> str:
        """Keep what a task needs to start again here while ``held``; return why it could not, or ""."""
        task, cluster = local.task, self.context.agent.cluster
        if task.service and (record := await self.context.journal.get(keys.service(cluster, task.service))):
            for deployment in Service.unpack(record.value).deployments:
                if deployment.id == task.started_by:  # its first task was placed before it had digests
                    task = replace(task, image_digests=deployment.image_digests)
        try:
            await self._fetch(replace(local, task=task), Preparation(task=task), held, lambda _progress: None)
        except (Failed, Unfit, DockerError) as error:
            return str(error)
        return await self._why_unwritable()

    async def _why_unwritable(self) -> str:
        return await trio.to_thread.run_sync(self.context.folder.why_unwritable, abandon_on_cancel=True)

    async def _fetch(
        self, local: LocalTask, request: Preparation, held: AsyncExitStack, show: Callable[[str], None]
    ) -> dict[str, str]:
        docker, given = self.context.runtimes.docker, await self.context.agent.giver.texts(local)
        if problem := given.problem or await self.context.feature(MountedFiles).fetch(local, held):
            raise Failed(problem)
        if local.is_process and isinstance(store := self.context.volume_store, BothStores):
            for container in local.containers:
                with suppress(DockerError, VolumeError):  # a process starts without the engine
                    if why := await store.outside_writer(local, container.name, request.replaces):
                        raise Failed(f"it {why}")
        if docker is None or self.context.engine is None or local.is_process:
            return {}
        local, digests = replace(local, given=given), {}
        for container in local.containers:
            written = written_by(local, container.name)
            if why := await outsiders.writer_of(self.context.engine, written, request.replaces):
                raise Failed(f"it {why}")
            try:
                digests[container.name] = await docker.pulls.prepare(
                    local, container, held, show, request.pulls
                )
            except Failed as failure:
                raise Failed(given.hidden_in(str(failure))) from None
        if request.stops:
            show("stopping the containers of Docker Compose")
            await outsiders.stop_for_good(self.context.engine, request.stops)
        return {name: digest for name, digest in digests.items() if digest}
