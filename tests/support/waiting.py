"""Waiting for what has no event of its own, such as the state of another process."""

import time
from collections.abc import Callable
from contextlib import suppress

import trio

DEADLINE_S = 120.0
"""Generous: it only turns a hang into a failure that says what was awaited."""
PAUSE_PER_CPU_S, PAUSE_FOR_CPU_S_MAX = 20, 0.3


def until[T](holds: Callable[[], T], what: str = "", *, ignoring: tuple[type[Exception], ...] = ()) -> T:
    """Poll until ``holds`` returns something true, and return that."""
    began = time.monotonic()
    while True:
        asked, cpu_s = time.monotonic(), time.thread_time()
        with suppress(*ignoring):
            if result := holds():
                return result
        # Asking may cost a whole command: leave the processor to what is awaited for at least as long again.
        cost_s = min(time.monotonic() - asked, 2.0)
        rest_s = min((time.thread_time() - cpu_s) * PAUSE_PER_CPU_S, PAUSE_FOR_CPU_S_MAX)
        time.sleep(max(cost_s, rest_s, _pause_s(began, what or holds, least_s=0.02)))


async def eventually[T](holds: Callable[[], T]) -> T:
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
