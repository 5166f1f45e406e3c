"""Planted bugs in what nodes do with the time of day. ``hunt.py`` runs them."""

import pytest

from journal.node import clock
from journal.node.clock import JournalClock
from journal.node.fold.retention import HistoryAges
from journal.node.loop import NodeLoop
from tests.sim.hunt import mutant, only

SETTINGS = "wrong_clock_s=0.3 retain_s=3 down_s=0.02 clients=1 workers=1 tails=0 storm_s=6"
WRONG_CLOCKS = only(f"{SETTINGS} election_timeout_s=0.2")


@mutant(20, shape=WRONG_CLOCKS)
def dates_entries_by_the_leaders_clock(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(JournalClock, "entry_time_ms", lambda self: self._clock.wall_ms())


@mutant(20, shape=WRONG_CLOCKS)
def ages_history_by_the_leaders_clocks_alone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        HistoryAges, "older_than", lambda self, age_s, now: self._by_uptime.revision_at(now - age_s)
    )


@mutant(20, shape=WRONG_CLOCKS)
def takes_the_fastest_clock_for_the_majoritys(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(clock, "majority_bounds", lambda times, _voters: clock.Bounds(max(times), max(times)))


@mutant(50, shape=only(f"{SETTINGS} election_timeout_s=0.5 power_s=1"))
def dates_entries_before_it_has_compared_clocks(patch: pytest.MonkeyPatch) -> None:
    def note_role(self, now):
        self._compare_clocks = lambda: None
        original(self, now)
        del self._compare_clocks

    original = NodeLoop._note_role
    patch.setattr(NodeLoop, "_note_role", note_role)
