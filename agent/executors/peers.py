"""Authenticates connections to an executor's listener through the kernel: executors send no credentials.

The other end of the connection is looked up in the executor's network, and must be an open file of one of its
processes. A check of the user would not do: tasks of different frameworks may share one.
"""

import os
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from agent.supervision.state import stat_of

PARENT, SESSION = 1, 3
"""Places in what ``stat_of`` returns."""
ANCESTORS_MAX = 256
Address = tuple[str, int]


def is_executor(leader: int, task: str, peer: Address, listener: Address) -> bool:
    """Say whether a connection is from the task whose first process is ``leader``. Blocks."""
    inode = _inode(leader, peer, listener)
    return inode is not None and any(_has_open(pid, f"socket:[{inode}]") for pid in _processes(leader, task))


def _inode(pid: int, local: Address, remote: Address) -> str | None:
    """Return the inode of a socket in the network of a process. Java connects by IPv4-mapped addresses."""
    for table, prefix in (("tcp", b""), ("tcp6", bytes(10) + b"\xff\xff")):
        ends = f" {_hex(prefix, local)} {_hex(prefix, remote)} "
        with suppress(OSError), Path(f"/proc/{pid}/net/{table}").open(encoding="ascii") as lines:
            for line in lines:
                if ends in line and (inode := line.split()[9]) != "0":
                    return inode
    return None


def _hex(prefix: bytes, address: Address) -> str:
    packed = prefix + socket.inet_aton(address[0])
    words = (int.from_bytes(packed[at : at + 4], sys.byteorder) for at in range(0, len(packed), 4))
    return "".join(f"{word:08X}" for word in words) + f":{address[1]:04X}"


def _processes(leader: int, task: str) -> Iterator[int]:
    """Yield the likeliest first: the first process, then those that started soon after it."""
    yield leader
    pids = (int(each.name) for each in os.scandir("/proc") if each.name.isdecimal())
    for pid in sorted(pids, key=lambda pid: (pid < leader, pid)):
        if pid != leader and (_descends(pid, leader) or _is_in_group(pid, task)):
            yield pid


def _descends(pid: int, leader: int) -> bool:
    for _ in range(ANCESTORS_MAX):
        if not (fields := stat_of(pid)):
            break
        pid = int(fields[PARENT])
        if leader in (pid, int(fields[SESSION])):
            return True
    return False


def _is_in_group(pid: int, task: str) -> bool:
    """A daemon has left its parent and its session, but not its control group."""
    try:
        return f"/{task}/".encode() in Path(f"/proc/{pid}/cgroup").read_bytes()
    except OSError:
        return False


def _has_open(pid: int, name: str) -> bool:
    with suppress(OSError), os.scandir(f"/proc/{pid}/fd") as files:
        for file in files:
            with suppress(OSError):
                if os.readlink(file.path) == name:  # noqa: PTH115
                    return True
    return False
