"""How many bytes of offers a client keeps unanswered. PURE.

On a thin link, an import that is sent at once waits in queues for longer than any timeout, and other clients'
offers and this client's renewals wait behind it. So the window follows the latency, as in TCP Vegas: it holds
what the journal answers in about a second. Slow disks and long links delay even the smallest message, and a
smaller window would not help there, so the target allows for them.
"""

from __future__ import annotations

from typing import Final

from journal.paxos.timeouts import THIN_LINK_BYTES_PER_S

WINDOW_BYTES_MIN: Final = 256 * 1024
GROWTH_MAX: Final = 4
QUEUEING_S: Final = 1.0
BASE_S_MAX: Final = 1.5
"""More than this is probably other clients' queueing."""


class SendWindow:
    """The congestion window of one client."""

    def __init__(self) -> None:
        self.unanswered_bytes = 0
        self._window_bytes = WINDOW_BYTES_MIN
        self._base_s = 0.0
        """The part of the latency that does not depend on this client's bytes."""
        self._latency_s = 0.0

    @property
    def room_bytes(self) -> int:
        return max(0, self._window_bytes - self.unanswered_bytes)

    def timeout_s(self, usual_s: float) -> float:
        """Return the time for one attempt: up to twice the usual while responses are slow."""
        return min(max(usual_s, 3 * self._latency_s), 2 * usual_s)

    def note_response(self, latency_s: float, load_bytes: int, offer_bytes: int) -> None:
        """``load_bytes`` were unanswered when the message left; ``offer_bytes`` were its first offer."""
        self._latency_s = latency_s
        if load_bytes <= WINDOW_BYTES_MIN + offer_bytes:  # no window would have allowed less
            self._base_s = min(max(latency_s - load_bytes / THIN_LINK_BYTES_PER_S, 0.0), BASE_S_MAX)
        target_s = QUEUEING_S + 2 * self._base_s  # a message may have to wait for the sync before its own
        fitting_bytes = int(load_bytes * target_s / max(latency_s, target_s / GROWTH_MAX))
        least_bytes = WINDOW_BYTES_MIN if latency_s > target_s else self._window_bytes
        self._window_bytes = max(fitting_bytes, least_bytes)

    def note_timeout(self) -> None:
        self._window_bytes = WINDOW_BYTES_MIN
