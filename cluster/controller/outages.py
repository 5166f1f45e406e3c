"""Tracks journal outages, during which no process could report. PURE. Times are monotonic seconds."""

from collections import deque
from math import inf

RECONNECT_S = 10.0
"""After an outage, agents need up to so long to connect and report."""
RETURNED_S = 30.0
"""So long after all servers have restarted, each agent has reported or lost its lease."""
PAUSES_KEPT = 64


class Outages:
    """A clock that pauses for each outage that one process sees.

    An outage is noticed ``silence_s`` late. The clock must not run backwards, so its pause ends as late.
    """

    def __init__(self, now: float = 0.0, silence_s: float = inf) -> None:
        self._heard_at, self._silence_s = now, silence_s
        self.known_from = now if silence_s < inf else -inf
        """There may have been an outage just before."""
        self._pauses: deque[tuple[float, float]] = deque(maxlen=PAUSES_KEPT)
        self._earlier_s = 0.0
        """The length of all pauses but the last."""
        self._is_silent = False

    def observe(self, now: float, heard_at: float) -> None:
        """Note when a majority last showed itself."""
        self._heard_at = max(self._heard_at, heard_at)
        was_silent, self._is_silent = self._is_silent, now > self._heard_at + self._silence_s
        if not (was_silent or self._is_silent):
            return
        start = self._heard_at + self._silence_s
        if was_silent or self.is_paused(start):
            start, _ = self._pauses.pop()
        elif self._pauses:
            self._earlier_s += self._pauses[-1][1] - self._pauses[-1][0]
        self._pauses.append(
            (start, (now if self._is_silent else self._heard_at) + self._silence_s + RECONNECT_S)
        )

    def is_paused(self, now: float) -> bool:
        return bool(self._pauses) and now < self._pauses[-1][1]

    def clock(self, now: float) -> float:
        """Return ``now`` less all pauses."""
        start, end = self._pauses[-1] if self._pauses else (now, now)
        return now - self._earlier_s - (min(now, end) - start)

    def delay_s(self, since: float, wait_s: float) -> float:
        """Return how much the pauses so far lengthen a wait."""
        delay_s = 0.0
        for start, end in self._pauses:
            if max(start, since) < min(end, since + wait_s + delay_s):
                delay_s += end - max(start, since)
        return delay_s
