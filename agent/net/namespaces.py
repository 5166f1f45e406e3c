"""Acts inside a task's network namespace."""

import errno
import os
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import trio

from agent.decide.model import LocalTask
from agent.decide.volumes import Unfit
from agent.supervision.isolation import join_network
from cluster.fit.demands import escape_from_groups

OpenNetwork = Callable[[], Awaitable[int | None]]
"""Returns a namespace as an open file, which the caller closes; None if it has ended."""


def check_enforceable(local: LocalTask, *, is_able: bool) -> None:
    """Raise ``Unfit`` if a task would run without its security groups, whoever placed it here."""
    if not local.task.security_groups:
        return
    if escape := escape_from_groups(local.definition):
        raise Unfit(f"security groups cannot restrict a task with {escape}")
    if not is_able:
        raise Unfit("this agent cannot enforce security groups")


async def within[T](namespace: int, act: Callable[[], T]) -> T:
    """Call ``act`` in a namespace: its sockets and child processes are there. Raises ``OSError``."""

    def enter() -> T:
        if os.path.samestat(os.fstat(namespace), Path("/proc/self/ns/net").stat()):
            raise OSError(errno.EINVAL, "the task is in the agent's own network")
        join_network(namespace)
        return act()

    def in_new_thread() -> T:
        with ThreadPoolExecutor(1) as pool:  # trio would reuse its own thread
            return pool.submit(enter).result()

    return await trio.to_thread.run_sync(in_new_thread)
