"""The journal's time at one node: what a majority of the voters' wall clocks say.

Peers send their clocks with their pings. A node dates entries, certificates and revisions by this time and
never by its own clock alone, so a minority of wrong clocks changes none of them.
"""

from collections.abc import Collection, Mapping
from math import inf

from journal.clock_log import log_change
from journal.model.clocks import Bounds, agree, majority_bounds, skew_text
from journal.node.config import Environment
from journal.status import LinkStatus
from journal.types import NodeId

JUMP_MIN_S = 5.0
"""Clocks that have moved apart by less since the last comparison have drifted, and neither has jumped."""


class JournalClock:
    """A node's source of the time of day. Call ``compare`` about once a second."""

    def __init__(self, env: Environment) -> None:
        self._clock = env.clock
        self._log = env.log
        self._node = env.config.node
        own = self._own_s() - self._clock.now()
        self._bases = Bounds(own, own)
        """The bounds at the last comparison, minus the monotonic clock."""
        self._is_certain = False
        """True once a majority has agreed. From then on the clock that did not jump wins a dispute."""
        self._agreed_spread_s = -inf
        """How far the bounds were apart at the last comparison, if they agreed then."""
        self._logged = ""

    def _own_s(self) -> float:
        return self._clock.wall_ms() / 1000

    def bounds(self) -> Bounds:
        """Return the time. The bounds differ only while nothing shows which of the clocks is wrong."""
        own, now = self._own_s(), self._clock.now()
        bounds = Bounds(self._bases.earliest + now, self._bases.latest + now)
        return Bounds(own, own) if agree(own, bounds.earliest) and agree(own, bounds.latest) else bounds

    def entry_time_ms(self) -> int:
        """Return the timestamp of a new entry. In doubt it is the later time, so history is kept longer."""
        own_ms, latest = self._clock.wall_ms(), self._bases.latest + self._clock.now()
        return own_ms if agree(own_ms / 1000, latest) else int(latest * 1000)

    def compare(self, voters: Collection[NodeId], links: Mapping[NodeId, LinkStatus]) -> Bounds | None:
        """Adopt the voters' time. Return its bounds by their clocks alone; None without a majority's."""
        own, now = self._own_s(), self._clock.now()
        times = {node: link.clock_s for node, link in links.items() if link.clock_s is not None}
        times[self._node] = own
        bounds = majority_bounds([times[node] for node in voters if node in times], len(voters))
        if bounds is not None:
            self._adopt(bounds, now)
        elif not self._is_certain:
            self._bases = Bounds(own - now, own - now)
        self._logged = log_change(self._log, self._logged, self.problem())
        return bounds

    def _adopt(self, bounds: Bounds, now: float) -> None:
        earliest, latest = bounds.earliest - now, bounds.latest - now
        steady = [base for base in (latest, earliest) if agree(base, self._bases.latest)]
        has_drifted = latest - earliest < self._agreed_spread_s + JUMP_MIN_S
        self._agreed_spread_s = latest - earliest if agree(earliest, latest) else -inf
        if agree(earliest, latest):
            earliest, self._is_certain = latest, True
        elif self._is_certain and steady and not has_drifted:
            earliest = latest = steady[0]
        else:
            self._is_certain = False
        self._bases = Bounds(earliest, latest)

    def problem(self) -> str:
        """Return what is wrong with this machine's clock; "" if nothing is known to be."""
        own, (earliest, latest) = self._own_s(), self.bounds()
        if earliest != latest:
            other = earliest if agree(own, latest) else latest
            return f"this machine's clock is {skew_text(own - other)} a peer's; either may be wrong"
        if not agree(own, latest):
            skew = f"this machine's clock is {skew_text(own - latest)} the journal's"
            return f"{skew}; using the journal's time until it is corrected"
        return ""
