"""The machines and the jobs of the comparison. They depend on the seed, never on who schedules them."""

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import inf

CORES, CORE_CPU, CORE_MIB = 16, 1024, 4096
"""A machine's cores, and what comes with each. Tasks take whole cores."""
FREE_CORES_MAX = 12
TASKS_MAX = 50
"""Of one job."""
BATCH_DECISION_S, TASK_DECISION_S = 0.1, 0.005
"""The paper's t_job of batch jobs, and its t_task."""
DECISIONS_S = (1, 10, 30, 100)
"""The t_job of services: one run for each."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mix:
    """One kind of job. Intervals, sizes and durations are exponential, with these means."""

    name: str
    interval_s: float
    tasks: float
    cores: int
    duration_s: float


BATCH = Mix(name="batch", interval_s=1.0, tasks=8, cores=1, duration_s=30.0)
SERVICES = Mix(name="services", interval_s=5.0, tasks=5, cores=2, duration_s=inf)


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    machines: int
    open_part: float
    """Of the machines, how many have free cores at the start. A standing task fills the others."""
    seconds: float
    """The jobs that arrive within this time are measured."""
    seed: int

    @property
    def deadline_s(self) -> float:
        """When a run ends although measured jobs still wait. Jobs of both kinds arrive until then."""
        return 2 * self.seconds

    def free_cores(self) -> list[int]:
        rng = random.Random(f"{self.seed} machines")
        is_open = (rng.random() < self.open_part for _ in range(self.machines))
        return [rng.randint(1, FREE_CORES_MAX) if each else 0 for each in is_open]

    def jobs(self) -> list[Job]:
        return [*self._jobs(BATCH), *self._jobs(SERVICES)]

    def _jobs(self, mix: Mix) -> Iterator[Job]:
        rng, at = random.Random(f"{self.seed} {mix.name}"), 0.0
        while (at := at + rng.expovariate(1 / mix.interval_s)) < self.deadline_s:
            tasks = min(TASKS_MAX, max(1, round(rng.expovariate(1 / mix.tasks))))
            yield Job(mix, at, tasks, mix.duration_s * (0.01 + rng.expovariate(1)))


def title(scenarios: Sequence[Scenario]) -> str:
    """Describe scenarios that differ only in their seeds."""
    first, last = scenarios[0], scenarios[-1]
    free = sum(sum(each.free_cores()) for each in scenarios) / len(scenarios)
    seeds = f"seed {first.seed}" if first is last else f"seeds {first.seed} to {last.seed}"
    return f"{first.machines:,} simulated machines, {1 - free / (first.machines * CORES):.0%} full; {seeds}"


@dataclass(slots=True, eq=False)
class Job:
    """With what has become of it."""

    mix: Mix
    arrives_s: float
    unplaced: int
    duration_s: float
    placed_s: float | None = None
    """When its last task was placed."""
    decisions: int = 0
    conflicts: int = 0
    """Decisions that lost a task or more."""
    choices: int = 0
    """The machines that its first decision could choose from. Counted only for services."""
