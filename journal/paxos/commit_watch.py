"""A follower's measure of how fast its leader commits. PURE.

A leader that is cut off from some voters depends on the disks of all the others. If those are slow, it is
never stalled, and yet clients time out. It cannot know that the voters it does not hear would do better. But
they keep asking for pre-votes, and a follower that sees slow commits grants them.
"""

from __future__ import annotations

from math import inf
from typing import Final

from journal.paxos.messages import AcceptedValue
from journal.paxos.timeouts import Timeouts

LATELY: Final = 10
"""How long a slow commit is remembered, in multiples of the time that makes it slow."""


class CommitWatch:
    """The age of the leader's oldest open slot, sampled at each heartbeat."""

    def __init__(self, timeouts: Timeouts) -> None:
        self._timeouts = timeouts
        self._oldest: AcceptedValue | None = None
        self._since = inf
        self._slow_at = (-inf, -inf)

    def note(self, oldest: AcceptedValue | None, nodes: int, now: float) -> None:
        """``oldest`` is what this node holds for that slot."""
        if oldest is not self._oldest:
            self._oldest, self._since = oldest, now
        elif oldest and now >= self._since + self._timeouts.slow_commit_s(len(oldest.value) * nodes):
            self._since = inf
            self._slow_at = (self._slow_at[1], now)

    def is_slow(self, now: float) -> bool:
        """Whether two slots were slow lately. A single one is a hiccup."""
        lately_s = LATELY * self._timeouts.slow_commit_s(0)
        return self._timeouts.tolerates_slowness_until <= now < self._slow_at[0] + lately_s

    def end_term(self, now: float, *, was_stalled: bool) -> None:
        """Forget the last leader. If it was slow, bear with the next, or the two would take turns."""
        if was_stalled or self.is_slow(now):
            self._timeouts.note_stalled_leader(now)
        self._oldest, self._slow_at = None, (-inf, -inf)
