"""Congestion control: limits the bytes of offers that a client has in flight. PURE.

On a low-bandwidth link, a bulk import that is sent at once queues for longer than any timeout, and delays
other clients' offers and this client's lease renewals. So the window follows the latency, as in TCP Vegas: it
holds what the journal acknowledges in about a second. Slow disks and long round trips delay even the smallest
message, and a smaller window would not help there, so the target latency allows for them.
"""

from typing import Final

WINDOW_BYTES_MIN: Final = 256 * 1024
WINDOW_BYTES_INITIAL: Final = 1024 * 1024
LIGHT_BYTES: Final = 64 * 1024
"""With at most this many bytes in flight, a response's latency is taken as the link's unloaded latency."""
GROWTH_MAX: Final = 4
PROBE_LATENCY_S_MAX: Final = 5.0
"""The send window grows only while latency is below this. Growing it tells a slow disk from a slow link."""
QUEUEING_S: Final = 1.0
BASE_S_MAX: Final = 1.5
"""Cap on the estimate of the unloaded latency. Anything above it is probably queueing by other clients."""


class SendWindow:
    """The limit on a client's bytes of offers in flight, which adapts to the latency of responses."""

    def __init__(self) -> None:
        self.unanswered_bytes = 0
        self._window_bytes = WINDOW_BYTES_INITIAL
        self._base_s = BASE_S_MAX
        """The part of the latency that does not depend on this client's bytes."""
        self._latency_s = 0.0

    @property
    def available_bytes(self) -> int:
        return max(0, self._window_bytes - self.unanswered_bytes)

    def timeout_s(self, usual_s: float) -> float:
        """Return the timeout of a submit attempt: ``usual_s``, or up to twice that after slow responses."""
        return min(max(usual_s, (GROWTH_MAX + 1) * self._latency_s), 2 * usual_s)

    def note_response(self, latency_s: float, load_bytes: int, offer_bytes: int) -> None:
        """Adapt the window to a response's latency. ``load_bytes`` were in flight when its message was sent;
        ``offer_bytes`` is the size of that message's first offer."""
        self._latency_s = latency_s
        # A slow response at the minimum window's load shows that the base latency has risen.
        has_risen = load_bytes <= WINDOW_BYTES_MIN + offer_bytes and latency_s > QUEUEING_S + 2 * self._base_s
        self._base_s = min(latency_s, BASE_S_MAX if has_risen or load_bytes <= LIGHT_BYTES else self._base_s)
        allowed_s = QUEUEING_S + self._base_s  # a message may have to wait for the previous fsync, too
        factor = 1 / max(
            (latency_s - self._base_s) / allowed_s, latency_s / PROBE_LATENCY_S_MAX, 1 / GROWTH_MAX
        )
        least_bytes = WINDOW_BYTES_MIN if factor < 1 else self._window_bytes
        self._window_bytes = max(int(load_bytes * factor), least_bytes)

    def note_timeout(self) -> None:
        self._window_bytes = WINDOW_BYTES_MIN
