"""Serves image requests from the API and other agents: check for an image, send it, or store it.

The request is an HTTP upgrade, as for volumes. Only built images are served, never the engine's others.
"""

import json
from enum import StrEnum
from functools import partial

from agent.docker.api import DockerError
from agent.images.archive import ImageError
from agent.images.layers import Layers
from agent.sessions.frames import Kind, numbered
from agent.store.manifest import StoreError
from agent.store.transfer import End
from agent.volumes.channel import Channel, Forbidden, Misdirected, upgrade
from agent.volumes.store import VolumeError
from cluster.codec import Record
from cluster.containers.images import is_built
from journal.http import Reply, Request
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.policy import Caller
from journal.util.lazy import dataclass

PATH = "/image"


class Operation(StrEnum):
    FIND = "find"
    RENEW = "renew"
    GET = "get"
    PUT = "put"
    """These two go on as in ``agent.store.transfer``."""
    EXPORT = "export"
    IMPORT = "import"
    """These two pass all that `docker save` writes: for releases up to 735d3f7d, and past a full store."""


_OF_AGENTS = (Operation.FIND, Operation.GET, Operation.EXPORT)


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageRequest(Record):
    operation: Operation
    instance: str
    image: str

    def problem(self) -> str | None:
        return None if is_built(self.image) else f"{self.image[:60]!r} is not the name of a built image"


def why_not(role: Role | None, operation: Operation) -> str:
    """Return why a caller is refused by an agent that has an identity; empty if it is not. PURE."""
    if operation in _OF_AGENTS:
        is_allowed = role in (Role.OPERATOR, Role.AGENT)
        return "" if is_allowed else "built images are read by the roles operator and agent, over TLS"
    is_allowed = role in (Role.OPERATOR, Role.API)
    return "" if is_allowed else "built images are added by the roles operator and api, over TLS"


@dataclass
class ImageServer:
    """Of one agent. ``secure``: it has an identity, and checks that of its callers."""

    layers: Layers
    instance: str
    audit: Audit
    secure: bool

    async def respond(self, request: Request) -> Reply:
        return await upgrade(request, ImageRequest, self._admit, self._serve, self.audit)

    async def _admit(self, asked: ImageRequest, caller: Caller) -> None:
        who = caller.identity
        if self.secure and (why := why_not(who.role if who else None, asked.operation)):
            raise Forbidden(why)
        if asked.instance != self.instance:
            raise Misdirected(f"this is the agent of instance {self.instance}")

    async def _serve(self, asked: ImageRequest, caller: Caller, channel: Channel) -> None:
        image, store, end = asked.image, self.layers.images, End(channel, Kind.OUTPUT)
        try:
            if asked.operation in (Operation.FIND, Operation.RENEW):
                look = store.has if asked.operation is Operation.FIND else store.renew
                await channel.send(Kind.OUTPUT, json.dumps(await look(image)).encode())
            else:
                self.audit.write(f"image.{asked.operation}", caller, image=image)
                match asked.operation:
                    case Operation.GET:
                        await self.layers.send(end, image)
                    case Operation.PUT:
                        await self.layers.receive(end, image)
                    case Operation.EXPORT:
                        await store.export(image, partial(channel.send, Kind.OUTPUT))
                    case _:
                        await store.add(image, channel.read_input)
            await channel.send_frames(numbered(Kind.EXIT, 0))
        except (VolumeError, ImageError, StoreError, DockerError, OSError) as error:
            await channel.fail(error)
