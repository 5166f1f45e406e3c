"""Server side of exec sessions: runs commands in the agent's containers for authorized callers.

``POST /v1/exec`` with ``command.Wanted`` as its body and ``Upgrade: synod-session`` hands the connection over
to ``frames``. Each session is in the audit: who, which task, the command, how it ended; never what was typed.
"""

import shlex
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import field
from functools import partial
from http import HTTPStatus

import trio
from structlog.typing import FilteringBoundLogger

from agent.net.keepalive import notice_loss
from agent.sessions.command import NOT_HERE, CannotRun, Command, Start, Wanted
from agent.sessions.frames import (
    AHEAD_MAX,
    DATA_MAX,
    PROTOCOL,
    TO_AGENT,
    Frame,
    FrameInvalid,
    Frames,
    Kind,
    numbered,
)
from journal.http import Reply, Request, text
from journal.security.audit import Audit
from journal.security.policy import Caller
from journal.util.lazy import dataclass

PATH = "/v1/exec"
SESSIONS_MAX = 64
SEND_S_MAX = 5.0
"""How long the last word may take to be read."""


@dataclass
class Sessions:
    """All of one agent. ``knows`` says whether a (task, container) is here, ``is_out`` whether somebody who
    was let in may not stay."""

    start: Start
    knows: Callable[[str, str], bool]
    is_out: Callable[[Caller], bool]
    audit: Audit
    log: FilteringBoundLogger
    _open: dict[str, tuple[Caller, trio.CancelScope]] = field(default_factory=dict, init=False)
    """By id."""

    def look_again(self) -> None:
        """End the sessions of those who are out by now."""
        for caller, scope in self._open.values():
            if self.is_out(caller):
                scope.cancel()

    async def respond(self, request: Request) -> Reply:
        """Answer who may ask (``agent.access``)."""
        if request.method != "POST" or request.headers.get("upgrade", "").lower() != PROTOCOL:
            return text(f"{PATH} takes POST with Upgrade: {PROTOCOL}", HTTPStatus.UPGRADE_REQUIRED)
        try:
            wanted = Wanted.unpack(request.body)
        except ValueError as error:
            return text(str(error), HTTPStatus.BAD_REQUEST)
        if not self.knows(wanted.task, wanted.container):
            what = f"task {wanted.task} {NOT_HERE.format(container=wanted.container)}"
            return text(what, HTTPStatus.NOT_FOUND)
        if len(self._open) >= SESSIONS_MAX:
            return text(f"{SESSIONS_MAX} commands run here already", HTTPStatus.SERVICE_UNAVAILABLE)
        use = partial(self._serve, request.caller, wanted)
        return Reply(b"", HTTPStatus.SWITCHING_PROTOCOLS, headers={"upgrade": PROTOCOL}, upgrade=use)

    async def _serve(self, caller: Caller, wanted: Wanted, stream: trio.abc.Stream) -> None:
        session = uuid.uuid4().hex
        about = {"session": session, "task": wanted.task, "container": wanted.container}
        command = shlex.join(wanted.command)
        self.audit.write("exec.begun", caller, **about, command=command, terminal=wanted.has_terminal)
        ended = "the agent ended it"
        notice_loss(stream)
        try:
            with trio.CancelScope() as scope:
                self._open[session] = caller, scope
                self.look_again()
                ended = await converse(stream, self.start, wanted)
        except Exception as error:
            ended = "an internal error of the agent"
            self.log.error("exec.bug", session=session, exc_info=error)
        finally:
            del self._open[session]
            self.audit.write("exec.ended", caller, **about, how=ended)


async def converse(stream: trio.abc.Stream, start: Start, wanted: Wanted) -> str:
    """Run a command for who is at the other end, until it ends or they go; return how it ended."""
    try:
        async with start(wanted) as command:
            return await _Conversation(stream, command).run()
    except CannotRun as error:
        await _say_last(stream, Frame(Kind.FAILED, str(error).encode()[:DATA_MAX]))
        return f"not run: {error}"


class _Conversation:
    def __init__(self, stream: trio.abc.Stream, command: Command) -> None:
        self._stream = stream
        self._command = command
        self._turn = trio.Lock()
        self._given = bytearray()
        self._is_all = False
        """Whether nothing follows what was given."""
        self._has_input = trio.Event()
        self._size: tuple[int, int] | None = None
        self._is_interrupted = False
        self._has_orders = trio.Event()
        self._why = ""

    async def run(self) -> str:
        code: int | None = None
        failure: CannotRun | None = None
        async with trio.open_nursery() as nursery:
            self._scope = nursery.cancel_scope
            nursery.start_soon(self._listen)
            nursery.start_soon(self._obey)
            nursery.start_soon(self._feed)
            try:
                code = await self._command.run(self._say)
            except CannotRun as error:  # raised below, where no group wraps it
                failure = error
            async with self._turn:  # so that no frame is cut in two
                nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure
        if code is None:
            return self._why
        await _say_last(self._stream, numbered(Kind.EXIT, code))
        return f"exit code {code}"

    def _leave(self, why: str) -> None:
        self._why = self._why or why
        self._scope.cancel()

    async def _say(self, kind: Kind, data: bytes) -> None:
        await self._send(Frame(kind, data))

    async def _send(self, frame: Frame) -> None:
        async with self._turn:
            try:
                await self._stream.send_all(frame.pack())
            except trio.BrokenResourceError:
                self._leave("the connection was lost")
                await trio.sleep_forever()  # until that is heard

    async def _listen(self) -> None:
        """Take in what comes, at once: so it is noticed when nobody is there any more."""
        frames = Frames(TO_AGENT)
        try:
            while data := await self._stream.receive_some(DATA_MAX):
                for frame in frames.feed(data):
                    self._take(frame)
            self._leave("the client disconnected")
        except trio.BrokenResourceError:
            self._leave("the connection was lost")
        except FrameInvalid as error:
            self._leave(f"protocol error: {error}")

    def _take(self, frame: Frame) -> None:
        if frame.kind is Kind.SIZE:
            self._size = frame.size
            self._has_orders.set()
        elif frame.kind is Kind.INTERRUPT:
            self._is_interrupted = True
            self._has_orders.set()
        elif self._is_all:
            raise FrameInvalid("input after the end of input")
        else:
            self._given += frame.data
            self._is_all = not frame.data
            if len(self._given) > AHEAD_MAX:
                raise FrameInvalid(f"more than {AHEAD_MAX} bytes of input are unacknowledged")
            self._has_input.set()

    async def _obey(self) -> None:
        while True:
            await self._has_orders.wait()
            self._has_orders = trio.Event()
            size, self._size = self._size, None
            if size is not None:
                await self._command.resize(*size)
            if self._is_interrupted:
                self._is_interrupted = False
                await self._command.interrupt()

    async def _feed(self) -> None:
        while True:
            await self._has_input.wait()
            self._has_input = trio.Event()
            while self._given:
                data = bytes(self._given[:DATA_MAX])
                await self._command.hear(data)
                del self._given[: len(data)]
                await self._send(numbered(Kind.TAKEN, len(data)))
            if self._is_all:
                await self._command.hear(b"")
                return


async def _say_last(stream: trio.abc.Stream, frame: Frame) -> None:
    with trio.move_on_after(SEND_S_MAX):
        with suppress(trio.BrokenResourceError):
            await stream.send_all(frame.pack())
