"""The channel over which an agent serves bulk data: volumes, jobs' archives and built images.

The request is an HTTP upgrade with a record as its body. The rest goes in the frames of
``agent.sessions.frames``.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from http import HTTPStatus

import trio

from agent.net.keepalive import notice_loss
from agent.sessions.frames import DATA_MAX, PROTOCOL, TO_AGENT, Frame, FrameInvalid, Frames, Kind
from agent.volumes.store import Send, VolumeError
from cluster.codec import Record, RecordInvalid
from journal.errors import JournalError
from journal.http import Reply, Request, text
from journal.security.audit import Audit
from journal.security.policy import Caller

STALL_S_MAX = 120.0
"""How long the other end may neither send nor read during a copy."""
LINGER_S = 5.0


class Forbidden(Exception):
    """The caller may not make this request; the text says why."""


class Misdirected(Exception):
    """The request is for another agent; the text says which one this is."""


async def upgrade[R: Record](
    request: Request,
    kind: type[R],
    admit: Callable[[R, Caller], Awaitable[None]],
    serve: Callable[[R, Caller, Channel], Awaitable[None]],
    audit: Audit,
) -> Reply:
    """Answer a request whose body is a ``kind``. ``admit`` raises ``Forbidden`` or ``Misdirected``."""
    await trio.lowlevel.checkpoint()
    if request.method != "POST" or request.headers.get("upgrade") != PROTOCOL:
        return text(f"expected POST with Upgrade: {PROTOCOL}", HTTPStatus.BAD_REQUEST)
    try:
        asked = kind.unpack(request.body)
        await admit(asked, request.caller)
    except RecordInvalid as error:
        return text(str(error), HTTPStatus.BAD_REQUEST)
    except Forbidden as error:
        audit.write("refused", request.caller, what=f"{request.method} {request.path}", why=str(error))
        return text(str(error), HTTPStatus.FORBIDDEN)
    except Misdirected as error:
        return text(str(error), HTTPStatus.NOT_FOUND)
    except JournalError as error:
        return text(f"the journal is unavailable: {error}", HTTPStatus.SERVICE_UNAVAILABLE)

    async def use(stream: trio.abc.Stream) -> None:
        notice_loss(stream)
        await serve(asked, request.caller, Channel(stream, TO_AGENT))

    return Reply(b"", HTTPStatus.SWITCHING_PROTOCOLS, headers={"upgrade": PROTOCOL}, upgrade=use)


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
        except trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError:
            raise VolumeError("the connection was lost") from None

    async def receive(self) -> Frame:
        try:
            while not self._ready:
                data, self._received = self._received or await self._stream.receive_some(4 * DATA_MAX), b""
                if not data:
                    raise trio.BrokenResourceError
                self._ready.extend(self._frames.feed(data))
        except trio.BrokenResourceError, trio.ClosedResourceError:
            raise VolumeError("the connection was lost") from None
        except FrameInvalid as error:
            raise VolumeError(f"protocol error: {error}") from None
        return self._ready.popleft()

    async def receive_within(self, limit_s: float) -> Frame:
        with trio.move_on_after(limit_s):
            return await self.receive()
        raise VolumeError(f"no data came for {limit_s:g} s")

    async def read_input(self, send: Send) -> None:
        """Pass on what the caller uploads, up to its end."""
        while data := (await self.receive_within(STALL_S_MAX)).data:
            await send(data)

    async def fail(self, error: Exception) -> None:
        """Tell the caller why its request has failed."""
        with suppress(VolumeError), trio.move_on_after(LINGER_S):
            await self.send_frames(Frame(Kind.FAILED, str(error).encode(errors="replace")[:DATA_MAX]))
            while True:  # closing with unread input would reset the connection, and lose the reason
                await self.receive()
