"""Pings between nodes, which measure reachability and round-trip time.

Paxos messages say little about a link, since followers rarely talk to each other. So each
link carries one ping per second: the sender's clock, which the peer echoes over its own
stream. A pong shows that both directions work and gives their combined latency, including
the peer's loop. A ping also has the sender's wall clock (``journal.node.clock``).
"""

import time

from journal.rpc.pb import paxos_pb2 as px
from journal.status import LATENCY_BOUNDS_S, Histogram

PING_INTERVAL_S = 1.0
PONG_TIMEOUT_S = 3.0
CLOCK_TIMEOUT_S = 10.0
"""How long a peer's wall clock counts after its last ping."""


class PeerPings:
    """Ping state for one peer: the ping or pong due to it, and the measurements so far."""

    def __init__(self) -> None:
        self.round_trips = Histogram(LATENCY_BOUNDS_S)
        self._round_trip_s = 0.0
        self._pong_at: float | None = None
        self._heard_at: float | None = None
        self._ping_at = 0.0
        self._pong: int | None = None
        self._clock: tuple[float, float] | None = None
        """When the peer's wall clock last arrived, and what it said."""

    @property
    def heard_ago_s(self) -> float | None:
        return None if self._heard_at is None else time.monotonic() - self._heard_at

    @property
    def round_trip_s(self) -> float | None:
        """The latest round-trip time, or None without a recent pong, which means a direction is down."""
        if self._pong_at is None or time.monotonic() - self._pong_at > PONG_TIMEOUT_S:
            return None
        return self._round_trip_s

    @property
    def clock_s(self) -> float | None:
        """The peer's wall clock now; None if it has not sent it recently."""
        if self._clock is None:
            return None
        arrived_at, said_s = self._clock
        since_s = time.monotonic() - arrived_at
        return said_s + since_s if since_s <= CLOCK_TIMEOUT_S else None

    def heard(self, parcel: px.Parcel) -> bool:
        """Record the arrival of a message from the peer; return whether it contains a ping to answer."""
        self._heard_at = now = time.monotonic()
        if parcel.pong:
            self._pong_at = now
            self._round_trip_s = max(0.0, now - parcel.pong / 1e9)
            self.round_trips.observe(self._round_trip_s)
        if parcel.time_ms:
            self._clock = now, parcel.time_ms / 1000
        if parcel.ping:
            self._pong = parcel.ping
        return bool(parcel.ping)

    def lost(self) -> None:
        """Reset after the stream to the peer has ended, since a pending pong would arrive too late."""
        self._pong = None
        self._ping_at = 0.0
        self._pong_at = None

    @property
    def due(self) -> bool:
        """True if a ping or pong should be sent now."""
        return self._pong is not None or time.monotonic() >= self._ping_at

    @property
    def next_in_s(self) -> float:
        return max(0.0, self._ping_at - time.monotonic())

    def stamp(self, parcel: px.Parcel) -> None:
        """Add any due ping and pong to ``parcel``."""
        now = time.monotonic()
        if now >= self._ping_at:
            self._ping_at = now + PING_INTERVAL_S
            parcel.ping, parcel.time_ms = int(now * 1e9), max(time.time_ns() // 1_000_000, 1)
        if self._pong is not None:
            parcel.pong = self._pong
            self._pong = None
