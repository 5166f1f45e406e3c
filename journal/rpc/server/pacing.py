"""Admission control for deferrable TLS handshakes, such as those of many agents reconnecting at once. PURE.

A window bounds the handshakes in progress. It grows while handshakes are quick and shrinks while they are
slow, whether the node, the network or the clients are the bottleneck. Other clients get a retry time, which
reserves nothing and only spreads the retries. Only authenticated handshakes are measured, so that
unauthenticated callers cannot shrink the window.
"""

from collections.abc import Hashable
from math import inf

from journal.fleet import DEFERRAL_S_MAX

HANDSHAKES_MAX, HANDSHAKES_SHARE = 32, 1 / 32
"""Cap on concurrent deferrable handshakes. Its share of open files is part of ``listener.PENDING_SHARE``."""
HANDSHAKES_MIN = 4
QUICK_S = 0.5
"""Threshold for a quick handshake, timed from the ClientHello to completion (one round trip)."""
STALLED_FACTOR = 3
"""A handshake that takes this many times the average continues, but no longer counts against the window."""
DELAY_S_MIN = 0.1
OVERBOOKING = 1.25
SMOOTHING = 0.2


class Pacing:
    """Limits a node's concurrent deferrable TLS handshakes, and gives the other clients a retry delay."""

    def __init__(self, handshakes_max: int) -> None:
        self._window_max = handshakes_max
        self._window_min = min(HANDSHAKES_MIN, handshakes_max)
        self._window = min(2 * HANDSHAKES_MIN, handshakes_max)
        self._admitted_at: dict[Hashable, float] = {}
        self._in_window: dict[Hashable, float] = {}
        """The clients in the window, each with the time of the node's first response; inf before that."""
        self._average_s = QUICK_S / 2
        """Moving average of the handshake duration."""
        self._booked_until = -inf

    def admit(self, client: Hashable, now: float) -> float:
        """Return 0 if the client's handshake may begin, or else the delay after which to try again."""
        self._drop_stalled(now)
        if len(self._in_window) >= self._window:
            return self._next_retry_delay(now)
        if not self._in_window:  # the retry times were too far apart, or clients did not return
            self._booked_until = now
        self._admitted_at[client], self._in_window[client] = now, inf
        return 0.0

    def answered(self, client: Hashable, now: float) -> None:
        """Note that the node has responded to the client's hello."""
        if self._in_window.get(client) == inf:
            self._in_window[client] = now

    def finished(self, client: Hashable, now: float, *, is_authenticated: bool) -> None:
        """Note that a handshake has succeeded or failed."""
        self._in_window.pop(client, None)
        admitted_at = self._admitted_at.pop(client, None)
        if admitted_at is not None and is_authenticated:
            self._adapt(now - admitted_at)

    def _adapt(self, handshake_s: float) -> None:
        self._average_s += SMOOTHING * (handshake_s - self._average_s)
        if handshake_s > QUICK_S:
            self._window = max(self._window - 1, self._window_min)
        elif len(self._in_window) >= self._window // 2:  # a quick one on an idle node proves nothing
            self._window = min(self._window + 1, self._window_max)

    def _drop_stalled(self, now: float) -> None:
        oldest = now - max(QUICK_S, STALLED_FACTOR * self._average_s)
        self._in_window = {client: since for client, since in self._in_window.items() if since > oldest}

    def _next_retry_delay(self, now: float) -> float:
        """Assign the next free retry time and return the delay until then."""
        step_s = self._average_s / self._window / OVERBOOKING
        delay_s = min(max(self._booked_until - now + step_s, DELAY_S_MIN), DEFERRAL_S_MAX)
        self._booked_until = now + delay_s
        return delay_s
