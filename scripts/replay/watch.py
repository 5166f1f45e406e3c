"""Measures a run from the simulation's own account, whichever policy decides."""

from dataclasses import dataclass, field
from math import ceil

from scripts.replay.naive import first_in_line, is_guaranteed
from scripts.replay.simulation import Attempt, Simulation, fits
from scripts.replay.trace import Array

SAMPLE_S = 60
"""Shares are noted, and rights checked, this often."""
PREEMPTIONS_MAX = 10
"""As documented: a task that was preempted this often is left to finish."""


@dataclass(slots=True)
class Longest:
    """The longest time for which something was true of one array, without any of its tasks starting."""

    seconds: float = 0.0
    array: Array | None = None
    until_s: float = 0.0
    since: dict[Array, float] = field(default_factory=dict)

    def note(self, arrays: list[Array], now: float) -> None:
        self.since = {array: self.since.get(array, now) for array in arrays}
        for array, since in self.since.items():
            if now - since > self.seconds:
                self.seconds, self.array, self.until_s = now - since, array, now


@dataclass(slots=True)
class Use:
    """The part of the scarcer resource that was in use, over some of the time."""

    seconds: float = 0.0
    used_s: float = 0.0

    @property
    def mean(self) -> float | None:
        return self.used_s / self.seconds if self.seconds else None

    def note(self, used: float, seconds: float) -> None:
        self.seconds, self.used_s = self.seconds + seconds, self.used_s + used * seconds


class Watch:
    def __init__(self, simulation: Simulation) -> None:
        self.allowed = Use()
        """While a task waited that its team's maximum allowed."""
        self.passed_over = Longest()
        """It was first in line and no room was held for it, while other tasks started."""
        self.overtaken = Longest()
        """The same, whether room was held for it or not."""
        self.denied = Longest()
        """It could have had room, free or by preempting tasks that it plainly outranks."""
        self.shares: list[tuple[int, dict[str, float]]] = []
        """Over time, each team's part of the scarcer resource."""
        self._simulation, self._scarcer = simulation, simulation.scenario.scarcer
        self._seen = 0
        self._first: Array | None = None

    def __call__(self, until_s: float) -> None:
        simulation, total = self._simulation, self._simulation.scenario.total
        now, allowed = simulation.now, self._before_any_over_maximum()
        used = 1 - sum(it[self._scarcer] for it in simulation.free) / total
        if any(map(simulation.is_allowed, simulation.waiting)):
            self.allowed.note(used, until_s - now)
        started = {attempt.array for attempt in simulation.attempts[self._seen :]}
        self._seen = len(simulation.attempts)
        for array in started:
            self.denied.since.pop(array, None)
        first = first_in_line(simulation, allowed)
        for longest, excused in ((self.passed_over, simulation.held), (self.overtaken, ())):
            if first is None or first is not self._first or first in started or first in excused:
                longest.note([], now)
            elif started:
                longest.note([first], now)
        self._first = first
        if samples := range(ceil(now / SAMPLE_S) * SAMPLE_S, ceil(until_s), SAMPLE_S):
            parts = {team: used[self._scarcer] / total for team, used in simulation.used.items() if used[0]}
            self.shares += [(at_s, parts) for at_s in samples]
            self._note_denied([it for it in allowed if it not in simulation.held], samples)

    def _before_any_over_maximum(self) -> list[Array]:
        """A task that waits for its team's maximum keeps the team's later ones back, or it would starve."""
        simulation, blocked, arrays = self._simulation, set[str](), []
        for array in sorted(simulation.waiting, key=lambda it: (-it.priority, it.name)):
            if not simulation.is_allowed(array):
                blocked.add(array.team)
            elif array.team not in blocked:
                arrays.append(array)
        return arrays

    def _note_denied(self, arrays: list[Array], samples: range) -> None:
        denied = [array for array in arrays if self._could_have_room(array)]
        self.denied.note(denied, samples[0])
        self.denied.note(denied, samples[-1])

    def _could_have_room(self, array: Array) -> bool:
        """Only plain cases: no victim of a team with a guarantee, none for fairness, no held machine."""
        simulation, teams = self._simulation, self._simulation.scenario.teams
        priority = min(array.priority, teams[array.team].ceiling)
        if is_guaranteed(simulation, array):
            priority = 1 << 32
        outranked = {
            other
            for other in simulation.started
            if (
                other.priority < array.priority
                if other.team == array.team
                else min(other.priority, teams[other.team].ceiling) < priority
                and teams[other.team].guaranteed is None
            )
        }

        def gives_way(attempt: Attempt) -> bool:
            return simulation.preemptions[attempt.array, attempt.index] < PREEMPTIONS_MAX

        for machine, (cpu, memory) in enumerate(simulation.free):
            if machine not in simulation.held_machines:
                for attempt in simulation.running[machine] if outranked else ():
                    if attempt.array in outranked and gives_way(attempt):
                        cpu, memory = cpu + attempt.array.size.cpu, memory + attempt.array.size.memory
                if fits(array, (cpu, memory)):
                    return True
        return False
