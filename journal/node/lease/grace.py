"""Grace period in which a new leader delays lease expiry while holders are still reconnecting. PURE.

After an outage a fleet may need more than one TTL to reconnect, and every expiry adds three writes to that
load. So the TTL restarts at each sign that clients are delayed: an inherited lease gets its first renewal
late, or the leader defers a handshake. An ordinary failover shows neither sign and delays no expiry. The
grace period is bounded, so the leases of dead holders do expire.
"""

from collections.abc import Iterable
from math import inf

LATE_SHARE = 0.5
"""A first renewal after an election is late after this fraction of the TTL. Holders normally renew at 1/3."""
TTLS_MAX, EXTRA_S_MAX = 10, 600.0
"""A new leader delays a lease's expiry to at most this many TTLs, and at most this many extra seconds."""


class GracePeriod:
    """The time for which a new leader delays lease expiry. Its clock excludes process pauses."""

    def __init__(self, began_at: float = -inf, inherited: Iterable[int] = ()) -> None:
        self._began_at = began_at
        self._awaited = set(inherited)
        self._client_delayed_at = -inf

    def note_renewal(self, lease: int, ttl_s: float, now: float) -> None:
        if lease in self._awaited:
            self._awaited.remove(lease)
            if now >= self._began_at + LATE_SHARE * ttl_s:
                self.note_client_delayed(now)

    def note_client_delayed(self, now: float) -> None:
        self._client_delayed_at = now

    def ends_at(self, ttl_s: float) -> float:
        """Return the time before which no lease with this TTL expires."""
        return min(
            self._client_delayed_at + ttl_s, self._began_at + min(TTLS_MAX * ttl_s, ttl_s + EXTRA_S_MAX)
        )
