"""Delays between retries. PURE."""

from __future__ import annotations

from random import Random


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
        delay = min(self._maximum_s, self._minimum_s * 2.0 ** min(self._steps, 32))
        self._steps += 1
        return delay * self._rng.uniform(0.5, 1.0)
