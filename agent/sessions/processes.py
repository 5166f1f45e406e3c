"""The processes of a session: a command, and all its descendants that did not detach (``setsid``)."""

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import trio

HANGUP_S = 2.0
"""How long they have to end by themselves."""
KILL_S = 2.0
POLL_S = 0.05
_STATE, _SESSION = 0, 3
"""Places in /proc/PID/stat behind the name."""


def members(session: int) -> list[int]:
    """Return the processes of a session that have not ended."""
    found = []
    for each in Path("/proc").iterdir():
        if each.name.isdecimal():
            try:
                fields = (each / "stat").read_text("utf-8", "replace").rpartition(")")[2].split()
            except OSError:
                continue  # it has gone meanwhile
            if int(fields[_SESSION]) == session and fields[_STATE] not in "ZX":
                found.append(int(each.name))
    return found


async def end_session(session: int, is_meant: Callable[[int], bool] = lambda _pid: True) -> None:
    """End what is left of a session as if its terminal were hung up, and kill what stays. Not cancelled.

    Of its processes only those that ``is_meant`` says are touched.
    """
    with trio.CancelScope(shield=True):
        for number, time_s in ((signal.SIGHUP, HANGUP_S), (signal.SIGKILL, KILL_S)):
            deadline = trio.current_time() + time_s
            told: set[int] = set()
            while left := [pid for pid in await trio.to_thread.run_sync(members, session) if is_meant(pid)]:
                for pid in left:
                    if pid not in told:
                        signal_process(pid, number)
                        told.add(pid)
                if trio.current_time() > deadline:
                    break
                await trio.sleep(POLL_S)
            else:
                return


def signal_process(pid: int, number: int) -> None:
    with suppress(OSError):  # it has ended
        os.kill(pid, number)
