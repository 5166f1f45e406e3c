"""Client of ``agent.volumes.serve``: inspects, copies and removes volumes on agents."""

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import field
from typing import Any

import trio

from agent.client.bulk import Remote
from agent.client.reach import AgentAway
from agent.sessions.command import CannotRun
from agent.sessions.frames import Frame, Kind
from agent.volumes.archive import Checksum, piped
from agent.volumes.channel import Channel
from agent.volumes.serve import PATH, Operation, VolumeRequest
from agent.volumes.store import Receive, Send, VolumeError
from cluster.ops import ClusterError
from cluster.state import InstanceView
from journal.program.process import leaves
from journal.security.access import Access
from journal.util.lazy import dataclass

INSPECT_S_MAX = 60.0
ANSWER_BYTES_MAX = 1024 * 1024


class AgentFailed(ClusterError):
    """An agent did not do what was asked of a volume; the text says which agent, and why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspected:
    """What an agent found just now. See ``Found``, ``VolumeCopy`` and ``VolumeInventory``."""

    store: str
    exists: bool
    missing: bool
    partial: bool = False
    id: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    portable: bool = True
    keeps_attributes: bool = False
    """Whether the agent copies extended attributes and ACLs. Upgrade from 1.1.0: its agents do not."""
    users: list[str] = field(default_factory=list)


class VolumeClient:
    """``access``: as whom to ask; None: plain. ``revision`` is always that of the volume's record.

    Every method raises ``AgentAway`` or ``AgentFailed``.
    """

    def __init__(self, access: Access | None) -> None:
        self._access = access

    async def inspect(self, instance: InstanceView, name: str) -> Inspected:
        with trio.move_on_after(INSPECT_S_MAX):
            about = await self._ask(instance, Operation.INSPECT, name)
            return Inspected(**{key: about[key] for key in Inspected.__dataclass_fields__ if key in about})
        raise AgentAway(f"the agent of instance {instance.id} does not answer")

    async def checksum(self, instance: InstanceView, name: str, revision: int) -> Checksum:
        return Checksum(*await self._ask(instance, Operation.CHECKSUM, name, revision))

    async def accept(self, instance: InstanceView, name: str, revision: int) -> None:
        """Tell the target of a move that its copy was verified. Until then it counts as partial."""
        await self._ask(instance, Operation.ACCEPT, name, revision)

    async def remove(self, instance: InstanceView, name: str, revision: int) -> None:
        await self._ask(instance, Operation.REMOVE, name, revision)

    async def copy(
        self, source: InstanceView, target: InstanceView, name: str, revision: int, labels: Mapping[str, str]
    ) -> None:
        """Copy a volume from one agent to another, through this process: agents do not trust each other."""

        async def export(send: Send) -> None:
            async with self._open(source, Operation.EXPORT, name, revision) as channel:
                await read_output(channel, send)

        async def import_(receive: Receive) -> None:
            async with self._open(target, Operation.IMPORT, name, revision, labels) as channel:
                await upload(channel, receive)

        await piped(export, import_)

    async def _ask(self, instance: InstanceView, operation: Operation, name: str, revision: int = 0) -> Any:
        answer = bytearray()

        async def keep(piece: bytes) -> None:
            answer.extend(piece)
            if len(answer) > ANSWER_BYTES_MAX:
                raise VolumeError(f"its response is over {ANSWER_BYTES_MAX} bytes")

        async with self._open(instance, operation, name, revision) as channel:
            await read_output(channel, keep)
        return json.loads(answer or b"null")

    @asynccontextmanager
    async def _open(
        self,
        instance: InstanceView,
        operation: Operation,
        name: str,
        revision: int,
        labels: Mapping[str, str] | None = None,
    ) -> AsyncIterator[Channel]:
        request = VolumeRequest(
            operation=operation, instance=instance.id, name=name, revision=revision, labels=labels or {}
        )
        try:
            async with Remote.at(self._access, instance.id, instance.record.logs, PATH).channel(
                request
            ) as channel:
                yield channel
        except (VolumeError, CannotRun) as error:
            raise AgentFailed(
                f"cannot {operation} volume {name} on instance {instance.id}: {error}"
            ) from None


async def read_output(channel: Channel, send: Send | None) -> None:
    """Pass on what an agent sends until it has succeeded. Raises ``VolumeError`` if it has not."""
    while (frame := await channel.receive()).kind is not Kind.EXIT:
        if frame.kind is Kind.FAILED:
            raise VolumeError(frame.data.decode("utf-8", "replace"))
        if send is not None:
            await send(frame.data)


async def upload(channel: Channel, receive: Receive) -> None:
    """Send a stream, and listen meanwhile: the agent may fail before its end."""

    async def send() -> None:
        while piece := await receive():
            await channel.send(Kind.INPUT, piece)
        await channel.send_frames(Frame(Kind.INPUT))

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            await read_output(channel, None)
    except ExceptionGroup as group:
        raise leaves(group)[0] from None
