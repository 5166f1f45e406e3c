"""``synod run -i``: this terminal, or these pipes, as a new container's input and output.

The task stops with the command, even if the terminal is closed. The exception is SIGKILL of a command that
runs on the task's machine and uses the nodes' endpoints.
"""

import math
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from agent.sessions.command import NOT_CREATED, NOT_HERE
from cluster.ops import ClusterError
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import CommandFailed, unwrap
from synod.cli.logs_exec import way_into
from synod.cli.output import warn

CONTAINER = "main"
RETRY_S = 0.1
QUIET_S = 2.0
"""Until a wait for the container is mentioned."""


def sit_at_task(target: AnyTarget, cluster: str, task: str, has_terminal: bool) -> int:
    """Attach to a task that waits for that, and return its exit code. However this ends, the task does."""
    about = {"cluster": cluster, "tasks": [task]}
    quiet = target._replace(as_json=True)
    try:
        code = _attach(target, cluster, task, has_terminal)
    except BaseException:
        with suppress(OSError):  # the terminal may be gone
            warn(f"stopping task {task}")
        call(quiet, "synod", "StopTasks", {**about, "reason": "Its synod run ended"})
        raise
    rows: list[Json] = []
    call(quiet, "synod", "WaitTasks", about, waits=True, on_part=lambda part: rows.extend(part["tasks"]))
    for row in rows:
        if row["stop_code"] == "TaskFailedToStart" or code is None:
            raise CommandFailed(row["reason"])
        if code == 0 and (row["stop_code"] != "EssentialContainerExited" or row["exit_code"] is None):
            raise CommandFailed(row["reason"])  # it was stopped, and only then exited with 0
        if "OutOfMemory" in row["reason"]:
            warn(row["reason"])
    return 1 if code is None else code


def _attach(target: AnyTarget, cluster: str, task: str, has_terminal: bool) -> int | None:
    """Return the container's exit code; None if the task stopped before there was one."""
    attach = way_into(target, cluster, has_terminal, task, CONTAINER, ())
    mention_at = time.monotonic() + QUIET_S
    while True:
        try:
            return trio.run(_until_signal, attach)
        except Exception as raised:
            error = unwrap(raised)
            is_early = NOT_CREATED in str(error) or NOT_HERE.format(container=CONTAINER) in str(error)
            if not (is_early and isinstance(error, ClusterError | CommandFailed)):
                raise
        described = call(target, "ecs", "DescribeTasks", {"cluster": cluster, "tasks": [task]})
        if all(each["lastStatus"] == "STOPPED" for each in described["tasks"]):
            return None
        if time.monotonic() > mention_at:
            mention_at = math.inf
            warn("waiting for the container; its image may be pulled first")
        trio.run(trio.sleep, RETRY_S)


async def _until_signal(attach: Callable[[], Awaitable[int]]) -> int:
    """A closed terminal and SIGTERM end the session in order, like Ctrl-C."""

    async def watch() -> None:
        with trio.open_signal_receiver(signal.SIGHUP, signal.SIGTERM) as signals:
            await anext(signals)
        raise KeyboardInterrupt

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        code = await attach()
        nursery.cancel_scope.cancel()
    return code
