"""Measures the cores and memory available to tasks: the machine's, or less if a control group limits them.

``size_of`` decides from what it is given to read; ``measure`` lets it read this machine.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from journal.util.lazy import dataclass

CPU_UNITS_A_CORE = 1024
MEMORY_MIB_DEFAULT = 8192
"""Where the kernel does not say how much there is."""
MOUNTS, OWN_GROUPS = Path("/proc/self/mountinfo"), Path("/proc/self/cgroup")

Read = Callable[[str], str]
"""Returns what a file holds; "" where it cannot be read."""


@dataclass(frozen=True, slots=True)
class Size:
    """What there is for tasks."""

    cpu: int
    """Units: 1024 a core."""
    memory: int
    """MiB."""


class Mount(NamedTuple):
    """A hierarchy of control groups, and where it is."""

    version: int
    controllers: tuple[str, ...]
    """Of version 1; version 2 has all of them in one."""
    root: str
    """The group that is seen at ``point``: ``/``, or that of a container."""
    point: str


def mounts(mountinfo: str) -> list[Mount]:
    """Return the hierarchies in ``/proc/self/mountinfo``."""
    found = []
    for line in mountinfo.splitlines():
        before, _, after = line.partition(" - ")
        kind, _, options = after.split(" ", 2)
        if kind in ("cgroup", "cgroup2"):
            root, point = (path.replace("\\040", " ") for path in before.split()[3:5])
            is_one = kind == "cgroup"
            words = options.split(",") if is_one else ()
            controllers = tuple(word for word in words if word not in ("rw", "ro", "xattr"))
            found.append(Mount(1 if is_one else 2, controllers, root, point))
    return found


def size_of(cores: int, read: Read, *, own_group: bool) -> Size:
    """Return the size of a machine of which ``cores`` may be used.

    ``own_group``: tasks run in the group of this process, and so within its limits. Otherwise they have
    groups of their own at the top, where only the limits of a container count that all of it is in.
    """
    cpu, memory = cores * CPU_UNITS_A_CORE, _memory_mib(read("/proc/meminfo"))
    for mount in mounts(read("/proc/self/mountinfo")):
        for folder in _folders(mount, read("/proc/self/cgroup") if own_group else ""):
            quota, period, limit = _limits(mount, folder, read)
            if quota > 0 and period > 0:
                cpu = min(cpu, quota * CPU_UNITS_A_CORE // period)
            if limit > 0:
                memory = min(memory, limit >> 20)
    return Size(max(cpu, 1), max(memory, 1))


def measure(*, own_group: bool = False) -> Size:
    """Return the size of this machine."""
    return size_of(len(os.sched_getaffinity(0)), read_or_empty, own_group=own_group)


def processes_max(read: Read) -> int:
    """Return how many processes and threads the machine can have, or the container that all of it is in."""
    files = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"]
    files += (f"{mount.point}/pids.max" for mount in mounts(read("/proc/self/mountinfo")))
    return min(filter(None, (_number(read(file)) for file in files)), default=0)


def _memory_mib(meminfo: str) -> int:
    for line in meminfo.splitlines():
        if line.startswith("MemTotal:"):
            return int(line.split()[1]) >> 10
    return MEMORY_MIB_DEFAULT


def _folders(mount: Mount, groups: str) -> Iterator[str]:
    """Yield the folders of a hierarchy whose limits hold: its top, and from there down to the group that
    ``groups`` (``/proc/self/cgroup``) names."""
    yield mount.point
    for line in groups.splitlines():
        _, controllers, path = line.split(":", 2)
        if set(filter(None, controllers.split(","))) == set(mount.controllers):
            folder = mount.point
            for part in path.removeprefix(mount.root.rstrip("/")).split("/"):
                if part and part != "..":
                    folder = f"{folder}/{part}"
                    yield folder


def _limits(mount: Mount, folder: str, read: Read) -> tuple[int, int, int]:
    """Return quota and period of the processor, and the most bytes of memory; 0 where there is no limit."""
    if mount.version == 2:
        quota, _, period = read(f"{folder}/cpu.max").strip().partition(" ")
        return _number(quota), _number(period), _number(read(f"{folder}/memory.max"))
    quota = period = limit = ""
    if "cpu" in mount.controllers:
        quota, period = read(f"{folder}/cpu.cfs_quota_us"), read(f"{folder}/cpu.cfs_period_us")
    if "memory" in mount.controllers:
        limit = read(f"{folder}/memory.limit_in_bytes")
    return _number(quota), _number(period), _number(limit)


def _number(text: str) -> int:
    """Return a limit; 0 for "max", "-1", and what a kernel does not have."""
    text = text.strip()
    return int(text) if text.isdecimal() else 0


def read_or_empty(path: str | Path) -> str:
    """A process chooses its own name, so /proc need not be UTF-8."""
    try:
        with open(path, "rb", buffering=0) as file:  # noqa: PTH123
            return os.fsdecode(file.read())
    except OSError:
        return ""
