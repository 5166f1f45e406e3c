"""The loop of an agent's periodic chores."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio


async def repeat(
    step: Callable[[], Awaitable[object]],
    pause_s: float,
    expected: type[Exception] | tuple[type[Exception], ...],
    log: Callable[..., object],
) -> None:
    """Run ``step`` until cancelled. An ``expected`` error is logged, as ``reason``, unless it is a repeat."""
    logged: str | None = None
    while True:
        try:
            await step()
            logged = None
        except expected as error:
            if str(error) != logged:
                log(reason=str(error))
            logged = str(error)
        await trio.sleep(pause_s)
