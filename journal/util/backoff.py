"""Delays between retries. PURE."""

from random import Random

DOUBLINGS_MAX = 64
"""Enough to reach any cap. A count of failures has no limit, and a float would overflow."""


def doubled_s(first_s: float, doublings: int, maximum_s: float) -> float:
    """Return a delay that has been doubled so many times, up to ``maximum_s``."""
    return min(maximum_s, first_s * 2.0 ** min(doublings, DOUBLINGS_MAX))


class Backoff:
    """Exponential backoff with a cap, and jitter between half and all of each delay."""

    def __init__(self, minimum_s: float, maximum_s: float, rng: Random) -> None:
        self._minimum_s = minimum_s
        self._maximum_s = maximum_s
        self._rng = rng
        self._steps = 0

    def reset(self) -> None:
        self._steps = 0

    def next_s(self) -> float:
        delay = doubled_s(self._minimum_s, self._steps, self._maximum_s)
        self._steps += 1
        return delay * self._rng.uniform(0.5, 1.0)
