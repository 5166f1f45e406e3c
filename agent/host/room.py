"""Keeps the agent's own copies of job data and of volumes out of the disk space reserved for the journal."""

import shutil
from pathlib import Path

from agent.decide.disk import BYTES, MIB, lines_of

NEARLY_FULL = "the machine's disk is nearly full"


class NoRoom(Exception):
    """Not an ``OSError``, after which ``copytree`` would go on."""


def room_in(directory: Path) -> int:
    """Return how many bytes may be written there."""
    usage = shutil.disk_usage(directory)
    return max(usage.free - lines_of(BYTES, usage.total).needed, MIB)


def check_room(directory: Path, size: int) -> None:
    """Raise ``NoRoom`` before a copy that does not fit: it cannot be cancelled in the middle of a file."""
    if size > MIB and size > room_in(directory):
        raise NoRoom(NEARLY_FULL)


def growth_max(free: int, capacity: int, grown_while_low: int) -> int:
    """Return how much more a machine may keep of jobs' data.

    It stays for days, so it leaves the room that the agent wants. A little is allowed beyond that: a greedy
    neighbour, whose files are about to go, must not make small saves fail.
    """
    return max(spare_bytes(free, capacity), _allowance(capacity) - grown_while_low, 0)


def spare_bytes(free: int, capacity: int) -> int:
    return free - lines_of(BYTES, capacity).low - _allowance(capacity)


def _allowance(capacity: int) -> int:
    return lines_of(BYTES, capacity).needed // 2
