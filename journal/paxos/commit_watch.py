"""Slow-leader detection on a follower. PURE.

A leader that is partitioned from some voters depends on the disks of all the others. If those are slow, it
never counts as stalled, yet clients time out. It cannot know that the unreachable voters would be faster.
Those voters keep requesting pre-votes, and a follower that observes slow commits grants them.
"""

from __future__ import annotations

from math import inf
from typing import Final

from journal.paxos.messages import AcceptedValue
from journal.paxos.timeouts import Timeouts

SLOW_COMMIT_MEMORY: Final = 10
"""Time for which a slow commit is remembered, as a multiple of the slow-commit threshold."""


class CommitWatch:
    """The age of the leader's oldest open slot, sampled at each heartbeat."""

    def __init__(self, timeouts: Timeouts) -> None:
        self._timeouts = timeouts
        self._oldest: AcceptedValue | None = None
        self._since = inf
        self._slow_at = (-inf, -inf)

    def note(self, oldest: AcceptedValue | None, nodes: int, now: float) -> None:
        """Take a sample. ``oldest`` is this node's accepted value for the leader's oldest open slot."""
        if oldest is not self._oldest:
            self._oldest, self._since = oldest, now
        elif oldest and now >= self._since + self._timeouts.slow_commit_s(len(oldest.value) * nodes):
            self._since = inf
            self._slow_at = (self._slow_at[1], now)

    def is_slow(self, now: float) -> bool:
        """Return whether two recent slots were slow. A single slow slot is ignored."""
        memory_s = SLOW_COMMIT_MEMORY * self._timeouts.slow_commit_s(0)
        return self._timeouts.tolerates_slowness_until <= now < self._slow_at[0] + memory_s

    def end_term(self, now: float, *, was_stalled: bool) -> None:
        """Reset for a new leader. If the last one was slow, tolerate the next, or the two would alternate."""
        if was_stalled or self.is_slow(now):
            self._timeouts.note_stalled_leader(now)
        self._oldest, self._slow_at = None, (-inf, -inf)
