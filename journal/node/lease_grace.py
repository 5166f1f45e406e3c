"""How long a new leader puts expiry off while the holders of leases are still returning. PURE.

After an outage a fleet may need more than a term to connect again, and every lease that expires adds three
writes to that load. So a term begins again with each sign that clients are held up: an inherited lease is
renewed for the first time, and late; or the leader defers a handshake. An ordinary failover shows neither
sign, and delays no expiry. A bound ensures that the leases of dead holders end.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

LATE_SHARE = 0.5
"""Of a term. A holder that is connected renews after a third."""
TERMS_MAX, EXTRA_S_MAX = 10, 600.0
"""The grace ends this many terms after the election, or this long after the first term if that is sooner."""


class Grace:
    """The grace of one leadership. Times are those of its lease clock."""

    def __init__(self, began_at: float = -inf, inherited: Iterable[int] = ()) -> None:
        self._began_at = began_at
        self._awaited = set(inherited)
        self._held_up_at = -inf

    def note_renewal(self, lease: int, ttl_s: float, now: float) -> None:
        if lease in self._awaited:
            self._awaited.remove(lease)
            if now >= self._began_at + LATE_SHARE * ttl_s:
                self.note_held_up(now)

    def note_held_up(self, now: float) -> None:
        self._held_up_at = now

    def ends_at(self, ttl_s: float) -> float:
        """Return the time before which no lease with this term expires."""
        return min(self._held_up_at + ttl_s, self._began_at + min(TERMS_MAX * ttl_s, ttl_s + EXTRA_S_MAX))
