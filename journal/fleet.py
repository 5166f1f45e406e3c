"""What a quiet client knows of the others like it, and how that slows it down. PURE."""

from __future__ import annotations

from typing import TYPE_CHECKING

from journal.lazy import dataclass

if TYPE_CHECKING:
    from journal.status import NodeStatus

SIZE_MAX, DECAY = 5_000, 0.9
TERMS_PER_S = 50
"""A lease's term is a second for so many clients. That bounds the renewals, and leaves the whole fleet time
to connect again."""
MOVES_PER_S = 200
"""Clients that go to another node in a second, so all of them within a quarter of a term."""
SLOWDOWN_DOWN, SLOWDOWN_MAX = 2, 64
"""By how much that rate is divided while no node answers: if they are down, and at most if they are overrun.
``Fleet.longest_wait_s`` bounds the result."""
WINDOW_S_MAX = 400.0
TRIES_PER_TERM = 3
HANDSHAKE_S = 20.0
"""How long both sides keep at a handshake that the node has admitted."""
DEFERRAL_S_MAX = 30.0
SIZE_ASSUMED = 25
"""By a client that has only found overrun nodes since it started, as after a power cut."""
TERM_S_DEFAULT = 10.0
"""Of an agent's lease, until the fleet is so large that it needs a longer one."""
TERM_SLACK = 1.5


def longest_backoff_s(size: int) -> float:
    """Return how long one of so many clients may stay away from nodes that were overrun.

    Clients of 1.0.0 sleep this long. Later ones retry sooner, but may be deferred several times.
    """
    return min(size / MOVES_PER_S * SLOWDOWN_MAX, WINDOW_S_MAX)


@dataclass(slots=True)
class Fleet:
    size: float = 0.0
    """An estimate; 0 if the client is not quiet."""
    generation: int = 0
    """It changes with the members and the CAs. 0: the nodes do not say."""
    slowdown: int = 0
    """0 while nodes answer."""
    is_known: bool = False

    def learn(self, status: NodeStatus, *, is_proxied: bool = False) -> None:
        """Each client has a lease and several tails. An outage hides them just when their number matters, so
        the estimate falls slowly. Behind a balancer their tails are not quiet, so all tails count."""
        tails = status.quiet_tails or (status.tails if is_proxied else 0)
        self.size = max(self.size * DECAY, min(status.leases, tails, SIZE_MAX))
        self.is_known = True

    def note_failure(self, *, may_be_overrun: bool) -> None:
        if self.slowdown < (SLOWDOWN_MAX if may_be_overrun else SLOWDOWN_DOWN):
            self.slowdown = max(1, 2 * self.slowdown)

    @property
    def is_overrun(self) -> bool:
        """Whether the nodes seem to get more calls than they can answer."""
        return self.slowdown > SLOWDOWN_DOWN

    def window_s(self) -> float:
        """Return over how long the clients spread their moves to another node."""
        size = SIZE_ASSUMED if self.is_overrun and not self.is_known else self.size
        return min(size / MOVES_PER_S * max(1, self.slowdown), self.longest_wait_s())

    def longest_wait_s(self) -> float:
        """Return the longest time between two attempts to connect, unless a node names one.

        Nothing tells a sleeping client that an outage is over, and from then on its lease runs. A client that
        has never reached a node has no lease.
        """
        return self.term_s(TERM_S_DEFAULT) / TRIES_PER_TERM if self.is_known else WINDOW_S_MAX

    def longest_deferral_s(self) -> float:
        """Return the longest wait that a node may ask for. It leaves time for another try within the term."""
        return (TRIES_PER_TERM - 1) * self.longest_wait_s()

    def interval_s(self, usual_s: float, per_s: float) -> float:
        """Return how often to do something that the whole fleet is to do ``per_s`` times a second at most."""
        return max(usual_s, self.size / per_s)

    def patience_s(self, usual_s: float) -> float:
        """Return how long to wait for an answer. If all leave a busy node, they overrun the next."""
        return self.interval_s(usual_s, MOVES_PER_S)

    def term_s(self, least_s: float) -> float:
        return self.interval_s(least_s, TERMS_PER_S)

    def suits(self, ttl_s: float, least_s: float) -> bool:
        """Say whether a lease's term is close enough to ``term_s``: another lease costs three writes."""
        term_s = self.term_s(least_s)
        if self.size * TERM_SLACK < least_s * TERMS_PER_S:
            return ttl_s == least_s
        return term_s / TERM_SLACK <= ttl_s <= term_s * TERM_SLACK
