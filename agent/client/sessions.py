"""Client side of an exec session: a command in a container on another machine."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus

import h11
import trio

from agent.client.reach import AgentAway, reach, why_broken
from agent.sessions.command import CannotRun, Command, Say, Start, Wanted
from agent.sessions.frames import (
    AHEAD_MAX,
    DATA_MAX,
    FROM_AGENT,
    PROTOCOL,
    Frame,
    FrameInvalid,
    Frames,
    Kind,
    sized,
)
from agent.sessions.serve import PATH, SEND_S_MAX
from journal.security.credentials import Credentials

ANSWER_S_MAX = 10.0
REFUSAL_BYTES_MAX = 16 * 1024


def at_agent(credentials: Credentials, address: str, instance: str) -> Start:
    """Return what runs commands in the containers of another machine, by its agent.

    Raises ``AgentAway``, too.
    """

    @asynccontextmanager
    async def start(wanted: Wanted) -> AsyncIterator[Command]:
        stream = await reach(credentials, address, instance)
        try:
            yield await session_on(stream, wanted, f"the agent at {address}", PATH, {"host": address})
        finally:
            await trio.aclose_forcefully(stream)

    return start


async def session_on(
    stream: trio.abc.Stream, wanted: Wanted, peer: str, path: str, headers: Mapping[str, str]
) -> Command:
    """Ask for a command on an open connection. ``peer``: what errors call the other end."""
    return _Elsewhere(stream, await upgraded(stream, wanted.pack(), peer, path, headers), peer)


async def relay(
    user: trio.abc.Stream, credentials: Credentials, address: str, instance: str, wanted: Wanted
) -> None:
    """Ask an agent for a command, and pass the session's bytes on until either end goes.

    Raises ``CannotRun`` or ``AgentAway``, before anything was passed on.
    """

    async def pass_input(scope: trio.CancelScope) -> None:
        with suppress(trio.BrokenResourceError):
            while data := await user.receive_some(DATA_MAX):
                with suppress(trio.BrokenResourceError):  # its last words may still be on their way
                    await agent.send_all(data)
        scope.cancel()

    agent = await reach(credentials, address, instance)
    try:
        first = await upgraded(agent, wanted.pack(), f"the agent at {address}", PATH, {"host": address})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pass_input, nursery.cancel_scope)
            with suppress(trio.BrokenResourceError):
                await user.send_all(first)
                while data := await agent.receive_some(DATA_MAX):
                    await user.send_all(data)
            # Closing with input unread would reset the connection, and lose the exit code.
            nursery.cancel_scope.deadline = trio.current_time() + SEND_S_MAX
    finally:
        await trio.aclose_forcefully(agent)


async def upgraded(
    stream: trio.abc.Stream, body: bytes, peer: str, path: str, headers: Mapping[str, str]
) -> bytes:
    """Ask an agent to switch to frames; return what it has sent of these. Raises ``CannotRun``."""
    talk = h11.Connection(h11.CLIENT)
    headers = {
        **headers,
        "connection": "upgrade",
        "upgrade": PROTOCOL,
        "content-length": str(len(body)),
    }
    asked = h11.Request(method="POST", target=path, headers=list(headers.items()))
    parts = (asked, h11.Data(data=body), h11.EndOfMessage())
    try:
        with trio.fail_after(ANSWER_S_MAX):
            await stream.send_all(b"".join(talk.send(part) or b"" for part in parts))
            return await _switched(stream, talk, peer)
    except trio.TooSlowError:
        raise AgentAway(f"{peer} does not answer") from None
    except trio.BrokenResourceError as error:
        raise AgentAway(f"{peer}: {why_broken(error)}") from None


async def _switched(stream: trio.abc.Stream, talk: h11.Connection, peer: str) -> bytes:
    status, why = 0, b""
    while True:
        try:
            event = talk.next_event()
        except h11.RemoteProtocolError as error:
            raise AgentAway(f"{peer}: protocol error: {error}") from None
        if event is h11.NEED_DATA:
            talk.receive_data(bytes(await stream.receive_some(DATA_MAX)))
        elif isinstance(event, h11.InformationalResponse):
            if event.status_code == HTTPStatus.SWITCHING_PROTOCOLS:
                return bytes(talk.trailing_data[0])
        elif isinstance(event, h11.Response):
            status = event.status_code
        elif isinstance(event, h11.Data) and len(why) < REFUSAL_BYTES_MAX:
            why += event.data
        else:
            raise CannotRun(
                why.decode("utf-8", "replace").strip() or f"{peer} responded with status {status}"
            )


class _Elsewhere:
    """See ``Command``."""

    def __init__(self, stream: trio.abc.Stream, rest: bytes, peer: str) -> None:
        self._stream = stream
        self._rest = rest
        self._peer = peer
        self._turn = trio.Lock()
        self._ahead = 0
        self._has_room = trio.Event()

    async def run(self, say: Say) -> int:
        frames = Frames(FROM_AGENT)
        data: bytes | bytearray = self._rest
        try:
            while True:
                for frame in frames.feed(data):
                    if frame.kind is Kind.EXIT:
                        return frame.number
                    if frame.kind is Kind.FAILED:
                        raise CannotRun(frame.data.decode("utf-8", "replace"))
                    if frame.kind is Kind.TAKEN:
                        self._ahead -= frame.number
                        self._has_room.set()
                    else:
                        await say(frame.kind, frame.data)
                data = await self._stream.receive_some(DATA_MAX)
                if not data:
                    raise AgentAway(f"{self._peer} disconnected: the command has ended")
        except trio.BrokenResourceError as error:
            raise AgentAway(f"{self._peer}: {why_broken(error)}") from None
        except FrameInvalid as error:
            raise AgentAway(f"{self._peer} breaks the protocol: {error}") from None

    async def hear(self, data: bytes) -> None:
        if not data:
            await self._send(Frame(Kind.INPUT))
        for start in range(0, len(data), DATA_MAX):
            piece = data[start : start + DATA_MAX]
            while self._ahead + len(piece) > AHEAD_MAX:
                self._has_room = trio.Event()
                await self._has_room.wait()
            self._ahead += len(piece)
            await self._send(Frame(Kind.INPUT, piece))

    async def resize(self, rows: int, columns: int) -> None:
        await self._send(sized(rows, columns))

    async def interrupt(self) -> None:
        await self._send(Frame(Kind.INTERRUPT))

    async def _send(self, frame: Frame) -> None:
        async with self._turn:
            with suppress(trio.BrokenResourceError):  # who reads notices it, and says what it was
                await self._stream.send_all(frame.pack())
