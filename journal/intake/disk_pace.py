"""Slows down the parties that write much, while the disks are behind. PURE.

LevelDB takes writes faster than it merges its tables, and once it is far behind it stops all writes for many
seconds, also those of the log. So while a node that is needed nears that point, each party gets
``BYTES_PER_S``. One that writes less notices nothing, and the rest of LevelDB's room lasts for it.
"""

from collections.abc import Collection, Mapping
from typing import Final

from journal.intake.parties import Party
from journal.types import NodeId

BYTES_PER_S: Final = 256 * 1024
BURST_S: Final = 0.25
"""A party may be ahead of its rate by this much."""


def must_slow(leader: NodeId, are_behind: Mapping[NodeId, bool], voters: Collection[NodeId]) -> bool:
    """Return whether the leader's disk is behind, or so many that the others are no majority. ``are_behind``
    has the live members. A minority's slow disk thus slows nobody down."""
    able = [node for node, is_behind in are_behind.items() if node in voters and not is_behind]
    return are_behind[leader] or (2 * len(able) <= len(voters) and any(are_behind.values()))


class DiskPace:
    """The time until which each party has paid for its bytes."""

    def __init__(self, now: float) -> None:
        self._now = now
        self._paid_until: dict[Party, float] = {}

    def advance(self, now: float) -> None:
        self._now = now
        self._paid_until = {party: until for party, until in self._paid_until.items() if until > now}

    def charge(self, party: Party, size: int) -> None:
        self._paid_until[party] = self._paid_until.get(party, self._now) + size / BYTES_PER_S

    def must_wait(self, party: Party) -> bool:
        return self._paid_until.get(party, self._now) > self._now + BURST_S
