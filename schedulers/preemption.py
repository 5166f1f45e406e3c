"""Preemption victims and limits. Service releases use them to predict the job scheduler's choice. PURE."""

from collections.abc import Iterable, Sequence
from functools import cached_property

from cluster.records.shares import Amounts, charge_of
from cluster.state import TaskView
from journal.util.lazy import dataclass

PREEMPTIONS_MAX = 10
"""A task that has been preempted this often is left to finish."""
VICTIMS_MAX = 200
VICTIM_BYTES_MAX = 400_000
"""For one task or gang: they are stopped in one offer."""


@dataclass(frozen=True, eq=False)
class Victim:
    """A task that may be interrupted; with all its gang, if it has one."""

    tasks: Sequence[TaskView]
    priority: int

    @property
    def team(self) -> str:
        return self.tasks[0].task.team

    @cached_property
    def charge(self) -> Amounts:
        return added(charge_of(task.task.claim) for task in self.tasks)

    @cached_property
    def cost(self) -> tuple[int, int, float]:
        return cost_of([self])

    def frees(self, instance: str) -> Amounts:
        if len(self.tasks) == 1:
            return self.charge if self.tasks[0].instance == instance else {}
        return added(charge_of(task.task.claim) for task in self.tasks if task.instance == instance)


def fit_one_offer(victims: Iterable[Victim]) -> bool:
    tasks = [task.task for each in victims for task in each.tasks]
    return len(tasks) <= VICTIMS_MAX and sum(len(task.pack()) for task in tasks) <= VICTIM_BYTES_MAX


def cost_of(victims: Sequence[Victim]) -> tuple[int, int, float]:
    """The fewest tasks; then the least important; then those that lose the least work."""
    tasks = [task for each in victims for task in each.tasks]
    oldest = min((task.task.created_at for task in tasks), default=0.0)
    return len(tasks), max((each.priority for each in victims), default=0), -oldest


def added(parts: Iterable[Amounts]) -> dict[str, int]:
    total: dict[str, int] = {}
    for part in parts:
        for name, value in part.items():
            total[name] = total.get(name, 0) + value
    return total
