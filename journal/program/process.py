"""Helpers for long-running processes: signals, memory and exception groups."""

import gc
import signal
from collections.abc import Awaitable, Callable
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

CYCLES_INTERVAL_S = 60.0
_BUFFER_BYTES_MAX = 16 * 1024 * 1024


def reuse_large_buffers() -> None:
    """Have glibc keep freed buffers for the next ones, instead of paying a page fault for each 4 KiB again.

    Its heap serves sizes up to that of the largest block freed so far, and keeps twice that much unused
    (``M_MMAP_THRESHOLD`` in mallopt(3)). Without this, sending large values costs three times the CPU.
    """
    bytes(_BUFFER_BYTES_MAX)  # allocated and freed at once


def leaves(group: BaseExceptionGroup[Any]) -> list[BaseException]:
    """Return the leaf exceptions of ``group``."""
    errors: list[BaseException] = []
    for error in group.exceptions:
        errors += leaves(error) if isinstance(error, BaseExceptionGroup) else [error]
    return errors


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


async def unless_signalled[T](
    event: str, work: Callable[[], Awaitable[T]], log: FilteringBoundLogger
) -> T | None:
    """Return the result of ``work``, or None after SIGTERM or SIGINT, which cancel it.

    The result is None even if the work finished anyway: a signal arrives only once, and the caller must stop.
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
    """Free reference cycles periodically until cancelled, in a process that has raised the GC thresholds.

    A finished call leaves a cycle that holds its buffers. The collector counts objects, not bytes or time,
    so under light load it would keep them for half an hour.
    """
    while True:
        await trio.sleep(CYCLES_INTERVAL_S)
        gc.collect(1)
