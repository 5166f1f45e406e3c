"""Turns a node's callback-style methods into awaitable calls, for tests."""

from typing import Any

import trio

from journal.errors import JournalError


async def call(method: Any, *args: Any) -> Any:
    """Call a node method that takes a reply callback. Return the reply, or raise it if it is an error."""
    result: list[Any] = []
    done = trio.Event()

    def reply(value: Any) -> None:
        result.append(value)
        done.set()

    method(*args, reply)
    await done.wait()
    if isinstance(result[0], JournalError):
        raise result[0]
    return result[0]
