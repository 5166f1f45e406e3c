"""Reads from ``/proc`` the files that processes have open for writing, and their bytes written. Blocks."""

import os
import re
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import NamedTuple

from agent.host.size import read_or_empty

LOCAL = frozenset(("ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "overlay"))
"""Files on other file systems are not looked at, unless the agent watches those: a server may not answer."""
_MOUNT_ID = re.compile(r"^mnt_id:\s*(\d+)", re.MULTILINE)
_WRITTEN = re.compile(r"^write_bytes: (\d+)\ncancelled_write_bytes: (\d+)", re.MULTILINE)
_USER = re.compile(r"^Uid:\s*(\d+)", re.MULTILINE)
_UPPER = re.compile(r"^\S+ \S+ \S+ \S+ / .* - overlay .*[ ,]upperdir=([^,\n]+)", re.MULTILINE)


class OpenFile(NamedTuple):
    path: str
    """As its process sees it."""
    facts: os.stat_result
    is_in_layer: bool
    is_owned: bool
    """Whether it belongs to the user of its process."""
    cwd: str
    """Of its process."""


def open_files(pids: Collection[int], watched: Collection[int]) -> Iterator[OpenFile | None]:
    """Yield regular files that are open for writing, and None for any other, to allow a pause."""
    mounts: dict[str, bool] | None = None
    for pid in pids:
        numbers: list[str] = []
        with suppress(OSError):  # it has ended, or is another user's
            numbers = os.listdir(f"/proc/{pid}/fd")  # noqa: PTH208
        for number in numbers:
            file, link = None, f"/proc/{pid}/fd/{number}"
            with suppress(OSError):
                path = os.readlink(link)  # noqa: PTH115
                if path.startswith("/") and (handle := os.lstat(link)).st_mode & stat.S_IWUSR:
                    mounts = mounts or _local_mounts(pid, watched)
                    mount = _MOUNT_ID.search(read_or_empty(f"/proc/{pid}/fdinfo/{number}"))
                    if mount and mount[1] in mounts and stat.S_ISREG((facts := os.stat(link)).st_mode):  # noqa: PTH116
                        cwd = os.readlink(f"/proc/{pid}/cwd")  # noqa: PTH115
                        file = OpenFile(path, facts, mounts[mount[1]], facts.st_uid == handle.st_uid, cwd)
            yield file


def _local_mounts(pid: int, watched: Collection[int]) -> dict[str, bool]:
    """Return, by the ids of the mounts that may be looked at, whether each is an overlay."""
    mounts, has_root = {}, False
    for line in _mountinfo(pid).split("\n")[:-1]:
        before, _, after = line.partition(" - ")
        (number, _, device, _, place, *_), kind = before.split(" "), after.partition(" ")[0]
        has_root |= place == "/"
        if kind in LOCAL or os.makedev(*map(int, device.split(":"))) in watched:
            mounts[number] = kind == "overlay"
    if not has_root:
        # The kernel hides the mount that a chroot's directory lies in. Its kind does not matter:
        # an agent whose own root does not answer hangs anyway.
        mounts.setdefault(_own_root_mount(), False)
    return mounts


def _own_root_mount() -> str:
    root = os.open("/", os.O_PATH)
    try:
        mount = _MOUNT_ID.search(read_or_empty(f"/proc/self/fdinfo/{root}"))
    finally:
        os.close(root)
    return mount[1] if mount else ""


def _mountinfo(pid: int) -> str:
    with open(f"/proc/{pid}/mountinfo", "rb") as file:  # noqa: PTH123
        return os.fsdecode(file.read())


def written_bytes(pids: Collection[int]) -> int:
    """Return what processes, and the children that they have waited for, have written to block devices."""
    counts = (_WRITTEN.search(read_or_empty(f"/proc/{pid}/io")) for pid in pids)
    return sum(int(count[1]) - int(count[2]) for count in counts if count)


def running_users() -> set[int]:
    """Return the users that have a process. One that has exited, and waits for its parent, does not count."""
    pids = (name for name in os.listdir("/proc") if name.isdecimal())  # noqa: PTH208
    alive = (pid for pid in pids if read_or_empty(f"/proc/{pid}/statm")[:2] != "0 ")
    users = (_USER.search(read_or_empty(f"/proc/{pid}/status")) for pid in alive)
    return {int(user[1]) for user in users if user}


def upper_directory(pid: int) -> str:
    """Return where the changes to a process's root are, if that is an overlay; else ""."""
    with suppress(OSError):
        if upper := _UPPER.search(_mountinfo(pid)):
            return upper[1].replace("\\040", " ")
    return ""
