"""Makes some slots take long to fold, as a delete of a million keys does.

No virtual time passes within one iteration (*turn*) of a node's event loop. So a long slot gets empty steps
between its real ones. Each uses up a turn, advances the clock that ``Folding`` uses, and delays the node's
next turn by the same amount.
"""

from typing import Any

from journal.errors import JournalError
from journal.node.fold.folding import STEPS_DIVISOR
from journal.space import Folded
from journal.space.work import Steps
from journal.types import Slot
lazy from synod.testing.sim.machine import Life
lazy from tests.sim.world import World

RULE = "nothing of a slot shows until all of it is folded"
BULK_KEYS = [b"bulk/%d" % number for number in range(4)]
STEP_S = 0.02
SHARE = 0.05
"""The probability that a step of a fold is followed by a simulated delay."""
EMPTY_STEPS = (0, 10, 20, 50)
"""Possible delays of a fold, in units of ``STEP_S``. Each node draws its own, so they finish far apart."""


class LongFolds:
    """Slows down the folds of one node process, and serves as the clock of its ``Folding``."""

    def __init__(self, world: World, life: Life) -> None:
        node: Any = life.node
        self._world, self._life = world, life
        self._rng = world.rng(f"long folds/{life.host.number}/{life.number}")
        self._spent_s, self._is_busy = 0.0, False
        self._real_turn, node._turn = node._turn, self._turn
        self._real_steps, node.space.fold_in_steps = node.space.fold_in_steps, self._steps
        node.parts.folding._clock = self

    def now(self) -> float:
        return self._life.host.clock.now() + self._spent_s

    def _turn(self) -> None:
        if not self._is_busy:
            self._real_turn()

    def _end_step(self) -> None:
        if self._life.host.is_paused:
            self._life.host.hold(self._end_step)
        else:
            self._is_busy = False
            self._life.node.wake()

    def _read(self) -> object:
        """Return what a read would see now. It must not change while a slot is only partly folded."""
        space = self._life.node.space
        try:
            return space.revision, list(space.leases), space.get(BULK_KEYS[0])
        except JournalError as error:
            return str(error)

    def _steps(self, slot: Slot, *arguments: Any) -> Steps[Folded]:
        world, steps = self._world, self._real_steps(slot, *arguments)
        rng = world.rng(f"long fold/{slot}")  # the same at every node
        left = self._rng.choice(EMPTY_STEPS)
        before = self._read()
        while True:
            try:
                yield next(steps)
            except StopIteration as end:
                folded: Folded = end.value
                return folded
            if not self._life.host.is_disk_damaged and (halfway := self._read()) != before:
                world.violate(RULE, f"node {self._life.host.number}, slot {slot}: {before} became {halfway}")
            is_long = rng.random() < SHARE
            while is_long and left and world.is_storm:
                left -= 1
                self._spent_s, self._is_busy = self._spent_s + STEP_S, True
                world.after(STEP_S, self._end_step)
                yield self._life.node.parts.folding.work_max // STEPS_DIVISOR
