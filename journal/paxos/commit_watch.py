"""A follower's detection of a leader that commits slowly. PURE.

A leader that is cut off from some voters needs the votes of the rest. If their disks are slow, it still
commits, but clients time out, and it cannot know that the unreachable voters would be faster. Those voters
keep requesting pre-votes, so a follower that observes slow commits grants them.
"""

from math import inf
from typing import Final

from journal.paxos.messages import AcceptedValue
from journal.paxos.timeouts import Timeouts

SLOW_COMMIT_MEMORY: Final = 10
"""Time for which a slow commit is remembered, as a multiple of the slow-commit threshold."""


class CommitWatch:
    """Measures, at each heartbeat, how long the leader's first unchosen slot has been waiting."""

    def __init__(self, timeouts: Timeouts) -> None:
        self._timeouts = timeouts
        self._oldest: AcceptedValue | None = None
        self._since = inf
        self._slow_at = (-inf, -inf)

    def note(self, oldest: AcceptedValue | None, nodes: int, now: float) -> None:
        """On a heartbeat, record a slow commit if ``oldest`` has waited too long. ``oldest`` is this node's
        accepted value for the leader's first unchosen slot, and ``nodes`` is the number of members."""
        if oldest is not self._oldest:
            self._oldest, self._since = oldest, now
        elif oldest and now >= self._since + self._timeouts.slow_commit_s(len(oldest.value) * nodes):
            self._since = inf
            self._slow_at = (self._slow_at[1], now)

    def is_slow(self, now: float) -> bool:
        """Return whether the leader took too long to commit two recent slots. One alone is ignored."""
        memory_s = SLOW_COMMIT_MEMORY * self._timeouts.slow_commit_s(0)
        return self._timeouts.tolerates_slowness_until <= now < self._slow_at[0] + memory_s

    def end_term(self, now: float, *, was_stalled: bool) -> None:
        """Reset on a new ballot. If the old leader was slow, tolerate slow commits for a while: otherwise two
        equally slow nodes would keep deposing each other."""
        if was_stalled or self.is_slow(now):
            self._timeouts.note_stalled_leader(now)
        self._oldest, self._slow_at = None, (-inf, -inf)
