"""Ballast: disk space that the agent on a server reserves for the journal. PURE.

One call can allocate a whole disk, and a job can make it on all servers at once. Room that is merely left
free is gone then, and files in volumes are never deleted. What a file holds is safe, and is given back once
the task is dead. That is enough for the journal, but never for the machine to take tasks.
"""

from agent.decide.disk import Gauge

RATIONS = 2
"""A task that is still unknown may take the first. That shows which it is."""
PATIENCE_S = 1.0
"""How long a ration is held back."""
FIRST_PATIENCE_S_MAX, LAST_PATIENCE_S_MAX = 3.0, 65.0
"""The same while tasks are being searched for or killed. The last one waits for a whole search."""
ROOT_PART_MAX, ROOT_PART_OF_FREE_MAX = 16, 4


def ration(gauge: Gauge) -> int:
    """A node opens few files."""
    return gauge.lines.needed if gauge.resource.is_bytes else gauge.lines.much


def is_starved(gauge: Gauge, free: int) -> bool:
    """A full node takes writes again with five sixths of a ration."""
    return free * 6 < ration(gauge) * 5


def is_due(gauge: Gauge, starved_s: float, *, held: int, is_settled: bool) -> bool:
    most_s = LAST_PATIENCE_S_MAX if 2 * held < 3 * ration(gauge) else FIRST_PATIENCE_S_MAX
    return starved_s >= (PATIENCE_S if is_settled else most_s)


def after_giving(gauge: Gauge, held: int, *, had: int, free: int) -> int:
    """``had``: what was held when this ration was begun. The last one is not given along with it."""
    kept = ration(gauge) if had > ration(gauge) else 0
    return max(held - (ration(gauge) - free), min(kept, held)) if is_starved(gauge, free) else held


def to_take_back(gauge: Gauge) -> int:
    """Return how much of what was given to take now."""
    spare = gauge.free - (gauge.lines.critical + gauge.lines.short) // 2
    return min(gauge.owed, spare) if spare >= min(gauge.owed, gauge.lines.much) else 0


def while_calm(gauge: Gauge, held: int, *, capacity: int, for_root: int) -> int:
    """Return how much to hold. It is taken only from room that is well above all lines.

    ``for_root``: what the file system keeps for root. A container can take that too, and nothing is free for
    the node until it is back.
    """
    spare = gauge.free - gauge.lines.low - gauge.lines.needed
    if gauge.is_watched or spare <= 0:
        return held
    rations = RATIONS * ration(gauge)
    is_affordable = held > rations or for_root * ROOT_PART_OF_FREE_MAX <= gauge.free
    covered = for_root if is_affordable and for_root * ROOT_PART_MAX <= capacity else 0
    wanted = min(rations + covered, held + spare)
    return wanted if abs(wanted - held) >= gauge.lines.much else held
