"""The loop of an agent's periodic chores."""

from collections.abc import Awaitable, Callable

import trio

RECOVERED_S = 60.0
"""A step that follows something never returns. If it fails after this long, that is a new outage."""


async def repeat(
    step: Callable[[], Awaitable[object]],
    pause_s: float,
    expected: type[Exception] | tuple[type[Exception], ...],
    log: Callable[..., object],
) -> None:
    """Run ``step`` until cancelled. An ``expected`` error is logged, as ``reason``, unless it is a repeat."""
    logged: str | None = None
    while True:
        began = trio.current_time()
        try:
            await step()
            logged = None
        except expected as error:
            if str(error) != logged or trio.current_time() - began > RECOVERED_S:
                log(reason=str(error))
            logged = str(error)
        await trio.sleep(pause_s)
