"""Chooses the servers that are voters. PURE.

An even number of voters tolerates no more failures than one less, and has one more machine that can fail. So
the second and the fourth server wait as learners for the next one.
"""

from collections.abc import Collection
from typing import Final

VOTERS_MAX: Final = 5


def next_voter(voters: int, ready: Collection[int]) -> int | None:
    """Return which of the learners that have caught up is promoted next, if any."""
    needed = 2 if voters % 2 else 1
    return min(ready) if len(ready) >= needed and voters + needed <= VOTERS_MAX else None


def tolerance(voters: int, learners: int, down: Collection[int]) -> str:
    """Say how many servers a cluster can lose. ``down``: those of the learners that do not answer."""
    spare = (voters - 1) // 2
    if spare:
        return f"{voters} of {voters + learners} servers vote: the cluster survives the loss of {spare}"
    more = max(3 - voters - learners + len(down), 1)
    absent = f" (down: {', '.join(f'node {node}' for node in sorted(down))})" if down else ""
    return f"the cluster does not survive the loss of a voting server yet: join {more} more{absent}"
