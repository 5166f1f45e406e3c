"""Lease TTLs, polling intervals and backoff that grow with the *fleet*, so that it cannot overload the
nodes. The fleet is the clients in low-traffic mode (``journal.client.quiet``), such as agents. PURE."""

from __future__ import annotations

from typing import TYPE_CHECKING

from journal.util.lazy import dataclass

if TYPE_CHECKING:
    from journal.status import NodeStatus

SIZE_MAX, DECAY = 5_000, 0.9
CLIENTS_PER_TTL_S = 50
"""A lease's TTL grows by 1 s per this many clients, to bound renewals and let all reconnect in time."""
MOVES_PER_S = 200
"""Clients that may fail over to another node per second: all can within a quarter of the lease TTL."""
SLOWDOWN_DOWN, SLOWDOWN_MAX = 2, 64
"""The largest divisors of ``MOVES_PER_S`` while no node responds: if the nodes are down, and if they are
overloaded. ``Fleet.longest_wait_s`` caps the resulting wait."""
WINDOW_S_MAX = 400.0
TRIES_PER_TTL = 3
HANDSHAKE_S = 20.0
"""Timeout, on both sides, of a TLS handshake that the node has agreed to start."""
DEFERRAL_S_MAX = 30.0
SIZE_ASSUMED = 25
"""Fleet size assumed by a client that has seen only overloaded nodes so far, as after a power cut."""
TTL_S_DEFAULT = 10.0
"""TTL of an agent's lease, unless the fleet is so large that it needs a longer one."""
TTL_SLACK = 1.5


def longest_backoff_s(size: int) -> float:
    """Return the longest backoff from overloaded nodes for a client in a fleet of ``size``.

    Clients of 1.0.0 sleep this long. Later ones retry sooner, but a node may tell them to wait several times.
    """
    return min(size / MOVES_PER_S * SLOWDOWN_MAX, WINDOW_S_MAX)


@dataclass(slots=True)
class Fleet:
    size: float = 0.0
    """The estimated number of clients in low-traffic mode; 0 if this client is not one."""
    generation: int = 0
    """A number from lease renewals that changes with the members or the CAs; 0 if nodes do not report it."""
    slowdown: int = 0
    """The current backoff factor; 0 while nodes respond."""
    is_known: bool = False

    def learn(self, status: NodeStatus, *, is_proxied: bool = False) -> None:
        """Estimate the number of clients from a node's counts: each has one lease and several tails.

        The estimate decays slowly, because an outage hides clients just when their number matters. Behind a
        proxy no tail is in low-traffic mode, so all tails count."""
        tails = status.quiet_tails or (status.tails if is_proxied else 0)
        self.size = max(self.size * DECAY, min(status.leases, tails, SIZE_MAX))
        self.is_known = True

    def note_failure(self, *, may_be_overloaded: bool) -> None:
        if self.slowdown < (SLOWDOWN_MAX if may_be_overloaded else SLOWDOWN_DOWN):
            self.slowdown = max(1, 2 * self.slowdown)

    @property
    def is_overloaded(self) -> bool:
        return self.slowdown > SLOWDOWN_DOWN

    def window_s(self) -> float:
        """Return the jitter window over which the clients spread their failovers to another node."""
        size = SIZE_ASSUMED if self.is_overloaded and not self.is_known else self.size
        return min(size / MOVES_PER_S * max(1, self.slowdown), self.longest_wait_s())

    def longest_wait_s(self) -> float:
        """Return the longest time between two connection attempts, unless a node requests a delay.

        A sleeping client cannot know that an outage has ended, and from then on its lease TTL runs. A client
        that has never reached a node has no lease.
        """
        return self.scaled_ttl_s(TTL_S_DEFAULT) / TRIES_PER_TTL if self.is_known else WINDOW_S_MAX

    def longest_deferral_s(self) -> float:
        """Return how long a busy node may defer a handshake, leaving time to retry within the lease TTL."""
        return (TRIES_PER_TTL - 1) * self.longest_wait_s()

    def interval_s(self, usual_s: float, per_s: float) -> float:
        """Return the per-client interval that limits the whole fleet to ``per_s`` calls per second."""
        return max(usual_s, self.size / per_s)

    def response_timeout_s(self, usual_s: float) -> float:
        """Scale a response timeout to the fleet, lest all clients leave a busy node and overload the next."""
        return self.interval_s(usual_s, MOVES_PER_S)

    def scaled_ttl_s(self, least_s: float) -> float:
        return self.interval_s(least_s, CLIENTS_PER_TTL_S)

    def suits(self, ttl_s: float, least_s: float) -> bool:
        """Return whether a lease's TTL still fits the fleet's size, roughly: replacing it costs 3 writes."""
        scaled_ttl_s = self.scaled_ttl_s(least_s)
        if self.size * TTL_SLACK < least_s * CLIENTS_PER_TTL_S:
            return ttl_s == least_s
        return scaled_ttl_s / TTL_SLACK <= ttl_s <= scaled_ttl_s * TTL_SLACK
