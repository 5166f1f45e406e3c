"""What ``synod volume`` asks of an agent: to inspect, export, import, checksum, accept or remove one volume.

The request is an HTTP upgrade, and the rest goes in the frames of ``agent.sessions.frames``. All but
``inspect`` name the revision of the volume's record. The agent reads that record itself, and does only what
it allows: a command that another one has overtaken cannot destroy anything.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from http import HTTPStatus
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.volumes import may_replace
from agent.net.keepalive import notice_loss
from agent.sessions.frames import DATA_MAX, PROTOCOL, TO_AGENT, Frame, FrameInvalid, Frames, Kind, numbered
from agent.volumes.archive import checksum, piped
from agent.volumes.keeper import VolumeKeeper
from agent.volumes.store import Send, VolumeError
from cluster.codec import Record, RecordInvalid, empty_map
from cluster.records import DockerVolume
from cluster.records.definitions import VOLUME_NAME
from journal.errors import JournalError
from journal.http import Reply, Request, text
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.policy import Caller

PATH = "/volume"
STALL_S_MAX = 120.0
"""How long the other end may neither send nor read during a copy."""
LINGER_S = 5.0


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


class Channel:
    """One end of the connection. ``kinds``: the frames that the other end may send."""

    def __init__(self, stream: trio.abc.Stream, kinds: frozenset[Kind], received: bytes = b"") -> None:
        self._stream = stream
        self._frames = Frames(kinds)
        self._received = received
        self._ready: deque[Frame] = deque()

    async def send(self, kind: Kind, data: bytes) -> None:
        """Send data in as many frames as it takes; nothing where it is empty."""
        frames = (Frame(kind, data[start : start + DATA_MAX]) for start in range(0, len(data), DATA_MAX))
        await self.send_frames(*frames)

    async def send_frames(self, *frames: Frame) -> None:
        try:
            with trio.fail_after(STALL_S_MAX):
                await self._stream.send_all(b"".join(frame.pack() for frame in frames))
        except (trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError):
            raise VolumeError("the connection was lost") from None

    async def receive(self) -> Frame:
        try:
            while not self._ready:
                data, self._received = self._received or await self._stream.receive_some(4 * DATA_MAX), b""
                if not data:
                    raise trio.BrokenResourceError
                self._ready.extend(self._frames.feed(data))
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise VolumeError("the connection was lost") from None
        except FrameInvalid as error:
            raise VolumeError(f"protocol error: {error}") from None
        return self._ready.popleft()

    async def read_input(self, send: Send) -> None:
        """Pass on what the caller uploads, up to its end."""
        while True:
            with trio.move_on_after(STALL_S_MAX) as scope:
                frame = await self.receive()
            if scope.cancelled_caught:
                raise VolumeError(f"no data came for {STALL_S_MAX:g} s")
            if not frame.data:
                return
            await send(frame.data)

    async def fail(self, error: Exception) -> None:
        """Tell the caller why its request has failed."""
        with suppress(VolumeError), trio.move_on_after(LINGER_S):
            await self.send_frames(Frame(Kind.FAILED, str(error).encode(errors="replace")[:DATA_MAX]))
            while True:  # closing with unread input would reset the connection, and lose the reason
                await self.receive()


@dataclass
class VolumeServer:
    """Of one agent. ``secure``: it has an identity, and serves only operators."""

    keeper: VolumeKeeper
    audit: Audit
    log: FilteringBoundLogger
    secure: bool

    async def respond(self, request: Request) -> Reply:
        await trio.lowlevel.checkpoint()
        who = request.caller.identity
        if self.secure and (who is None or who.role is not Role.OPERATOR):
            why = "volumes are managed by the role operator, over TLS"
            self.audit.write("refused", request.caller, what=f"{request.method} {PATH}", why=why)
            return text(why, HTTPStatus.FORBIDDEN)
        if request.method != "POST" or request.headers.get("upgrade") != PROTOCOL:
            return text(f"expected POST with Upgrade: {PROTOCOL}", HTTPStatus.BAD_REQUEST)
        try:
            asked = VolumeRequest.unpack(request.body)
        except RecordInvalid as error:
            return text(str(error), HTTPStatus.BAD_REQUEST)
        if asked.instance != self.keeper.instance:
            return text(f"this is the agent of instance {self.keeper.instance}", HTTPStatus.NOT_FOUND)
        use = partial(self._serve, asked, request.caller)
        return Reply(b"", HTTPStatus.SWITCHING_PROTOCOLS, headers={"upgrade": PROTOCOL}, upgrade=use)

    async def _serve(self, asked: VolumeRequest, caller: Caller, stream: trio.abc.Stream) -> None:
        notice_loss(stream)
        channel = Channel(stream, TO_AGENT)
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
                return await piped(partial(keeper.store.export, name), checksum)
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
        }
        if found is None:
            return about
        users = await self.keeper.store.users(name)
        return {**about, "id": found.id, "labels": found.labels, "portable": found.portable, "users": users}
