"""Serves ``synod volume`` requests: inspect, export, import, checksum, accept or remove one volume.

The protocol is that of ``agent.volumes.channel``. All operations but
``inspect`` name the revision of the volume's record. The agent reads that record itself, and does only what
it allows: a command that another one has overtaken cannot destroy anything.
"""

import json
from collections.abc import Mapping
from enum import StrEnum
from functools import partial
from typing import Any

from structlog.typing import FilteringBoundLogger

from agent.decide.volumes import may_replace
from agent.sessions.frames import Kind, numbered
from agent.volumes.archive import checksum, piped
from agent.volumes.channel import Channel, Forbidden, Misdirected, upgrade
from agent.volumes.keeper import VolumeKeeper
from agent.volumes.store import VolumeError
from cluster.codec import Record, empty_map
from cluster.records import DockerVolume
from cluster.records.definitions import VOLUME_NAME
from journal.errors import JournalError
from journal.http import Reply, Request
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.policy import Caller
from journal.util.lazy import dataclass

PATH = "/volume"


class Operation(StrEnum):
    INSPECT = "inspect"
    EXPORT = "export"
    IMPORT = "import"
    CHECKSUM = "checksum"
    ACCEPT = "accept"
    REMOVE = "remove"


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeRequest(Record):
    operation: Operation
    instance: str
    name: str
    revision: int = 0
    labels: Mapping[str, str] = empty_map()
    """Of the volume that ``import`` creates."""

    def problem(self) -> str | None:
        return None if VOLUME_NAME.fullmatch(self.name) else f"{self.name[:60]!r} is not a volume's name"


@dataclass
class VolumeServer:
    """Of one agent. ``secure``: it has an identity, and serves only operators."""

    keeper: VolumeKeeper
    audit: Audit
    log: FilteringBoundLogger
    secure: bool

    async def respond(self, request: Request) -> Reply:
        return await upgrade(request, VolumeRequest, self._admit, self._serve, self.audit)

    async def _admit(self, asked: VolumeRequest, caller: Caller) -> None:
        if self.secure and (caller.identity is None or caller.identity.role is not Role.OPERATOR):
            raise Forbidden("volumes are managed by the role operator, over TLS")
        if asked.instance != self.keeper.instance:
            raise Misdirected(f"this is the agent of instance {self.keeper.instance}")

    async def _serve(self, asked: VolumeRequest, caller: Caller, channel: Channel) -> None:
        if asked.operation is not Operation.INSPECT:
            self.audit.write(f"volume.{asked.operation}", caller, volume=asked.name)
        try:
            result = await self._do(asked, channel)
            if result is not None:
                await channel.send(Kind.OUTPUT, json.dumps(result).encode())
            await channel.send_frames(numbered(Kind.EXIT, 0))
        except (VolumeError, JournalError) as error:
            self.log.warning("volume.failed", volume=asked.name, did=str(asked.operation), reason=str(error))
            await channel.fail(error)

    async def _do(self, asked: VolumeRequest, channel: Channel) -> Any:
        keeper, name = self.keeper, asked.name
        if asked.operation is Operation.INSPECT:
            return await self._inspect(name)
        async with keeper.lock(name):
            home = await keeper.home(name)
            if home is None or home.revision != asked.revision:
                raise VolumeError("another command changed its record meanwhile")
            if asked.operation in (Operation.IMPORT, Operation.ACCEPT, Operation.REMOVE):
                importing = asked.operation is not Operation.REMOVE
                if not may_replace(home.record, keeper.instance, importing=importing):
                    raise VolumeError("its record does not allow that on this instance")
                await self._change(asked, channel)
                await keeper.report()
                return None
            if await keeper.find(name) is None:
                raise VolumeError("it does not exist there")
            await keeper.require_idle(name)
            if asked.operation is Operation.CHECKSUM:
                digest = await piped(partial(keeper.store.export, name), checksum)
                await keeper.require_idle(name)  # a container may have started meanwhile
                return digest
            await keeper.store.export(name, partial(channel.send, Kind.OUTPUT))
            return None

    async def _change(self, asked: VolumeRequest, channel: Channel) -> None:
        keeper, name = self.keeper, asked.name
        if asked.operation is Operation.ACCEPT:
            await keeper.unmark(name)
            return
        await keeper.remove(name)
        if asked.operation is Operation.IMPORT:
            await keeper.mark(name)
            await keeper.report()
            await keeper.store.create(name, DockerVolume(labels=asked.labels))
            await piped(channel.read_input, partial(keeper.store.fill, name))

    async def _inspect(self, name: str) -> dict[str, Any]:
        inventory, found = await self.keeper.report(), await self.keeper.find(name)
        if self.keeper.is_partial(name):
            found = None
        copy = inventory.volumes.get(name)
        about = {
            "store": (found and found.store) or inventory.store,
            "exists": found is not None,
            "missing": bool(copy and copy.missing),
            "partial": self.keeper.is_partial(name),
            "keeps_attributes": True,
        }
        if found is None:
            return about
        users = await self.keeper.store.users(name)
        return {**about, "id": found.id, "labels": found.labels, "portable": found.portable, "users": users}
