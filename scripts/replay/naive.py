"""Baseline policies for the scheduler. Neither preempts or reserves capacity; both respect maxima.

The twin is written from ``docs/reference/scheduling.md`` alone, and works the whole order out again for
every task.
"""

import random
from collections.abc import Iterable
from math import inf

from scripts.replay.simulation import Attempt, Simulation, fits
from scripts.replay.trace import Array, Size


def is_guaranteed(simulation: Simulation, array: Array) -> bool:
    """Say whether its team's guarantee has room for one more of its tasks."""
    guaranteed, (cpu, memory) = simulation.scenario.teams[array.team].guaranteed, simulation.used[array.team]
    return guaranteed is not None and fits(array, (guaranteed.cpu - cpu, guaranteed.memory - memory))


def first_in_line(simulation: Simulation, arrays: Iterable[Array]) -> Array | None:
    """Return whose turn it is among these."""
    first_of_team: dict[str, Array] = {}
    for array in sorted(arrays, key=lambda it: (-it.priority, it.name)):
        first_of_team.setdefault(array.team, array)

    def rank(array: Array) -> tuple[bool, int, float, int, str]:
        team = simulation.scenario.teams[array.team]
        share = max(simulation.used[array.team]) / team.weight  # the cluster has as much of both resources
        is_borrowed = not is_guaranteed(simulation, array)
        return is_borrowed, -min(array.priority, team.ceiling), share, array.submit_s, array.team

    return min(first_of_team.values(), key=rank, default=None)


def _kind(array: Array) -> tuple[str, int, Size]:
    return array.team, array.priority, array.size


class Twin:
    """The documented order. A kind of task that cannot start is skipped, and its team ranked by its next."""

    def __init__(self, simulation: Simulation, seed: int) -> None:
        self._simulation, self._rng = simulation, random.Random(seed)

    def submitted(self, array: Array) -> None:
        """The simulation's own account is all that it needs."""

    def exited(self, attempt: Attempt) -> None:
        """Likewise."""

    def decide(self) -> float:
        simulation, skipped = self._simulation, set[Array]()
        while array := first_in_line(simulation, simulation.waiting.keys() - skipped):
            if not self._start(array):
                skipped.update(it for it in simulation.waiting if _kind(it) == _kind(array))
        return inf

    def _start(self, array: Array) -> bool:
        simulation = self._simulation
        machines = [number for number, free in enumerate(simulation.free) if fits(array, free)]
        if not machines or not simulation.is_allowed(array):
            return False
        simulation.start(array, next(iter(simulation.waiting[array])), self._rng.choice(machines))
        return True


class Fifo(Twin):
    """The oldest task that its team's maximum allows goes first. While it does not fit, all wait."""

    def decide(self) -> float:
        simulation = self._simulation
        while allowed := list(filter(simulation.is_allowed, simulation.waiting)):
            if not self._start(min(allowed, key=lambda it: it.name)):
                break
        return inf
