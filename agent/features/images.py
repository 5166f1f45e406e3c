"""Keeps and passes on the images that `synod apply` builds (``agent.images``, loaded only with Docker)."""

from collections.abc import Mapping
from functools import partial
from typing import Self

from agent.docker.api import DockerApi, DockerError
from agent.features import Context, Feature
from agent.features.store import Store
from agent.repeat import repeat
from agent.serve.listener import Route
from cluster.containers.images import KEEPS_IMAGES
lazy from agent.images.fetcher import Fetcher
lazy from agent.images.layers import Layers
lazy from agent.images.serve import PATH, ImageServer
lazy from agent.images.store import ImageStore

COLLECT_S = 600.0


class BuiltImages(Feature):
    def __init__(self, context: Context, engine: DockerApi) -> None:
        super().__init__(context)
        store, agent, access = ImageStore(engine, context.folder.path), context.agent, context.access
        layers = Layers(store, context.feature(Store).keeper.bundles)
        self.fetcher = Fetcher(layers, context.journal, agent.cluster, agent.instance, access, context.log)
        server = ImageServer(layers, agent.instance, context.audit, secure=access is not None)
        self._routes = {PATH: Route(server.respond, roles=None)}

    @classmethod
    async def open(cls, context: Context) -> Self | None:
        return cls(context, context.engine) if context.engine else None

    async def run(self) -> None:
        failed = partial(self.context.log.warning, "images.not_collected")
        await repeat(self.fetcher.layers.images.collect, COLLECT_S, DockerError, failed)

    def attributes(self) -> Mapping[str, str]:
        return {KEEPS_IMAGES: ""}

    def routes(self) -> Mapping[str, Route]:
        return self._routes
