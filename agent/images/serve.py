"""What the API and other agents ask of an agent: whether it has an image, to send it, or to keep it.

The request is an HTTP upgrade, as for volumes. Only built images are served, never the engine's others.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from enum import StrEnum
from functools import partial

from agent.docker.api import DockerError
from agent.images.archive import ImageError
from agent.images.store import ImageStore
from agent.sessions.frames import Kind, numbered
from agent.volumes.channel import Channel, Forbidden, Misdirected, upgrade
from agent.volumes.store import VolumeError
from cluster.codec import Record
from cluster.containers.images import is_built
from journal.http import Reply, Request
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.policy import Caller

PATH = "/image"


class Operation(StrEnum):
    FIND = "find"
    EXPORT = "export"
    RENEW = "renew"
    IMPORT = "import"


_OF_AGENTS = (Operation.FIND, Operation.EXPORT)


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

    store: ImageStore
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
        image = asked.image
        try:
            if asked.operation in (Operation.FIND, Operation.RENEW):
                look = self.store.has if asked.operation is Operation.FIND else self.store.renew
                await channel.send(Kind.OUTPUT, json.dumps(await look(image)).encode())
            else:
                self.audit.write(f"image.{asked.operation}", caller, image=image)
                if asked.operation is Operation.EXPORT:
                    await self.store.export(image, partial(channel.send, Kind.OUTPUT))
                else:
                    await self.store.add(image, channel.read_input)
            await channel.send_frames(numbered(Kind.EXIT, 0))
        except (VolumeError, ImageError, DockerError, OSError) as error:
            await channel.fail(error)
