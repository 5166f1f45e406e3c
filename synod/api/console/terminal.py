"""Commands in containers, for a terminal in the browser.

The browser opens one, asks for its screen again and again, and posts what is typed. Each of these requests is
authorized anew, and a command whose screen nobody asks for is ended.
"""

import secrets
import shlex
from collections import Counter
from collections.abc import AsyncGenerator
from dataclasses import field

import trio

from agent.client.sessions import at_agent
from agent.sessions.command import COLUMNS, ROWS, Command, Start, Wanted
from agent.sessions.frames import Kind
from cluster.access.exec import exec_refusal
from cluster.ops import ClusterError
from journal.http import Reply
from journal.util.lazy import dataclass
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import invalid, translate
from synod.api.console import wire
from synod.api.console.inside import container_of
from synod.api.console.rows import Json
from synod.api.core.routes import Visit
lazy from synod.api.console.screen import Screen

TERMINALS_MAX = 64
TERMINALS_OF_USER_MAX = 8
COLUMNS_MAX = 300
COMMAND_BYTES_MAX = 4_096
WAIT_S = 10.0
UNWATCHED_S_MAX = 90.0
"""Browsers wake a tab in the background once a minute."""
OUTPUT_BYTES_MAX = 16 << 20
"""Of one command. The emulator keeps all of an escape sequence that never ends."""
FEED_BYTES = 512
REST = 3
"""After emulating, a terminal rests so many times as long: endless output must not take the process."""


@dataclass(slots=True)
class _Terminal:
    user: str
    need: Need
    screen: "Screen"  # noqa: UP037
    watched: trio.CancelScope = field(default_factory=trio.CancelScope)
    changed: trio.Event = field(default_factory=trio.Event)
    command: Command | None = None
    version: int = 0
    output_bytes: int = 0
    ended: str = ""

    def tell(self) -> None:
        self.version += 1
        self.changed.set()
        self.changed = trio.Event()

    async def show(self, _kind: Kind, data: bytes) -> None:
        assert self.command is not None
        self.output_bytes += len(data)
        if self.output_bytes > OUTPUT_BYTES_MAX:
            raise ClusterError(f"The command was stopped after {OUTPUT_BYTES_MAX >> 20} MiB of output.")
        for start in range(0, len(data), FEED_BYTES):
            began = trio.current_time()
            self.screen.feed(data[start : start + FEED_BYTES])
            self.tell()
            await trio.sleep(REST * (trio.current_time() - began))
        if replies := bytes(self.screen.replies):
            self.screen.replies.clear()
            await self.command.hear(replies)


class Terminals:
    """Those of one process. Their commands run in ``nursery``."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._open: dict[str, _Terminal] = {}

    async def open(self, visit: Visit) -> Json:
        """Run the command in the request's body."""
        state, credentials = visit.api.live.state, visit.api.journal.credentials
        view, container = container_of(visit, state)
        need = wire.viewer_of(visit).on("tasks", view.id, "ecs:ExecuteCommand")
        visit.require(need)
        if why := exec_refusal(state, view):
            raise invalid(why)
        command, columns = _words(visit.request.body), _columns(visit) or COLUMNS
        machine = state.instance(view.cluster, view.instance)
        if machine is None or not machine.record.logs:
            raise invalid(f"The machine of task {view.id} has no agent that runs commands.")
        if credentials is None:
            raise invalid("Agents run commands only for an API process that has an identity (--identity).")
        user, held = visit.who.label, Counter(each.user for each in self._open.values())
        wire.require_room(held, user, TERMINALS_OF_USER_MAX, TERMINALS_MAX, "terminals are open")
        wanted = Wanted(
            task=view.id,
            container=container.name,
            command=command,
            has_terminal=True,
            term="linux",
            columns=columns,
        )
        name = secrets.token_hex(16)

        self._open[name] = _Terminal(user, need, Screen(ROWS, columns))
        visit.audit.ran(visit.request.caller, visit.who, need.resource, shlex.join(command))
        self._nursery.start_soon(
            self._run, visit, name, at_agent(credentials, machine.record.logs, machine.id), wanted
        )
        return {"terminal": name}

    async def screen(self, visit: Visit) -> Reply:
        """Answer with the screen, once it is newer than ``version``."""
        terminal, version = self._find(visit), wire.number(visit, "version")
        terminal.watched.deadline = trio.current_time() + UNWATCHED_S_MAX

        async def once() -> AsyncGenerator[Json]:
            if terminal.version == version:
                with trio.move_on_after(WAIT_S):
                    await terminal.changed.wait()
            yield {**terminal.screen.shown(), "version": terminal.version, "ended": terminal.ended}

        return wire.streamed(visit, once())

    async def type(self, visit: Visit) -> Json:
        """Give the command the request's body, and the width in ``columns``."""
        terminal, columns = self._find(visit), _columns(visit)
        while terminal.command is None and not terminal.ended:
            await terminal.changed.wait()
        if terminal.command is None or terminal.ended:
            return {}
        try:
            if columns and columns != terminal.screen.columns:
                terminal.screen.resize(ROWS, columns)
                await terminal.command.resize(ROWS, columns)
            if visit.request.body:
                await terminal.command.hear(visit.request.body)
        except trio.ClosedResourceError:
            pass  # it has just ended, and its screen says so
        return {}

    async def close(self, visit: Visit) -> Json:
        self._find(visit).watched.cancel()
        return {}

    def _find(self, visit: Visit) -> _Terminal:
        terminal = self._open.get(wire.name(visit, "terminal"))
        if terminal is None or terminal.user != visit.who.label:
            raise wire.not_found("such terminal in this API process")
        visit.require(terminal.need)
        return terminal

    async def _run(self, visit: Visit, name: str, start: Start, wanted: Wanted) -> None:
        terminal = self._open[name]
        terminal.watched.deadline = trio.current_time() + UNWATCHED_S_MAX
        with terminal.watched:
            try:
                async with start(wanted) as command:
                    terminal.command = command
                    terminal.tell()
                    terminal.ended = f"The command exited with code {await command.run(terminal.show)}."
            except ClusterError as error:
                terminal.ended = str(error)
            except Exception as error:  # a bug ends this terminal, not the process
                visit.api.log.error("api.bug", exc_info=error)
                terminal.ended = "Internal error."
            terminal.tell()
            await trio.sleep_forever()  # its last screen is still to be fetched
        del self._open[name]
        terminal.ended = terminal.ended or "The terminal was closed."
        terminal.tell()


def _words(body: bytes) -> tuple[str, ...]:
    with translate(ValueError, invalid, "The command cannot be parsed: {}."):
        words = tuple(shlex.split(body[: COMMAND_BYTES_MAX + 1].decode()))
    if not words or len(body) > COMMAND_BYTES_MAX:
        raise invalid(f"Expected a command of 1 to {COMMAND_BYTES_MAX} bytes.")
    return words


def _columns(visit: Visit) -> int:
    return min(wire.number(visit, "columns") or 0, COLUMNS_MAX)
