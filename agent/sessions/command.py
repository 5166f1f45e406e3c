"""An exec request, and the interface through which a session controls the running command."""

import json
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import asdict
from typing import Protocol

from agent.sessions.frames import Kind
from cluster.keys import check_name
from cluster.ops import ClusterError
from cluster.records.container_options import HookCommand
from journal.util.lazy import dataclass

ROWS, COLUMNS = 24, 80
TERM_MAX = 100
"""Characters of a terminal's name."""
NOT_HERE, NOT_CREATED = "has no container {container} here", "is not created yet"
"""Parts of refusals that pass, for a task that was just placed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """What is asked for."""

    task: str
    container: str
    command: tuple[str, ...]
    """Empty: the container's own, if that waits for its user (``agent.docker.attached``)."""
    has_terminal: bool = False
    term: str = ""
    """The terminal's kind, as TERM says it."""
    rows: int = ROWS
    columns: int = COLUMNS
    hook: HookCommand | None = None
    """The user, privileges and variables of a hook. Only an agent sets it: it never crosses the network."""

    def pack(self) -> bytes:
        sent = {name: value for name, value in asdict(self).items() if name != "hook"}
        return json.dumps(sent | ({} if self.command else {"attaches": True})).encode()

    @classmethod
    def unpack(cls, data: bytes, **known: str) -> Wanted:
        """``known``: holds whatever the data say. Raises ``ValueError`` that names what is wrong."""
        try:
            told = json.loads(data)
        except ValueError, RecursionError:
            raise ValueError("the body is not valid JSON") from None
        if not isinstance(told, dict):
            raise ValueError("the body is not a JSON object")  # noqa: TRY004
        told |= known
        command = told.get("command")
        attaches = told.get("attaches") is True
        if not isinstance(command, list) or not (command or attaches) or not all(map(_is_word, command)):
            raise ValueError("command must be a list of one or more strings without NUL")
        sizes = [told.get("rows", ROWS), told.get("columns", COLUMNS)]
        if not all(type(size) is int and 0 <= size <= 0xFFFF for size in sizes):
            raise ValueError("rows and columns must be numbers from 0 to 65535")
        term = told.get("term", "")
        if not _is_word(term) or len(term) > TERM_MAX:
            raise ValueError(f"term must be a string of at most {TERM_MAX} characters")
        return cls(
            task=check_name(str(told.get("task", "")), "task"),
            container=check_name(str(told.get("container", "")), "container"),
            command=tuple(command),
            has_terminal=told.get("has_terminal") is True,
            term=term,
            rows=sizes[0],
            columns=sizes[1],
        )


def _is_word(value: object) -> bool:
    return isinstance(value, str) and "\0" not in value


Say = Callable[[Kind, bytes], Awaitable[None]]
"""Hands on what a command wrote: ``OUTPUT`` or ``ERRORS``."""


class CannotRun(ClusterError):
    """The command was not run; the text says why."""


class Command(Protocol):
    """One that runs."""

    async def run(self, say: Say) -> int:
        """Hand on all that it writes until it has ended; return its exit code."""
        ...

    async def hear(self, data: bytes) -> None:
        """Give it input; return when it is taken, or will never be. Empty: that was all."""
        ...

    async def resize(self, rows: int, columns: int) -> None: ...

    async def interrupt(self) -> None:
        """Do what Ctrl-C does where there is no terminal."""
        ...


Start = Callable[[Wanted], AbstractAsyncContextManager[Command]]
"""Runs a command. At the end of the context nothing of it is left, unless it came to its own end.
Raises ``CannotRun``."""
