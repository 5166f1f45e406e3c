"""Lease TTLs, polling intervals and backoff that grow with the *fleet*, so that it cannot overload the
nodes. The fleet is the clients in low-traffic mode (``journal.client.quiet``), such as agents. PURE."""

from journal.util.lazy import dataclass
lazy from journal.status import NodeStatus

SIZE_MAX, DECAY = 5_000, 0.9
CLIENTS_PER_TTL_S = 50
"""Agents' lease TTL grows by 1 s per this many agents, to bound renewals and let all reconnect in time."""
MOVES_PER_S = 200
"""Target rate at which clients fail over to another node; all can do so within a quarter of a lease TTL."""
SLOWDOWN_DOWN, SLOWDOWN_MAX = 2, 64
"""Limits on the factor by which clients slow their reconnection attempts while no node responds: the first if
the nodes are down, the second if they are overloaded. ``Fleet.longest_wait_s`` caps the resulting wait."""
WINDOW_S_MAX = 400.0
TRIES_PER_TTL = 3
HANDSHAKE_S = 20.0
"""Timeout, on both sides, of a TLS handshake that the node has agreed to start."""
DEFERRAL_S_MAX = 30.0
SIZE_ASSUMED = 25
"""Number of clients to assume for backoff if only overloaded nodes were seen so far, as after a power cut."""
TTL_S_DEFAULT = 10.0
"""TTL of an agent's lease, unless there are so many agents that they need a longer one."""
TTL_SLACK = 1.5


def longest_backoff_s(size: int) -> float:
    """Return the longest time that each of ``size`` clients backs off from overloaded nodes. They
    retry sooner, but a node may tell them to wait several times."""
    return min(size / MOVES_PER_S * SLOWDOWN_MAX, WINDOW_S_MAX)


@dataclass(slots=True)
class Fleet:
    size: float = 0.0
    """The estimated number of clients in low-traffic mode; 0 if this client is not one."""
    generation: int = 0
    """A number in lease renewal responses that changes when the members or CAs do; 0 if not reported."""
    slowdown: int = 0
    """The current backoff factor; 0 while nodes respond."""
    is_known: bool = False

    def learn(self, status: NodeStatus, *, is_proxied: bool = False) -> None:
        """Estimate the number of clients in low-traffic mode (agents) from a node's lease and tail counts.

        Each has one lease and several tails. The estimate decays slowly, because an outage hides clients just
        when their number matters. Behind a proxy no tail is in low-traffic mode, so all tails count."""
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

        It is a fraction of the lease TTL, which starts to run when an outage ends, even if the client is
        still asleep. A client that has never reached a node has no lease, so it may wait longer."""
        return self.scaled_ttl_s(TTL_S_DEFAULT) / TRIES_PER_TTL if self.is_known else WINDOW_S_MAX

    def longest_deferral_s(self) -> float:
        """Return how long a busy node may defer a handshake, leaving time to retry within the lease TTL."""
        return (TRIES_PER_TTL - 1) * self.longest_wait_s()

    def interval_s(self, usual_s: float, per_s: float) -> float:
        """Return ``usual_s``, lengthened if needed so that all clients together make ``per_s`` calls/s."""
        return max(usual_s, self.size / per_s)

    def response_timeout_s(self, usual_s: float) -> float:
        """Lengthen a timeout with the client count, so they don't all leave a busy node and swamp another."""
        return self.interval_s(usual_s, MOVES_PER_S)

    def scaled_ttl_s(self, least_s: float) -> float:
        return self.interval_s(least_s, CLIENTS_PER_TTL_S)

    def suits(self, ttl_s: float, least_s: float) -> bool:
        """Return whether a lease's TTL is close enough to ``scaled_ttl_s``, the ideal for the current number
        of clients, to keep the lease. Some slack is allowed, because replacing a lease costs 3 writes."""
        scaled_ttl_s = self.scaled_ttl_s(least_s)
        if self.size * TTL_SLACK < least_s * CLIENTS_PER_TTL_S:
            return ttl_s == least_s
        return scaled_ttl_s / TTL_SLACK <= ttl_s <= scaled_ttl_s * TTL_SLACK
