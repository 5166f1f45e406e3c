"""Writes files atomically, and distinguishes a process from a later one with the same pid."""

import json
import os
from collections.abc import Callable
from functools import cache
from typing import Any

READ_BYTES = 65536
STATE, GROUP, START_TIME, EXIT_STATUS = 0, 2, 19, 49
"""Places in what ``stat_of`` returns."""
TERMINATED = "terminated"
"""An empty file in a container's directory: the agent has sent SIGTERM, and will send SIGKILL after the stop
timeout. Many programs take a second SIGTERM as "quit at once"."""


def write_json(path: str, value: dict[str, Any], *, mode_max: int = 0o666) -> None:
    """Write a file whole or not at all, durably."""
    os.replace(stage_text(path, json.dumps(value), sync=True, mode_max=mode_max), path)
    sync_by(os.fsync, os.path.dirname(path) or ".")


def sync_by(sync: Callable[[int], object], path: str) -> None:
    file = os.open(path, os.O_RDONLY)
    try:
        sync(file)
    finally:
        os.close(file)


def put_text(path: str, text: str) -> None:
    """Write a file whole or not at all, as long as the machine stays up. ``redo`` makes it durable."""
    os.replace(stage_text(path, text), path)


def stage_text(path: str, text: str, *, sync: bool = False, mode_max: int = 0o666) -> str:
    """Write what is to replace a file; return its temporary name."""
    temporary = f"{path}.{os.getpid()}.tmp"
    # Only who may list the directory may read the file: confined tasks pass through the agent's (0711).
    mode = os.stat(os.path.dirname(path) or ".").st_mode & mode_max
    file = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
    try:
        write_all(file, text.encode())
        if sync:
            os.fsync(file)
    finally:
        os.close(file)
    return temporary


def write_all(file: int, data: bytes) -> None:
    while data:
        data = data[os.write(file, data) :]


def read_bytes(path: str | os.PathLike[str]) -> bytes:
    """Return a small file, with a third of the system calls that ``open`` makes."""
    file = os.open(path, os.O_RDONLY)
    try:
        data = piece = os.read(file, READ_BYTES)
        while len(piece) == READ_BYTES:
            piece = os.read(file, READ_BYTES)
            data += piece
    finally:
        os.close(file)
    return data


def read_json(path: str | os.PathLike[str]) -> dict[str, Any] | None:
    """Return a file of the supervisor's; None if there is none, or it is not whole."""
    try:
        value = json.loads(read_bytes(path))
    except FileNotFoundError, IsADirectoryError, ValueError:
        return None
    return value if isinstance(value, dict) else None


@cache
def boot_id() -> str:
    """Return what tells one start of the machine from another: pids mean nothing across them."""
    with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
        return file.read().strip()


def start_time(pid: int) -> int | None:
    """Return when a process started, in ticks since the machine did; None if there is none (or a zombie).

    A pid and its start time together name one process for as long as the machine is up.
    """
    fields = stat_of(pid)
    return None if not fields or fields[STATE] in b"ZX" else int(fields[START_TIME])


def stat_of(pid: int) -> list[bytes]:
    """Return the fields of ``/proc/PID/stat`` that follow the name; none if there is no such process."""
    try:
        return read_bytes(f"/proc/{pid}/stat").rpartition(b")")[2].split()  # the name may hold anything
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return []


def members_of(group: int) -> list[int]:
    """Return the living processes of a process group."""
    try:
        os.killpg(group, 0)
    except OSError:  # the usual case, without a look at every process
        return []
    stats = ((int(name), stat_of(int(name))) for name in os.listdir("/proc") if name.isdecimal())
    return [pid for pid, stat in stats if stat and int(stat[GROUP]) == group and stat[STATE] not in b"ZX"]


def identify(pid: int) -> dict[str, Any]:
    """Return what names a process, even one that has exited and was not waited for."""
    return {"pid": pid, "startTime": int(stat_of(pid)[START_TIME]), "bootId": boot_id()}


def is_alive(process: dict[str, Any] | None) -> bool:
    """Say whether a process is the one that was written down, and not a later one of the same pid."""
    return (
        process is not None
        and process["bootId"] == boot_id()
        and start_time(process["pid"]) == process["startTime"] is not None
    )


def call_libc(function: str, *arguments: object) -> int:
    """Make a system call that Python lacks. Numbers are passed as longs. Raises ``OSError``."""
    import ctypes  # slow to import, and most containers do not need it

    values = [ctypes.c_ulong(value) if isinstance(value, int) else value for value in arguments]
    result: int = ctypes.CDLL(None, use_errno=True)[function](*values)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
