"""Waiting for what has no event of its own, such as the state of another process."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

import trio

T = TypeVar("T")

DEADLINE_S = 120.0
"""Generous: it only turns a hang into a failure that says what was awaited."""


def until(holds: Callable[[], T], what: str = "", *, ignoring: tuple[type[Exception], ...] = ()) -> T:
    """Poll until ``holds`` returns something true, and return that."""
    began = time.monotonic()
    while True:
        asked = time.monotonic()
        with suppress(*ignoring):
            if result := holds():
                return result
        # Asking may cost a whole command: leave the processor to what is awaited for as long again.
        cost_s = min(time.monotonic() - asked, 2.0)
        time.sleep(max(cost_s, _pause_s(began, what or holds, least_s=0.02)))


async def eventually(holds: Callable[[], T]) -> T:
    """``until`` under trio."""
    began = time.monotonic()
    while not (result := holds()):  # noqa: ASYNC110
        await trio.sleep(_pause_s(began, holds, least_s=0.001))
    return result


def _pause_s(began: float, what: object, *, least_s: float) -> float:
    """The longer it has taken, the less often it is worth asking."""
    waited_s = time.monotonic() - began
    assert waited_s < DEADLINE_S, f"not within {DEADLINE_S:g} s: {what}"
    return min(0.2, max(least_s, waited_s / 20))
