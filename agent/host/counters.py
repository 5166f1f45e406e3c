"""Reads a container's CPU and memory counters from its control groups, or else from its processes."""

import os
from collections import defaultdict
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path
from typing import NamedTuple

from agent.host.size import Mount, mounts, read_or_empty

_READ_BYTES = 8_192
_PARENT, _SESSION, _TIMES, _RESIDENT = 1, 3, slice(11, 15), 21
"""Places in /proc/PID/stat behind the name. The times include those of children that were waited for."""


class Counted(NamedTuple):
    cpu_s: float
    """Since the container started."""
    memory_bytes: int
    """Without the file cache that the kernel can drop at once, as ``docker stats`` has it."""


class Counters(NamedTuple):
    """Where a container is counted. An empty folder: the kernel has no such group of it."""

    version: int = 2
    cpu: str = ""
    memory: str = ""

    def cpu_s(self) -> float | None:
        with suppress(OSError, ValueError, IndexError):
            if self.cpu and self.version == 1:
                return int(_read(f"{self.cpu}/cpuacct.usage")) / 1e9
            if self.cpu:
                return _field(_read(f"{self.cpu}/cpu.stat"), b"usage_usec") / 1e6
        return None

    def memory_bytes(self) -> int | None:
        names = (
            ("usage_in_bytes", b"total_inactive_file") if self.version == 1 else ("current", b"inactive_file")
        )
        with suppress(OSError, ValueError, IndexError):
            if self.memory:
                used = int(_read(f"{self.memory}/memory.{names[0]}"))
                return max(used - _field(_read(f"{self.memory}/memory.stat"), names[1]), 0)
        return None


def counters_of(groups: str, container_id: str, hierarchies: list[Mount]) -> Counters:
    """Return those of a Docker container, from the /proc/PID/cgroup of one of its processes.

    A group counts only if it is named after the container: the engine's pids may not be this process's.
    """
    paths: dict[str, str] = {}
    for line in groups.splitlines():
        _, controllers, path = line.split(":", 2)
        before, found, after = path.partition(container_id)
        if found:  # the container may have groups of its own below
            paths |= dict.fromkeys(controllers.split(","), before + found + after.partition("/")[0])
    folders = {
        name: mount.point + paths[name]
        for mount in hierarchies
        for name in (mount.controllers if mount.version == 1 else ("",))
        if name in paths and mount.root == "/"
    }
    if "memory" in folders:
        return Counters(1, folders.get("cpuacct", ""), folders["memory"])
    return Counters(2, folders.get("", ""), folders.get("", ""))


def counters_of_process(pid: int, container_id: str) -> Counters:
    return counters_of(read_or_empty(f"/proc/{pid}/cgroup"), container_id, _hierarchies())


class Processes:
    """The machine's processes, read once and only if asked about."""

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self._proc = str(proc)

    def count(self, leader: int) -> Counted | None:
        """Return the sum over the ``members``."""
        used, _ = self._table
        if not (seen := self.members(leader)):
            return None
        ticks, pages = (sum(column) for column in zip(*(used[pid] for pid in seen), strict=True))
        return Counted(ticks / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE"))

    def unreclaimable_bytes(self, leader: int) -> int:
        """Return the ``members``' memory that no file backs. Shared pages count once if possible."""
        kibibytes = 0
        for pid in self.members(leader):
            try:
                sums = _read(f"{self._proc}/{pid}/smaps_rollup")
                kibibytes += _field(sums, b"Pss_Anon:") + _field(sums, b"Pss_Shmem:")
            except OSError, IndexError:  # such as another user's process, whose status anybody may read
                with suppress(OSError, IndexError):  # it has gone meanwhile
                    status = _read(f"{self._proc}/{pid}/status").expandtabs(1)
                    kibibytes += _field(status, b"RssAnon:") + _field(status, b"RssShmem:")
        return kibibytes << 10

    def members(self, leader: int) -> set[int]:
        """Return a process, the session that it leads, and their descendants; nothing if it has ended."""
        used, followers = self._table
        if leader not in used:
            return set()
        seen, due = {leader}, [leader]
        while due:
            due += (new := followers[due.pop()] - seen)
            seen |= new
        return seen

    @cached_property
    def _table(self) -> tuple[dict[int, tuple[int, int]], dict[int, set[int]]]:
        used, followers = {}, defaultdict(set)
        for name in filter(str.isdecimal, os.listdir(self._proc)):  # noqa: PTH208
            with suppress(OSError, IndexError):  # it has gone meanwhile
                fields, pid = (
                    _read(f"{self._proc}/{name}/stat").rpartition(b")")[2].split(None, 22),
                    int(name),
                )
                used[pid] = sum(map(int, fields[_TIMES])), int(fields[_RESIDENT])
                followers[int(fields[_PARENT])].add(pid)
                followers[int(fields[_SESSION])].add(pid)
        return used, followers


@cache
def _hierarchies() -> list[Mount]:
    return mounts(read_or_empty("/proc/self/mountinfo"))


def _read(file: str) -> bytes:
    opened = os.open(file, os.O_RDONLY)  # a fifth of ``read_text``'s time
    try:
        return os.read(opened, _READ_BYTES)
    finally:
        os.close(opened)


def _field(lines: bytes, name: bytes) -> int:
    return int((b"\n" + lines).partition(b"\n" + name + b" ")[2].split(None, 1)[0])
