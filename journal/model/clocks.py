"""Choice of a time source when wall clocks disagree. PURE.

The journal's time is the time on which a majority of its nodes agree. A process uses its own clock while that
is within ``SKEW_MAX_S`` of it, and the journal's time otherwise. A single node is no more reliable than the
process itself: then the clock that did not jump wins, and a process that has just started cannot decide.
"""

from collections.abc import Collection, Hashable
from typing import NamedTuple

SKEW_MAX_S = 30.0
"""Clocks that differ by more than this disagree."""
DOUBT_MIN_S = 120.0
"""If nothing shows whether a process's clock or the nodes' is wrong, it trusts its own up to this skew."""
FUTURE_MIN_S = 300.0
"""A stored time that is further ahead than this was written by a wrong clock."""
SETTLE_S = 6.0
"""If the clocks of all machines are stepped together, every process adopts the new time within this long."""


class Choice(NamedTuple):
    """The wall clock time that a process should use: its own, or that of the journal's nodes."""

    time: float
    is_certain: bool
    """False if ``time`` comes from the nodes but their clock may be the wrong one."""


class Bounds(NamedTuple):
    """Two times between which the right one lies."""

    earliest: float
    latest: float


def agree(one: float, other: float) -> bool:
    return abs(one - other) <= SKEW_MAX_S


def is_future(stored: float, now: float) -> bool:
    """Return whether a stored time that should be in the past is so far ahead that a wrong clock wrote it."""
    return stored > now + FUTURE_MIN_S


class RepairSchedule:
    """Schedules the reset of stored times that lie in the future. All times here are monotonic.

    The reset is delayed: all clocks may just have stepped forward, with this process the last to notice.
    """

    def __init__(self) -> None:
        self._due: dict[Hashable, float] = {}

    def wait_s(self, key: Hashable, now: float) -> float:
        """Return the delay before ``key``'s stored future time may be reset; 0 or less means now."""
        if self._due.get(key, now - 2 * SETTLE_S) < now - SETTLE_S:
            self._due[key] = now + SETTLE_S
        return self._due[key] - now

    def hold(self, key: Hashable, until: float) -> None:
        self._due[key] = until

    def forget(self, now: float) -> None:
        """Drop the keys that have been overdue for more than ``SETTLE_S``."""
        self._due = {key: due for key, due in self._due.items() if due >= now - SETTLE_S}


def majority_time(times: Collection[float], voters: int) -> float | None:
    """Return the time on which more than half of ``voters`` agree; None if there is none."""
    for candidate in sorted(times):
        group = [time for time in times if agree(time, candidate)]
        if 2 * len(group) > voters:
            return _median(group)
    return None


def majority_bounds(times: Collection[float], voters: int) -> Bounds | None:
    """Return the latest time that a majority of ``voters`` has reached, and the earliest that a majority has
    not passed; None if ``times`` are too few. No minority can move either past the right time."""
    ordered, majority = sorted(times), voters // 2 + 1
    return Bounds(ordered[-majority], ordered[majority - 1]) if len(ordered) >= majority else None


def choose(own: float, nodes: Collection[float], voters: int, last_certain: float | None) -> Choice:
    """Choose between this process's time (``own``) and that of the voters that answered (``nodes``).

    ``last_certain``: the last certain choice, advanced by the monotonic clock; None if there was none.
    """
    if 2 * sum(agree(own, time) for time in nodes) > voters:
        return Choice(own, True)
    if voters > 1 and (agreed := majority_time(nodes, voters)) is not None:
        return Choice(agreed, True)
    if last_certain is not None:
        return Choice(last_certain, True)
    if all(abs(own - time) < DOUBT_MIN_S for time in nodes):
        return Choice(own, True)
    return Choice(_median(nodes), False)


def skew_text(ahead_s: float) -> str:
    """Return a difference between clocks in words, such as ``30 days ahead of``."""
    seconds = abs(ahead_s)
    units = (("days", 86_400), ("hours", 3_600), ("minutes", 60))
    unit, size = next((pair for pair in units if seconds >= 2 * pair[1]), ("seconds", 1))
    return f"{round(seconds / size)} {unit} {'ahead of' if ahead_s > 0 else 'behind'}"


def _median(times: Collection[float]) -> float:
    """Return the low median. Importing ``statistics`` would add a tenth to the run time of `synod status`."""
    return sorted(times)[(len(times) - 1) // 2]
