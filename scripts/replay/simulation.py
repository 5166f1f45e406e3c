"""Machines and tasks on virtual time. It does what a policy decides, and refuses what no policy may do."""

import heapq
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Protocol

from scripts.replay.scenario import Scenario
from scripts.replay.trace import MACHINE, Array

STOP_S = 10.0
"""A preempted task takes this long to exit. Its work is lost."""


class Broken(Exception):
    """A promise was broken, and the run cannot go on."""


@dataclass(slots=True, eq=False)
class Attempt:
    array: Array
    index: int
    machine: int
    started_s: float
    ends_s: float
    waited_s: float
    """Since its task was submitted, or its last attempt exited."""
    preempted_s: float | None = None
    """When it was told to stop."""


class Policy(Protocol):
    def submitted(self, array: Array) -> None: ...

    def exited(self, attempt: Attempt) -> None: ...

    def decide(self) -> float:
        """Start and preempt tasks; return when to decide again, even if nothing happens."""


class Simulation:
    def __init__(self, scenario: Scenario) -> None:
        self.scenario, self.now = scenario, 0.0
        self.free = [[MACHINE, MACHINE] for _ in range(scenario.machines)]
        self.running: list[dict[Attempt, None]] = [{} for _ in self.free]
        self.used = {team: [0, 0] for team in scenario.teams}
        self.waiting: dict[Array, dict[int, float]] = {}
        """Since when each task waits, by index."""
        self.attempts: list[Attempt] = []
        """In the order of their starts."""
        self.preemptions: Counter[tuple[Array, int]] = Counter()
        self.held: set[Array] = set()
        self.held_machines: set[int] = set()
        """For whom the policy holds room, and where."""
        self.started: Counter[Array] = Counter()
        """How many tasks run, of each array that has any."""
        self._exits: list[tuple[float, int, Attempt]] = []
        self._order = 0

    def run(self, policy: Policy, watch: Callable[[float], None] = lambda _until_s: None) -> None:
        """Run until every task has finished. ``watch`` is told until when things stay as they are."""
        arrivals = deque(self.scenario.arrays)
        while True:
            while self._exits and self._exits[0][0] <= self.now:
                attempt = heapq.heappop(self._exits)[-1]
                if attempt in self.running[attempt.machine]:
                    self._exit(attempt)
                    policy.exited(attempt)
            while arrivals and arrivals[0].submit_s <= self.now:
                array = arrivals.popleft()
                self.waiting[array] = dict.fromkeys(range(len(array.durations_s)), self.now)
                policy.submitted(array)
            wake_s = policy.decide()
            if not arrivals and not any(self.running):
                if self.waiting:
                    raise Broken(f"job {next(iter(self.waiting)).job} waits although the cluster is empty")
                return
            next_s = min(
                wake_s, self._exits[0][0] if self._exits else inf, arrivals[0].submit_s if arrivals else inf
            )
            watch(next_s)
            self.now = next_s

    def is_allowed(self, array: Array) -> bool:
        """Say whether its team's maximum has room for one more of its tasks."""
        most, (cpu, memory) = self.scenario.teams[array.team].maximum, self.used[array.team]
        return most is None or (
            cpu + array.size.cpu <= most.cpu and memory + array.size.memory <= most.memory
        )

    def start(self, array: Array, index: int, machine: int) -> Attempt:
        where = f"at {self.now:.0f} s, task {index} of job {array.job}"
        if index not in self.waiting.get(array, ()):
            raise Broken(f"{where} was started although it was not waiting")
        if not self.is_allowed(array):
            raise Broken(f"{where} took {array.team} over its maximum")
        if not fits(array, self.free[machine]):
            raise Broken(f"{where} oversubscribed machine {machine}")
        waited_s = self.now - self.waiting[array].pop(index)
        if not self.waiting[array]:
            del self.waiting[array]
        attempt = Attempt(array, index, machine, self.now, self.now + array.durations_s[index], waited_s)
        self.attempts.append(attempt)
        self.running[machine][attempt] = None
        self._count(attempt, 1)
        self._exit_at(attempt, attempt.ends_s)
        return attempt

    def preempt(self, attempt: Attempt) -> None:
        attempt.preempted_s = self.now
        self.preemptions[attempt.array, attempt.index] += 1
        self._exit_at(attempt, min(attempt.ends_s, self.now + STOP_S))

    def _exit_at(self, attempt: Attempt, at_s: float) -> None:
        attempt.ends_s, self._order = at_s, self._order + 1
        heapq.heappush(self._exits, (at_s, self._order, attempt))

    def _exit(self, attempt: Attempt) -> None:
        del self.running[attempt.machine][attempt]
        self._count(attempt, -1)
        if attempt.preempted_s is not None:
            self.waiting.setdefault(attempt.array, {})[attempt.index] = self.now

    def _count(self, attempt: Attempt, by: int) -> None:
        self.started[attempt.array] += by
        if not self.started[attempt.array]:
            del self.started[attempt.array]
        for resource, amount in enumerate(attempt.array.size):
            self.free[attempt.machine][resource] -= by * amount
            self.used[attempt.array.team][resource] += by * amount


def fits(array: Array, room: Sequence[int]) -> bool:
    return array.size.cpu <= room[0] and array.size.memory <= room[1]
