"""Per-caller rate and concurrency limits, so that a runaway script cannot starve other callers. PURE."""

from collections import Counter

CALLERS_MAX = 10_000
"""Callers remembered; those whose bucket is full are forgotten first."""


class Shares:
    """A token bucket a caller, and a share of what is served at once.

    Requests that may wait have a share of their own, so that a caller's long polls never block its sends.
    """

    def __init__(self, per_s: float, burst: int, inflight_max: int) -> None:
        self._per_s = per_s
        self._burst = burst
        self._inflight_max = inflight_max
        self._left: dict[str, tuple[float, float]] = {}
        """(tokens, when), by caller."""
        self._inflight: Counter[tuple[str, bool]] = Counter()

    def enter(
        self, caller: str, now: float, *, may_wait: bool = False, delay_max_s: float = 0.0, tokens: int = 1
    ) -> bool:
        """Return whether a caller's next request is served; then ``leave`` must follow. ``now``: seconds.

        It may borrow the tokens of the next ``delay_max_s``, and must then wait for ``delay_s``.
        """
        left, at = self._left.get(caller, (float(self._burst), now))
        left = min(self._burst, left + max(now - at, 0.0) * self._per_s)
        if (
            left + delay_max_s * self._per_s < tokens
            or self._inflight[caller, may_wait] >= self._inflight_max
        ):
            self._left[caller] = left, now
            return False
        self._left[caller] = left - tokens, now
        self._inflight[caller, may_wait] += 1
        if len(self._left) > CALLERS_MAX:
            self._forget(now)
        return True

    def enter_owed(self, caller: str) -> bool:
        """As ``enter`` with ``may_wait``, but without a token: the caller has no choice but to send it."""
        if self._inflight[caller, True] >= self._inflight_max:
            return False
        self._inflight[caller, True] += 1
        return True

    def delay_s(self, caller: str) -> float:
        """Return when the token of the request that has just entered is due."""
        return max(0.0, -self._left[caller][0]) / self._per_s

    def leave(self, caller: str, *, may_wait: bool = False) -> None:
        self._inflight[caller, may_wait] -= 1
        if not self._inflight[caller, may_wait]:
            del self._inflight[caller, may_wait]

    def _forget(self, now: float) -> None:
        fills_s = self._burst / self._per_s
        self._left = {name: (left, at) for name, (left, at) in self._left.items() if now - at < fills_s}
