"""What every long-running process needs: its signals, its garbage, and the errors that end it."""

from __future__ import annotations

import gc
import signal
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import trio
from structlog.typing import FilteringBoundLogger

T = TypeVar("T")

CYCLES_INTERVAL_S = 60.0


def leaves(group: BaseExceptionGroup[Any]) -> list[BaseException]:
    """Return the exceptions in ``group`` that are no groups."""
    found: list[BaseException] = []
    for error in group.exceptions:
        found += leaves(error) if isinstance(error, BaseExceptionGroup) else [error]
    return found


async def on_signal(
    event: str,
    stop: Callable[[], None],
    log: FilteringBoundLogger,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Log ``event`` and call ``stop`` at each SIGTERM and SIGINT, until cancelled."""
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        task_status.started()
        async for number in signals:
            log.info(event, signal=signal.Signals(number).name)
            stop()


async def unless_signalled(
    event: str, work: Callable[[], Awaitable[T]], log: FilteringBoundLogger
) -> T | None:
    """Return what ``work`` does; None after SIGTERM or SIGINT, which cancel it.

    None also if it has finished all the same: a signal comes once, and the caller must not go on.
    """
    result: T | None = None
    was_signalled = False

    def stop() -> None:
        nonlocal was_signalled
        was_signalled = True
        nursery.cancel_scope.cancel()

    failure: Exception | None = None
    async with trio.open_nursery() as nursery:
        await nursery.start(on_signal, event, stop, log)
        try:
            result = await work()
        except Exception as error:  # raised below, so that it is not wrapped in a group
            failure = error
        nursery.cancel_scope.cancel()
    if was_signalled:
        if failure is not None:
            log.warning(event, reason=str(failure))
        return None
    if failure is not None:
        raise failure
    return result


async def free_cycles() -> None:
    """Free reference cycles until cancelled, in a program that has calmed the collector.

    A call that has ended leaves a cycle, with its buffers. The collector counts objects, not bytes or time:
    under light load it would leave them for half an hour.
    """
    while True:
        await trio.sleep(CYCLES_INTERVAL_S)
        gc.collect(1)
