"""The listener of one executor: ``POST /api/v1/executor``, and ``GET /state``."""

import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from typing import Protocol

import trio
from structlog.typing import FilteringBoundLogger

from agent.executors import wire
from agent.executors.peers import Address
from agent.executors.session import Refused, Session, Stream
from journal.http import Door, HttpServer, Limits, Reply, Request, recordio, text
from journal.security.policy import Caller

API, STATE = "/api/v1/executor", "/state"
JSON = "application/json"
LIMITS = Limits(
    connections_max=64,
    body_bytes_max=16 * 1024 * 1024,  # SUBSCRIBE repeats tasks and updates
    request_timeout_s=60.0,
    keep_alive_s=float("inf"),  # pymesos loses the update that it sends on a connection that was closed
    graceful_s=1.0,
)
INLINE_BYTES_MAX = 16 * 1024
"""A larger body is read in a thread, one of an executor at a time."""
_PROCESS = re.compile(r"^/slave(\(|%28)1(\)|%29)")
"""Mesos serves each path under the name of its process, too."""
_FOR_STRANGERS = (
    b"HTTP/1.1 403 Forbidden\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n"
    b"this port serves only the processes of one executor\n"
)


class Served(Protocol):
    """An executor, as its listener sees it."""

    session: Session

    @property
    def ids(self) -> tuple[str, str]:
        """Its framework's id, and its own."""
        ...

    async def is_peer(self, peer: Address, listener: Address) -> bool: ...

    async def subscribe(self, call: wire.Subscribe) -> tuple[wire.Json, Stream]: ...

    def describe(self) -> wire.Json: ...


class _OwnDoor(Door):
    """Refuses anybody but the executor before a request is read: that would take memory, and the place of
    an idle connection of the executor."""

    def __init__(self, is_peer: Callable[[Address, Address], Awaitable[bool]]) -> None:
        super().__init__(serves_strangers=True)
        self._is_peer = is_peer

    async def enter(
        self, stream: trio.SocketStream, log: FilteringBoundLogger
    ) -> tuple[trio.abc.Stream, Caller]:
        entered, caller = await super().enter(stream, log)
        with suppress(OSError):
            if await self._is_peer(stream.socket.getpeername(), stream.socket.getsockname()):
                return entered, caller
        await stream.send_all(_FOR_STRANGERS)
        await stream.send_eof()
        while await stream.receive_some():  # or a reset might overtake the response
            pass
        raise trio.BrokenResourceError("it is not the executor")


def server_of(executor: Served, agent_id: str, log: FilteringBoundLogger) -> HttpServer:
    reader = trio.CapacityLimiter(1)

    async def respond(request: Request) -> Reply:
        path = _PROCESS.sub("", request.path).removesuffix(".json")
        if path not in (API, STATE):
            return text(f"not found; available paths: {API}, {STATE}", HTTPStatus.NOT_FOUND)
        if request.method != (method := "POST" if path == API else "GET"):
            return replace(text(f"only {method}", HTTPStatus.METHOD_NOT_ALLOWED), headers={"allow": method})
        if path == STATE:
            return Reply(wire.encoded(executor.describe()).encode(), HTTPStatus.OK, JSON)
        try:
            return await _call(executor, request, agent_id, reader)
        except Refused as refused:
            log.warning("executor.call_refused", reason=str(refused))
            return text(str(refused), refused.status)

    return HttpServer(respond, log, LIMITS, door=_OwnDoor(executor.is_peer))


async def _call(executor: Served, request: Request, agent_id: str, reader: trio.CapacityLimiter) -> Reply:
    if "protobuf" in request.headers.get("content-type", "").lower():
        raise Refused(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, f"protobuf is not supported: send {JSON}")
    try:
        if len(request.body) <= INLINE_BYTES_MAX:
            call = wire.parse_call(request.body, agent_id)
        else:
            call = await trio.to_thread.run_sync(wire.parse_call, request.body, agent_id, limiter=reader)
    except wire.CallTooLarge as error:
        raise Refused(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, str(error)) from None
    except wire.CallInvalid as error:
        raise Refused(HTTPStatus.BAD_REQUEST, str(error)) from None
    if (call.framework_id, call.executor_id) != executor.ids:
        why = "this port is for executor {1!a} of framework {0!a}".format(*executor.ids)
        raise Refused(HTTPStatus.FORBIDDEN, why)
    match call.body:
        case wire.Subscribe():
            subscribed, stream = await executor.subscribe(call.body)
            return Reply(recordio.frame(subscribed), HTTPStatus.OK, JSON, stream=stream)
        case wire.Update():
            executor.session.update(call.body)
        case wire.Message(data):
            executor.session.message(data)
    return Reply(b"", HTTPStatus.ACCEPTED)
