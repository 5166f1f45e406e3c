"""Checks that a deposed leader's values, and refused membership changes, never take effect later."""

from contextlib import suppress
from itertools import pairwise

from journal.entries import NOOP
from journal.paxos.changes import changed
from journal.types import Ballot
lazy from synod.testing.sim.machine import Life
lazy from tests.sim.world import World


class Finality:
    """Checks that once a leader has served a read, no earlier leader's value is chosen in a later slot, and
    that refused membership changes never take effect."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._answered_at: dict[Ballot, int] = {}
        """By ballot: the read index at which that leader first confirmed a read or a lease renewal."""
        self.refused: dict[object, int] = {}
        """Membership changes that were refused and not requested again, with the last slot folded by then."""
        self.in_doubt: set[object] = set()
        """Membership changes that may still take effect, because a request's outcome is unknown."""

    def started(self, life: Life) -> None:
        parts = life.node.parts
        confirmed = parts.reads.confirmed

        def watched(number: int, slot: int | None) -> None:
            if slot is not None and parts.leader_state.leads:
                self._answered_at.setdefault(parts.core.ballot, slot)
            confirmed(number, slot)

        parts.reads.confirmed = watched

    def check(self) -> None:
        self._check_refusals()
        watch = self._world.watch
        for (slot, ballot), value in watch.proposed.items():
            if value == NOOP or watch.values.get(slot) != value:
                continue
            for successor, answered_at in self._answered_at.items():
                if successor > ballot and answered_at < slot:
                    self._world.violate(
                        "a deposed leader's value takes no effect after its successor has answered",
                        f"slot {slot} has the value of {ballot}; {successor} answered at slot {answered_at}",
                    )
                    return

    def _check_refusals(self) -> None:
        memberships = self._world.watch.memberships
        for (_, before), (first, after) in pairwise(memberships):
            slot = first - self._world.options.window_slots
            for change, refused_at in self.refused.items():
                with suppress(ValueError):
                    if slot > refused_at and changed(before, change) == after:
                        self._world.violate("a refused change is not made", f"{change}, in slot {slot}")
