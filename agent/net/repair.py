"""The loop that keeps one part of the machine's network as it should be.

Whoever reloads a firewall or restarts a network manager removes rules and routes, and the kernel tells nobody
whose they were: so they are polled.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

import trio
from structlog.typing import FilteringBoundLogger

REPAIR_S = 5.0
RETRY_S = 1.0
FAILURES_MAX = 3
"""A repair that meets another program's change halfway may fail, and succeed the next time."""


class SetTrouble(Protocol):
    """``Presence.set_trouble``."""

    def __call__(self, why: str, *, source: str, takes_processes: bool = False) -> None: ...


async def keep_repaired(
    step: Callable[[], Awaitable[object]],
    *,
    source: str,
    set_trouble: SetTrouble,
    log: FilteringBoundLogger,
    takes_processes: bool = False,
    is_due: Callable[[], Awaitable[object]] = trio.sleep_forever,
) -> None:
    """Run an idempotent ``step`` every ``REPAIR_S``, and whenever ``is_due`` returns, until cancelled.

    While it keeps raising ``OSError``, the agent is not ready, with that error as the reason.
    """
    failures, logged = 0, ""
    while True:
        try:
            await step()
        except OSError as error:
            failures, reason = failures + 1, str(error.strerror or error)
            if reason != logged:
                log.error("machine.refused", action=source, reason=(logged := reason))
            if failures >= FAILURES_MAX:
                why = f"the {source} cannot be repaired: {reason}"
                set_trouble(why, source=source, takes_processes=takes_processes)
        else:
            failures, logged = 0, ""
            set_trouble("", source=source)
        with trio.move_on_after(RETRY_S if 0 < failures < FAILURES_MAX else REPAIR_S):
            await is_due()
