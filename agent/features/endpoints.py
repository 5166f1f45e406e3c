"""Features that only answer requests."""

from collections.abc import Mapping
from functools import partial

from agent.features import Feature
from agent.features.usage import Usage
from agent.host.attributes import ZONE
from agent.host.confine import Tenants
from agent.host.metadata_tokens import MetadataKey
from agent.logs.copies import Copies
from agent.mesos import sandbox
from agent.serve.files import PATHS, Files
from agent.serve.introspection import OFF, serve
from agent.serve.listener import Route
from agent.serve.task_metadata import LIMITS, answering
from journal.http import Door, HttpServer
from journal.program.monitoring import version
lazy from agent.serve.metrics import metrics_of, usage_of


class TaskMetadata(Feature):
    async def run(self) -> None:
        context, names = self.context, self.context.options.names
        if context.metadata_sockets:
            key, zone = MetadataKey.load(context.folder.path), context.registration.attribute(ZONE)
            respond = answering(context.agent, names, context.stats, zone, key)
            door = Door(serves_strangers=True)  # tasks run as any user, and show their tokens
            await HttpServer(respond, context.log, LIMITS, door=door).serve(context.metadata_sockets)


class MesosSandboxes(Feature):
    def attributes(self) -> Mapping[str, str]:
        return sandbox.attributes(self.context.folder.path)

    def routes(self) -> Mapping[str, Route]:
        options, agent, engine = self.context.options, self.context.agent, self.context.engine
        folder, bytes_max = self.context.folder.path, options.log_bytes_max * options.log_files_max
        files = Files(
            folder=folder,
            cluster=agent.cluster,
            instance=agent.instance,
            tasks=lambda: agent.local,
            refresh=Copies(engine, folder, bytes_max).refresh if engine else None,
        )
        return dict.fromkeys(PATHS, Route(files.respond))


class Monitoring(Feature):
    """Readiness, metrics, and ECS's introspection endpoint."""

    async def run(self) -> None:
        options, agent, watched = self.context.options, self.context.agent, self.context.watched
        watched.replica = lambda: agent.revision
        watched.health = agent.presence.health
        watched.unsafe.extend(self.context.feature(Tenants).unsafe)
        if options.http_listen:
            watched.metrics.append(partial(metrics_of, agent))
            watched.metrics.append(partial(usage_of, self.context.feature(Usage).sampler))
        if options.introspection != OFF:
            log, access = self.context.log, self.context.access
            await serve(
                agent, options.introspection, options.names, version(), log, access, watched.is_revoked
            )
